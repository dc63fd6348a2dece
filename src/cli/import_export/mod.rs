//! `quoring import` and `quoring export`.

mod progress;
mod unpacking;

use std::{
    fs::File,
    io::{self, IsTerminal as _, Read, Seek as _},
    path::{Path, PathBuf},
};

use clap::Args;
use quoring_api::{
    text::{printable, typos},
    units,
};

use self::progress::{Progress, cells, note};
use super::{
    data::{Connection, block_on, runtime},
    exit::{Failure, print_line},
};
use crate::tools::import_export::{self, Error, Format, Leased, Options, Reader, Selection};

/// Import JSON, CSV, or a dump of etcd or Consul
///
/// JSON may be lines or an array, of cells or of records. The file may be compressed with gzip or zstd. The
/// whole file is checked before anything is written. Existing cells are overwritten. If two lines name the
/// same cell, the later line wins. To resume an interrupted import, run the same command again.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    quoring import cells.ndjson\n  \
    quoring import people.csv --table people --row-column email\n  \
    quoring import sales.jsonl.gz --table sales --row-column shop,number\n  \
    etcdctl get --prefix '' -w json | quoring import - --leased skip\n  \
    consul kv export | quoring import -")]
pub(super) struct Import {
    /// The file to import, or - for stdin
    file: PathBuf,
    /// The file's format [default: detected from its first bytes]
    #[arg(long)]
    format: Option<Format>,
    /// The table to write to [default: the table that the input names, or the flat keys]
    #[arg(long)]
    table: Option<String>,
    /// Records: the column that names the rows; the values of several, as in a,b, are joined with /
    /// [default: the first]
    #[arg(long, value_name = "NAME")]
    row_column: Vec<String>,
    /// Records: the column that says when a row expires: seconds, a TTL such as 30m, or a time (Unix or RFC
    /// 3339)
    #[arg(long, value_name = "NAME")]
    ttl_column: Option<String>,
    /// CSV: the character between fields, or the word tab [default: detected from the header]
    #[arg(long, value_name = "CHARACTER", value_parser = delimiter)]
    delimiter: Option<u8>,
    /// etcd: what to do with keys that have a lease: skip, keep (forever), or a TTL such as 60s
    #[arg(long, value_name = "HOW", value_parser = leased)]
    leased: Option<Leased>,
    /// The file that records the import's progress [default: FILE.checkpoint; none for a pipe]
    #[arg(long, value_name = "FILE")]
    checkpoint: Option<PathBuf>,
    /// Only check the input; this needs no cluster
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    connection: Connection,
}

fn delimiter(text: &str) -> Result<u8, &'static str> {
    match text.as_bytes() {
        b"tab" | b"\\t" => Ok(b'\t'),
        [byte] if !b"\"\r\n".contains(byte) => Ok(*byte),
        _ => Err("use one ASCII character, such as ';', or tab"),
    }
}

fn leased(text: &str) -> Result<Leased, String> {
    match text {
        "skip" => Ok(Leased::Skip),
        "keep" => Ok(Leased::Keep),
        _ => units::parse_duration_ms(text).map(Leased::Ttl).map_err(|_| {
            format!("use skip, keep, or a TTL such as 60s{}", typos::suggestion(text, ["skip", "keep"]))
        }),
    }
}

impl Import {
    pub(super) fn run(self) -> Result<(), Failure> {
        let Self {
            file: path, format, table, row_column, ttl_column, delimiter, leased, mut checkpoint, ..
        } = self;
        let input = Reader {
            format,
            delimiter,
            leased,
            options: Options { table, row_columns: row_column, ttl_column },
        };
        let options = unpacking::options(&input, checkpoint.as_deref(), self.dry_run);
        let is_stdin = path == Path::new("-");
        let name = if is_stdin { Path::new("stdin") } else { &path };
        let failed_with = |error: Error, advice: &str| match unpacking::advice(&error, &path, &options) {
            Some(why) => Failure::Failed(printable::line(&format!("{}: {why}", name.display())).into_owned()),
            None => failure(name, error, advice),
        };
        let failed = |error: Error| match error {
            Error::Checkpoint(..) => failure(name, error, "; name another file with --checkpoint"),
            error => failed_with(error, ""),
        };
        let file = if is_stdin {
            rustix::io::dup(io::stdin()).map(File::from).map_err(Into::into)
        } else {
            File::open(&path)
        };
        let mut file = file.map_err(|error| failed(error.into()))?;
        if self.dry_run {
            let count = check(&input, &mut file).map_err(failed)?;
            return print_line(&format!("dry run: the input has {}; nothing was imported", cells(count)));
        }
        let runtime = runtime()?;
        let target = runtime.block_on(self.connection.target())?;
        let mut total = None;
        if !is_stdin
            && path.is_file()
            && let Ok(path) = path.canonicalize()
        {
            total =
                Some(check(&input, &mut file).map_err(|error| failed_with(error, "; nothing was imported"))?);
            file.rewind().map_err(|error| failed(error.into()))?;
            checkpoint
                .get_or_insert_with(|| [path.as_os_str(), "checkpoint".as_ref()].join(".".as_ref()).into());
        }
        let mut import =
            runtime.block_on(import_export::Import::begin(target, checkpoint.as_deref())).map_err(failed)?;
        let progress = Progress::new("importing", import.done(), total);
        let mut push =
            |place, cell| runtime.block_on(import.push(place, cell)).map(|()| progress.set(import.done()));
        // The check of a file has given the warnings.
        let read = input.read(&mut file, &mut push, &mut |why| {
            if total.is_none() {
                progress.warn(&why)
            }
        });
        read.and_then(|()| runtime.block_on(import.flush())).map_err(|error| {
            match (&error, import.refused_column()) {
                (Error::Refused(..), Some(column)) => {
                    failed_with(error, &format!(" (its column is '{column}')"))
                }
                (Error::Invalid(..) | Error::Io(_), _) => {
                    failed_with(error, &format!("; imported so far: {}", cells(import.done())))
                }
                _ => failed(error),
            }
        })?;
        let imported = runtime.block_on(import.finish()).map_err(failed)?;
        drop(progress);
        let expired =
            (imported.expired > 0).then(|| format!("; left out {} that had expired", imported.expired));
        print_line(&format!("imported {}{}", cells(imported.written), expired.unwrap_or_default()))
    }
}

/// Reads an input to its end, and returns the number of its cells.
fn check(input: &Reader, source: &mut dyn Read) -> Result<u64, Error> {
    let (progress, mut count) = (Progress::new("checking", 0, None), 0);
    let mut add = |_, _| {
        count += 1;
        progress.set(count);
        Ok(())
    };
    input.read(source, &mut add, &mut |why| progress.warn(&why))?;
    Ok(count)
}

/// Export cells as ndjson, with their content types and expiry times
///
/// The file appears once it is complete. To resume an interrupted export, run the same command again. Rows
/// are read at different times, so use quoring backup for a consistent snapshot of the whole cluster.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    quoring export cells.ndjson\n  \
    quoring export --table users --prefix eu- | jq -r .row\n  \
    quoring export --server old:7001 | quoring import - --server new:7001")]
pub(super) struct Export {
    /// The file to create, which must not exist, or - for stdout
    #[arg(default_value = "-")]
    file: PathBuf,
    /// Export only this table; may be repeated. Flat keys are in the table kv [default: all tables]
    #[arg(long)]
    table: Vec<String>,
    /// Export only rows with this prefix
    #[arg(long)]
    prefix: Option<String>,
    #[command(flatten)]
    connection: Connection,
}

impl Export {
    pub(super) fn run(self) -> Result<(), Failure> {
        let selection = Selection { tables: self.table, prefix: self.prefix };
        let is_stdout = self.file == Path::new("-");
        let name = if is_stdout { Path::new("stdout") } else { &self.file };
        if !is_stdout && name.symlink_metadata().is_ok() {
            return Err(Failure::Failed(format!(
                "{} exists; remove it, or name another file",
                name.display()
            )));
        }
        let failed = |error| failure(name, error, "");
        let (count, leased) = block_on(async {
            let target = self.connection.target().await?;
            let is_shown = is_stdout && io::stdout().is_terminal();
            let export = match is_stdout {
                true if is_shown => import_export::Export::to_stream(target, selection, Escaped).await,
                true => import_export::Export::to_stream(target, selection, io::stdout()).await,
                false => import_export::Export::to_file(target, selection, name).await,
            };
            let export = export.map_err(failed)?;
            let progress = (!is_shown).then(|| Progress::new("exporting", export.done(), None));
            export
                .run_counting(|done| progress.iter().for_each(|progress| progress.set(done)))
                .await
                .map_err(failed)
        })?;
        note(&format!("exported {}", cells(count)));
        if leased > 0 {
            note(&format!("left out {} with a lease, which an import would make permanent", cells(leased)));
        }
        Ok(())
    }
}

/// Stdout as a terminal, which acts on some characters that JSON does not escape. JSON is written in whole
/// characters.
struct Escaped;

impl io::Write for Escaped {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        io::stdout().write_all(printable::text(&String::from_utf8_lossy(bytes)).as_bytes())?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stdout().flush()
    }
}

/// Returns the failure of a job with this input or output.
fn failure(file: &Path, error: Error, advice: &str) -> Failure {
    let why = match error {
        Error::Io(error) if error.kind() == io::ErrorKind::BrokenPipe => return Failure::Closed,
        Error::NoTable(_) => return Failure::NotFound(error.to_string()),
        Error::Invalid(..) | Error::Refused(..) | Error::Io(_) => {
            format!("{}: {error}{advice}", file.display())
        }
        _ => format!("{error}{advice}"),
    };
    Failure::Failed(printable::line(&why).into_owned())
}
