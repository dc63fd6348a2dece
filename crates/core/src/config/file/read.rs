//! Reads the text of a `cluster.toml`, and refuses unknown keys and values of the wrong type.

use quoring_api::text::{printable::shortened, typos::suggestion};
use toml::{
    Spanned,
    de::{DeArray, DeTable, DeValue},
};

use super::{Backup, Error, Field, Node, Tls, Written};
use crate::config::table::{SETTINGS, Setting, Unit};

/// Parses a `cluster.toml`. `name` is the file's name, for errors.
pub(in crate::config) fn read(name: &str, text: &str) -> Result<Written, Error> {
    let line_ends: Vec<_> = text.match_indices('\n').map(|(offset, _)| offset).collect();
    let source = Source { name, line_ends: &line_ends };
    let document = DeTable::parse(text).map_err(|error| {
        let at = error.span().map_or(text.len(), |span| span.start);
        // The parser's messages may span several lines; ours are one line.
        let message = error.message().split_whitespace().collect::<Vec<_>>().join(" ");
        // Text from a web page or a word processor has these, and they look like the right ones.
        let line = text.split('\n').nth(source.line(at) - 1).unwrap_or_default();
        let hint = match line.contains(['\u{a0}', '“', '”', '‘', '’']) {
            true => "; the line has a no-break space or a curly quote",
            false => "",
        };
        source.error(at, "", format!("not valid TOML: {}{hint}", shortened(&message)))
    })?;
    let mut file = Written::default();
    for entry in source.entries("", document.get_ref()) {
        match entry.name {
            "cluster" => cluster(source, entry.table("[cluster]")?, &mut file)?,
            "tls" => file.tls = Some(tls(source, &entry)?),
            "backup" => file.backup = Some(backup(source, &entry)?),
            "coordinator" => file.coordinators = nodes(source, "coordinator", &entry)?,
            "worker" => file.workers = nodes(source, "worker", &entry)?,
            "node" => file.nodes = nodes(source, "node", &entry)?,
            _ => {
                let sections =
                    "the sections are [cluster], [tls], [backup], [[node]], [[coordinator]] and [[worker]]";
                return Err(entry.unknown(sections));
            }
        }
    }
    Ok(file)
}

fn cluster(source: Source<'_>, table: &DeTable<'_>, file: &mut Written) -> Result<(), Error> {
    for entry in source.entries("cluster.", table) {
        let Some(setting) = Setting::named(entry.name) else {
            let names: Vec<_> = SETTINGS.iter().map(Setting::name).collect();
            let nearest = suggestion(entry.name, names.iter().copied());
            return Err(entry.unknown(&format!("[cluster] accepts {}{nearest}", listed(&names, "and"))));
        };
        let (name, key) = (setting.name(), setting.key);
        file.lines.insert(name, source.line(entry.at));
        match setting.unit {
            Unit::Name { .. }
            | Unit::Quantity { .. }
            | Unit::Directory { .. }
            | Unit::Partitioner(_)
            | Unit::File(_)
            | Unit::SecretFile
            | Unit::SecretMode => file.texts.extend([(name, entry.text(key)?)]),
            Unit::Count { .. } | Unit::Version => file.integers.extend([(name, entry.integer(key)?)]),
            Unit::List { .. } => file.lists.extend([(name, entry.texts(key)?)]),
            Unit::Flag { .. } => file.flags.extend([(name, entry.flag()?)]),
        }
    }
    Ok(())
}

fn tls(source: Source<'_>, section: &Entry<'_>) -> Result<Tls, Error> {
    let mut tls = Tls { line: source.line(section.at), ..Tls::default() };
    for entry in source.entries("tls.", section.table("[tls]")?) {
        match entry.name {
            "cert" => tls.cert = Some(entry.text("tls.cert")?),
            "key" => tls.key = Some(entry.text("tls.key")?),
            "ca" => tls.ca = Some(entry.text("tls.ca")?),
            "client_auth" => tls.client_auth = Some(entry.text("tls.client_auth")?),
            "mode" => tls.mode = Some(entry.text("tls.mode")?),
            _ => return Err(entry.unknown("[tls] accepts cert, key, ca, client_auth and mode")),
        }
    }
    Ok(tls)
}

fn backup(source: Source<'_>, section: &Entry<'_>) -> Result<Backup, Error> {
    let keys = [
        "backup.to",
        "backup.every",
        "backup.keep",
        "backup.key_file",
        "backup.bytes_per_second",
        "backup.prune",
    ];
    let names = keys.map(|key| key.trim_start_matches("backup."));
    let mut backup = Backup { line: source.line(section.at), texts: Default::default(), prune: None };
    for entry in source.entries("backup.", section.table("[backup]")?) {
        let Some(at) = names.iter().position(|name| *name == entry.name) else {
            return Err(entry.unknown(&format!("[backup] accepts {}", listed(&names, "and"))));
        };
        if entry.name == "prune" {
            backup.prune = Some(entry.flag()?);
        } else {
            backup.texts.insert(names[at], entry.text(keys[at])?);
        }
    }
    Ok(backup)
}

fn nodes(source: Source<'_>, role: &'static str, entry: &Entry<'_>) -> Result<Vec<Node>, Error> {
    let mut nodes = Vec::new();
    let (port, zone, prefix) = match role {
        "coordinator" => ("coordinator.port", "coordinator.zone", "coordinator."),
        "node" => ("node.port", "node.zone", "node."),
        _ => ("worker.port", "worker.zone", "worker."),
    };
    for table in entry.tables(role)? {
        let mut node = Node { line: source.line(table.span().start), port: None, zone: None };
        let DeValue::Table(fields) = table.get_ref() else {
            return Err(source.error(table.span().start, role, format!("must be a section [[{role}]]")));
        };
        for entry in source.entries(prefix, fields) {
            match entry.name {
                "port" => node.port = Some(entry.integer(port)?),
                "zone" => node.zone = Some(entry.text(zone)?),
                _ => return Err(entry.unknown(&format!("[[{role}]] accepts port and zone"))),
            }
        }
        nodes.push(node);
    }
    Ok(nodes)
}

/// The file, for converting byte offsets into lines.
#[derive(Clone, Copy)]
struct Source<'a> {
    name: &'a str,
    /// The offsets of its line ends, in order.
    line_ends: &'a [usize],
}

impl<'a> Source<'a> {
    fn line(&self, offset: usize) -> usize {
        1 + self.line_ends.partition_point(|end| *end < offset)
    }

    fn error(&self, offset: usize, key: &str, message: String) -> Error {
        Error { file: self.name.to_owned(), line: self.line(offset), key: shortened(&key), message }
    }

    /// Returns the entries of a table in file order, so that the first mistake is the one reported.
    fn entries(self, prefix: &'static str, table: &'a DeTable<'a>) -> Vec<Entry<'a>> {
        let mut entries: Vec<_> = table
            .iter()
            .map(|(key, value)| Entry {
                source: self,
                prefix,
                name: key.get_ref(),
                at: key.span().start,
                value,
            })
            .collect();
        entries.sort_by_key(|entry| entry.at);
        entries
    }
}

/// A key and its value.
struct Entry<'a> {
    source: Source<'a>,
    prefix: &'static str,
    name: &'a str,
    at: usize,
    value: &'a Spanned<DeValue<'a>>,
}

impl<'a> Entry<'a> {
    fn error(&self, message: String) -> Error {
        self.source.error(self.at, &format!("{}{}", self.prefix, self.name), message)
    }

    fn unknown(&self, known: &str) -> Error {
        self.error(format!("unknown key; {known}"))
    }

    fn expected(&self, what: &str) -> Error {
        self.error(format!("must be {what}, is {}", an(self.value.get_ref().type_str())))
    }

    fn field<T>(&self, key: &'static str, value: T) -> Field<T> {
        Field { value, key, line: self.source.line(self.value.span().start) }
    }

    fn text(&self, key: &'static str) -> Result<Field<String>, Error> {
        match self.value.get_ref() {
            DeValue::String(text) => Ok(self.field(key, text.clone().into_owned())),
            _ => Err(self.expected("a string in quotes")),
        }
    }

    fn texts(&self, key: &'static str) -> Result<Field<Vec<String>>, Error> {
        let text = |value: &Spanned<DeValue<'_>>| match value.get_ref() {
            DeValue::String(text) => Some(text.clone().into_owned()),
            _ => None,
        };
        let texts = match self.value.get_ref() {
            DeValue::Array(values) => values.iter().map(text).collect::<Option<Vec<_>>>(),
            _ => None,
        };
        let texts = texts.ok_or_else(|| self.error("must be a list of strings: [\"…\", \"…\"]".into()))?;
        Ok(self.field(key, texts))
    }

    fn flag(&self) -> Result<bool, Error> {
        match self.value.get_ref() {
            DeValue::Boolean(flag) => Ok(*flag),
            _ => Err(self.expected("true or false")),
        }
    }

    fn integer(&self, key: &'static str) -> Result<Field<i64>, Error> {
        let DeValue::Integer(number) = self.value.get_ref() else {
            return Err(self.expected("an integer"));
        };
        match i64::from_str_radix(number.as_str(), number.radix()) {
            Ok(value) => Ok(self.field(key, value)),
            Err(_) => Err(self.error(format!("{} is out of range", shortened(&number.as_str())))),
        }
    }

    fn table(&self, what: &str) -> Result<&'a DeTable<'a>, Error> {
        match self.value.get_ref() {
            DeValue::Table(table) => Ok(table),
            _ => Err(self.error(format!("must be a section {what}"))),
        }
    }

    fn tables(&self, role: &str) -> Result<&'a DeArray<'a>, Error> {
        match self.value.get_ref() {
            DeValue::Array(tables) => Ok(tables),
            _ => Err(self.error(format!("must be a section in double brackets: [[{role}]]"))),
        }
    }
}

fn an(noun: &str) -> String {
    let article = if noun.starts_with(['a', 'e', 'i', 'o', 'u']) { "an" } else { "a" };
    format!("{article} {noun}")
}

/// Joins names as a sentence does: `a, b or c`.
pub(in crate::config) fn listed(names: &[&str], conjunction: &str) -> String {
    match names {
        [others @ .., last] if !others.is_empty() => format!("{} {conjunction} {last}", others.join(", ")),
        _ => names.concat(),
    }
}
