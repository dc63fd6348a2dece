//! Makes the commands in remedies, errors and hints ready to paste.
//!
//! A message has each command in backticks, with all its arguments. Its author, often a node, cannot know how
//! the user reaches the cluster, so the connection options of this invocation are added here. A command keeps
//! the options that it names itself, such as the `--server` of one particular node.

use std::{collections::BTreeMap, path::Path};

use clap::{ArgMatches, Command, parser::ValueSource};
use parking_lot::Mutex;

use super::exit::{Failure, print_line};
use crate::{runtime::shell::quote, tools::launcher::Launcher};

/// The options that a printed command inherits, in their printed order.
const INHERITED: [&str; 7] = ["config", "server", "ca", "cert", "key", "token-file", "token"];

/// Stands for the token's secret, which is never printed.
const TOKEN_VARIABLE: &str = "\"$QUORING_TOKEN\"";

/// Phrases that nodes send without these backticks, because their released texts have none.
const UNMARKED_PHRASES: [&str; 3] =
    ["`quoring verify` passes", "run `quoring recover shard`", "run `quoring auth enable`"];

static INVOCATION: Mutex<Option<Invocation>> = Mutex::new(None);

/// How this process was told to reach its cluster.
struct Invocation {
    definition: fn() -> Command,
    /// The value of each inherited option, quoted for a shell.
    options: BTreeMap<&'static str, String>,
    /// Whether the environment has a token, which a pasted `quoring` finds by itself.
    has_token_variable: bool,
}

/// Records the options of this process.
pub(super) fn remember(definition: fn() -> Command, matches: &ArgMatches) {
    *INVOCATION.lock() = Some(Invocation::new(definition, matches));
}

/// Leads the commands to the cluster of a file. By themselves, they would find only `./cluster.toml`, or the
/// node in the environment, which may be down or belong to another cluster.
pub(super) fn use_cluster(launcher: &Launcher) {
    let names_cluster =
        |it: &Invocation| ["config", "server"].iter().any(|name| it.options.contains_key(name));
    if INVOCATION.lock().as_ref().is_some_and(names_cluster) {
        let servers: Vec<_> = launcher.nodes().iter().map(|node| node.server().to_string()).collect();
        set_option("server", &servers.join(","));
    }
    if let Some(tls) = &launcher.config().tls {
        set_option("ca", &tls.ca.to_string_lossy());
    }
}

/// Records the value of an option that the user has given by other means.
pub(super) fn set_option(name: &'static str, value: &str) {
    if let Some(invocation) = &mut *INVOCATION.lock() {
        invocation.options.insert(name, quote(value).into_owned());
    }
}

/// Returns a message with complete commands, which stay in their backticks.
pub(super) fn complete(message: &str) -> String {
    INVOCATION.lock().as_ref().map_or_else(|| message.to_owned(), |invocation| invocation.complete(message))
}

/// Prints a message with complete commands, each at the end of a line of its own.
pub(super) fn print(message: &str) -> Result<(), Failure> {
    print_line(&lay_out(&complete(message)))
}

impl Invocation {
    fn new(definition: fn() -> Command, mut matches: &ArgMatches) -> Self {
        let mut invocation = Self { definition, options: BTreeMap::new(), has_token_variable: false };
        let root = definition();
        let mut command = &root;
        while let Some((name, inner_matches)) = matches.subcommand()
            && let Some(inner) = command.find_subcommand(name)
        {
            (command, matches) = (inner, inner_matches);
            for option in command.get_arguments() {
                if let Some(name) = INHERITED.into_iter().find(|name| option.get_long() == Some(name)) {
                    invocation.inherit(name, matches, option.get_id().as_str());
                }
            }
        }
        // Without a certificate, the `--key` of a restore is a stored key.
        if !invocation.options.contains_key("cert") {
            invocation.options.remove("key");
        }
        invocation
    }

    /// Variables count too, because they may have been set for this one command.
    fn inherit(&mut self, name: &'static str, matches: &ArgMatches, id: &str) {
        let values = matches.get_raw(id).into_iter().flatten().map(|value| value.to_string_lossy());
        let value = || values.collect::<Vec<_>>().join(",");
        match (name, matches.value_source(id)) {
            (_, None | Some(ValueSource::DefaultValue)) => {}
            ("token", Some(ValueSource::EnvVariable)) => self.has_token_variable = true,
            ("token", _) => drop(self.options.insert(name, TOKEN_VARIABLE.to_owned())),
            _ => {
                let value = value();
                // A pipe cannot be read again, and a name that is no file may be a misplaced secret.
                match name == "token-file" && !Path::new(&value).is_file() {
                    true => self.options.insert("token", TOKEN_VARIABLE.to_owned()),
                    false => self.options.insert(name, quote(&value).into_owned()),
                };
            }
        }
    }

    fn complete(&self, text: &str) -> String {
        let mark = |text: String, phrase: &str| text.replace(&phrase.replace('`', ""), phrase);
        let marked = UNMARKED_PHRASES.into_iter().fold(text.to_owned(), mark);
        let (mut text, mut completed) = (marked.as_str(), String::new());
        while let Some((before, command, rest)) = next_command(text) {
            let options = match command.split_once(' ') {
                Some(("quoring", arguments)) => self.options_of_quoring(arguments),
                Some(("curl", _)) => self.options_of_curl(),
                _ => Vec::new(),
            };
            completed += &format!("{before}`{command}{}`", options.concat());
            text = rest;
        }
        completed + text
    }

    fn options_of_quoring(&self, arguments: &str) -> Vec<String> {
        let root = (self.definition)();
        let (mut command, mut accepted) = (&root, Vec::new());
        for word in arguments.split(' ') {
            let Some(inner) = command.find_subcommand(word) else { break };
            command = inner;
            accepted.extend(command.get_arguments().filter_map(clap::Arg::get_long));
        }
        let is_named = |name: &str| arguments.split(' ').any(|word| word.strip_prefix("--") == Some(name));
        let will_have =
            |name: &str| is_named(name) || (accepted.contains(&name) && self.options.contains_key(name));
        let is_superseded = |name: &str| match name {
            "config" => is_named("server"),
            "server" => will_have("config"),
            "token" => will_have("token-file"),
            _ => false,
        };
        let added =
            INHERITED.into_iter().filter(|name| will_have(name) && !is_named(name) && !is_superseded(name));
        added.map(|name| format!(" --{name} {}", self.options[name])).collect()
    }

    fn options_of_curl(&self) -> Vec<String> {
        let option = |name: &str| self.options.get(name).cloned();
        let token = option("token-file").map(|file| format!("\"$(cat {file})\"")).or(option("token"));
        let token = token.or(self.has_token_variable.then(|| TOKEN_VARIABLE.to_owned()));
        let all = [
            ("cacert", option("ca")),
            ("cert", option("cert")),
            ("key", option("key")),
            ("oauth2-bearer", token),
        ];
        all.into_iter().filter_map(|(name, value)| Some(format!(" --{name} {}", value?))).collect()
    }
}

/// Returns the text before the first command, that command, and the rest. A backtick in a quoted argument
/// does not end the command.
fn next_command(text: &str) -> Option<(&str, &str, &str)> {
    let (before, rest) = text.split_once('`')?;
    let (mut is_quoted, mut letters) = (false, rest.char_indices());
    loop {
        match letters.next()? {
            (_, '\'') => is_quoted = !is_quoted,
            (_, '\\') if !is_quoted => _ = letters.next(),
            (end, '`') if !is_quoted => return Some((before, &rest[..end], &rest[end + 1..])),
            _ => {}
        }
    }
}

/// Gives the clause of each command its own line. The backticks go, because a shell would run the output of a
/// command that was pasted with them.
fn lay_out(text: &str) -> String {
    let (indent, mut text) = text.split_at(text.len() - text.trim_start_matches(' ').len());
    let mut lines = Vec::new();
    while let Some((before, command, rest)) = next_command(text) {
        let (lead, clause) = before.split_at(before.rfind([',', ';', ':']).map_or(0, |mark| mark + 1));
        lines.extend((!lead.is_empty()).then(|| format!("{indent}{lead}")));
        lines.push(format!("{indent}  {}{command}", clause.trim_start()));
        text = rest.trim_start_matches([',', ';', '.', ' ', '\n']);
    }
    lines.extend((!text.is_empty()).then(|| format!("{indent}{text}")));
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::cli::Cli;

    #[test]
    fn a_command_inherits_the_options_that_it_takes_and_lacks() {
        let secure = "coordinators list --server https://a:1,https://b:1 --ca it's --cert c --key k";
        let files = r"--ca 'it'\''s' --cert c --key k";
        for (invocation, command, added) in [
            ("status", "quoring remove w", String::new()),
            (secure, "quoring recover shard", format!(" --server https://a:1,https://b:1 {files}")),
            (secure, "quoring health --server https://c:1", format!(" {files}")),
            (secure, "quoring cert ca --renew", String::new()),
            (secure, "df -h", String::new()),
            (secure, "curl URL", format!(" {}", files.replace("--ca", "--cacert"))),
            ("get k --server a:1", r"quoring get 'it'\''s `k`'", " --server a:1".into()),
            ("status --token secret", "quoring events", " --token \"$QUORING_TOKEN\"".into()),
            ("status --token-file secret", "quoring events", " --token \"$QUORING_TOKEN\"".into()),
            ("status --token secret", "quoring events --token-file local.token", String::new()),
            ("status --token-file /etc/hosts", "curl URL", " --oauth2-bearer \"$(cat /etc/hosts)\"".into()),
            ("up --config a.toml", "quoring down", " --config a.toml".into()),
            ("up", "quoring down", String::new()),
            ("serve --tls-cert c --tls-key k --tls-ca a", "quoring status", String::new()),
        ] {
            let matches = Cli::command().get_matches_from(format!("quoring {invocation}").split(' '));
            let completed = Invocation::new(Cli::command, &matches).complete(&format!("run `{command}`; `"));
            assert_eq!(completed, format!("run `{command}{added}`; `"), "{invocation}");
        }
    }

    #[test]
    fn commands_in_released_texts_are_completed() {
        let matches = Cli::command().get_matches_from(["quoring", "status", "--server", "a:1"]);
        let invocation = Invocation::new(Cli::command, &matches);
        for (sent, shown) in [
            ("merge it when quoring verify passes", "merge it when `quoring verify --server a:1` passes"),
            ("or run quoring recover shard", "or run `quoring recover shard --server a:1`"),
            ("run quoring auth enable", "run `quoring auth enable --server a:1`"),
        ] {
            assert_eq!(invocation.complete(sent), shown);
            assert_eq!(invocation.complete(shown), shown);
        }
    }

    #[test]
    fn each_command_ends_its_line() {
        let lines = lay_out("  if it is lost, run `a b`; then run `c`; both ask first");
        assert_eq!(lines, "  if it is lost,\n    run a b\n    then run c\n  both ask first");
    }
}
