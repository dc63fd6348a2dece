//! The log of this process, on stderr or in a file that is rotated when it is large. Logging never blocks
//! ([`LineWriter`]); code that ends the process flushes the last lines.

use std::{
    backtrace::{Backtrace, BacktraceStatus},
    fs::{self, File},
    io::{self, Write as _},
    os::fd::AsFd as _,
    panic::PanicHookInfo,
    path::{Path, PathBuf},
    process::ExitCode,
    sync::{
        OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    thread,
};

use quoring_api::text::printable;
use rustix::stdio::{dup2_stderr, dup2_stdout};
use tracing_subscriber::{
    EnvFilter,
    field::RecordFields,
    fmt::{
        FormatFields,
        format::{DefaultFields, Writer},
        writer::MakeWriterExt as _,
    },
};

pub(super) mod lines;
mod targets;

use self::lines::LineWriter;
use super::{exit::Failure, hints};
use crate::{
    runtime::{key_files, recent_log, trace},
    tools::launcher::MAX_LOG_BYTES,
};

static LOG: OnceLock<Log> = OnceLock::new();

/// Set by the first line of the log, which names an unoptimised build.
static HAS_LOGGED: AtomicBool = AtomicBool::new(false);

struct Log {
    writer: LineWriter,
    /// Set if the log goes to a file and stderr leads elsewhere: for the last message of the process.
    stderr: Option<LineWriter>,
}

/// Starts the log: to `file` if there is one, else to stderr.
pub(super) fn start(filter: &str, file: Option<&Path>) -> Result<(), Failure> {
    let filter = EnvFilter::try_new(targets::translate(filter)).map_err(|error| {
        Failure::Usage(format!("--log (or RUST_LOG): '{filter}' is not a valid log filter: {error}"))
    })?;
    // h2 warns of a client's faults without a limit, and its traces may show headers.
    let filter = filter.add_directive("h2=off".parse().expect("it is a directive"));
    let log = open(file).map_err(|error| match file {
        Some(path) => Failure::Failed(format!("cannot write the log to {}: {error}", path.display())),
        None => Failure::Failed(format!("cannot start the log: {error}")),
    })?;
    let log = LOG.get_or_init(|| log);
    tracing_subscriber::fmt()
        .fmt_fields(WithRequest)
        .with_env_filter(filter)
        .with_writer((move || &log.writer).and((|| recent_log::Writer).with_filter(recent_log::keeps)))
        .with_ansi(
            file.is_none() && anstream::AutoStream::choice(&io::stderr()) != anstream::ColorChoice::Never,
        )
        // Such errors would go to stderr.
        .log_internal_errors(false)
        .init();
    Ok(())
}

/// Ends each line that is written for a request with its ids. A span of `tracing` would do so, too, but at a
/// cost to all requests that log nothing.
struct WithRequest;

impl<'w> FormatFields<'w> for WithRequest {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'w>, fields: R) -> std::fmt::Result {
        DefaultFields::new().format_fields(writer.by_ref(), fields)?;
        // Not a line of its own: a node that fails at once says only why.
        if cfg!(debug_assertions) && !HAS_LOGGED.swap(true, Ordering::Relaxed) {
            write!(writer, " build=\"unoptimised, for development only\"")?;
        }
        if let Some(id) = trace::request_id() {
            write!(writer, " request_id={id}")?;
        }
        trace::trace_id().map_or(Ok(()), |id| write!(writer, " trace_id={id:032x}"))
    }
}

fn open(file: Option<&Path>) -> io::Result<Log> {
    // Uses a descriptor of its own, so that no lock of the standard library is held while a write blocks.
    let stderr = || io::stderr().as_fd().try_clone_to_owned().map(File::from);
    let Some(path) = file else { return Ok(Log { writer: LineWriter::start(stderr()?)?, stderr: None }) };
    key_files::refuse(path)?;
    let file = LogFile::open(path)?;
    let stderr = if is_same(&file.file, io::stderr()) { None } else { Some(LineWriter::start(stderr()?)?) };
    Ok(Log { writer: LineWriter::start(file)?, stderr })
}

/// Writes a line unformatted and waits briefly until it is written: the last message of a command.
fn write_line(line: &str) {
    let Some(log) = LOG.get() else {
        // Without stderr, only the exit code reports the error.
        let _ = writeln!(io::stderr(), "{line}");
        return;
    };
    for writer in log.stderr.iter().chain([&log.writer]) {
        writer.write_line(line);
        writer.flush();
    }
}

/// Reports the failure of a command and returns the exit code.
pub(super) fn report_failure(failure: &Failure) -> ExitCode {
    if !matches!(failure, Failure::Closed | Failure::Passed(_)) {
        write_line(&printable::text(&hints::complete(&format!("quoring: {failure}"))));
    }
    ExitCode::from(failure.code())
}

/// Waits briefly until all logged lines are written.
pub(super) fn flush() {
    if let Some(log) = LOG.get() {
        log.writer.flush();
    }
}

/// Reports a panic as the standard library does, but never blocks on stderr.
pub(super) fn report_panic(panic: &PanicHookInfo<'_>) {
    let thread = thread::current();
    let name = thread.name().unwrap_or("<unnamed>");
    let backtrace = Backtrace::capture();
    match backtrace.status() {
        BacktraceStatus::Captured => write_line(&format!("thread '{name}' {panic}\n{backtrace}")),
        _ => write_line(&format!("thread '{name}' {panic}\n(RUST_BACKTRACE=1 shows a backtrace)")),
    }
}

/// A log file. When it reaches [`MAX_LOG_BYTES`] it is renamed with the suffix `.1`, replacing the previous
/// one.
struct LogFile {
    path: PathBuf,
    file: File,
    bytes: u64,
}

impl LogFile {
    fn open(path: &Path) -> io::Result<Self> {
        let file = File::options().create(true).append(true).open(path)?;
        let bytes = file.metadata()?.len();
        Ok(Self { path: path.to_owned(), file, bytes })
    }

    /// Starts a new file. Other output to the old file through stdout or stderr, such as the last messages
    /// of C++ libraries, moves to the new one.
    fn rotate(&mut self) -> io::Result<()> {
        let mut old = self.path.clone().into_os_string();
        old.push(".1");
        match fs::rename(&self.path, old) {
            // The file was moved, or an earlier rotation renamed it and could not create a new one.
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let new = Self::open(&self.path)?;
        if is_same(&self.file, io::stdout()) {
            dup2_stdout(&new.file)?;
        }
        if is_same(&self.file, io::stderr()) {
            dup2_stderr(&new.file)?;
        }
        *self = new;
        Ok(())
    }
}

fn is_same(file: &File, other: impl std::os::fd::AsFd) -> bool {
    let id = |stat: rustix::fs::Stat| (stat.st_dev, stat.st_ino);
    matches!((rustix::fs::fstat(file), rustix::fs::fstat(other)), (Ok(a), Ok(b)) if id(a) == id(b))
}

impl io::Write for LogFile {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if self.bytes >= MAX_LOG_BYTES {
            // If rotation fails, the old file grows until it succeeds.
            let _ = self.rotate();
        }
        let written = self.file.write(line)?;
        self.bytes += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
