//! The command line: parses the arguments, dispatches to a command, and returns the exit code.
//!
//! Not here: functions that a program could use through the library (`client`, `launcher`, `node`). The
//! command line only calls them and shows the results.

mod allocator;
mod auth;
mod backup;
mod bench;
mod cert;
mod check;
mod coordinators;
mod data;
mod debug;
mod demo;
mod events;
mod exit;
mod health;
mod import_export;
mod lease;
mod local;
mod lock;
mod log;
mod manual;
mod migrate;
mod nodes;
mod operations;
mod recover;
mod restore;
mod settings;
mod shell;
mod show;
mod status;
mod table;
#[cfg(test)]
mod tests;
mod threads;
mod verify;
mod watch;

use std::{path::Path, process::ExitCode, sync::LazyLock};

use clap::{CommandFactory as _, Parser, Subcommand, error::ErrorKind};

use self::exit::Failure;
use crate::runtime::build::BUILD;

/// What `--version` says after the program's name. Only the profile `dev` has debug assertions.
static VERSION: LazyLock<String> = LazyLock::new(|| match cfg!(debug_assertions) {
    true => format!("{BUILD} (unoptimised build, for development only)"),
    false => BUILD.to_string(),
});

/// A distributed key-value store over plain HTTP: sharded, replicated, linearizable.
#[derive(Debug, Parser)]
#[command(
    name = "quoring",
    version = VERSION.as_str(),
    subcommand_required = true,
    arg_required_else_help = false,
    after_help = "Examples:\n  \
        quoring demo                      watch a throw-away cluster survive its nodes' deaths\n  \
        quoring serve                     run a cluster of one node in this process\n  \
        quoring up                        start the cluster of ./cluster.toml, until ^C\n  \
        quoring up --detach --wait        start it and leave it running\n  \
        quoring put greeting hello        write a key\n  \
        quoring get greeting              read it\n  \
        quoring status                    the nodes, the shards, and what is wrong\n  \
        quoring down                      stop it\n\n\
        Exit codes: 0 done, 1 failed, 2 wrong usage, 4 not found."
)]
struct Cli {
    /// What to log to stderr: a level, or levels by module, such as quoring=debug,openraft=warn
    /// [default: info for nodes, warn for all else]
    #[arg(long, global = true, env = "RUST_LOG", value_name = "FILTER")]
    log: Option<String>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    Up(local::Up),
    Down(local::Down),
    Status(status::Status),
    Health(health::Health),
    Events(events::Events),
    Debug(debug::BugReport),
    Serve(nodes::Serve),
    Coordinator(nodes::Coordinator),
    Coordinators(coordinators::Coordinators),
    Worker(nodes::Worker),
    #[command(flatten)]
    Operations(operations::Operations),
    Settings(settings::Settings),
    Version(settings::version::Version),
    Get(data::Get),
    #[command(visible_alias = "set")]
    Put(data::Put),
    Update(data::Update),
    Touch(data::Touch),
    Delete(data::Delete),
    List(data::list::List),
    Add(data::updates::Add),
    Append(data::updates::Append),
    Patch(data::updates::Patch),
    Txn(data::txn::Txn),
    Watch(watch::Watch),
    Lease(lease::Lease),
    Lock(lock::Lock),
    Import(import_export::Import),
    Export(import_export::Export),
    Restore(restore::Restore),
    Migrate(migrate::Migrate),
    Shell(shell::Shell),
    Backup(backup::Backup),
    Verify(verify::Verify),
    Check(check::Check),
    Demo(demo::Demo),
    Auth(auth::Auth),
    Recover(recover::Recover),
    Cert(cert::Cert),
    Completions(manual::Completions),
    Man(manual::Man),
    Bench(Box<bench::Bench>),
}

impl Command {
    fn default_log(&self) -> &'static str {
        match self {
            // openraft warns of every failed append of every shard; the node itself reports an unreachable
            // peer once. Errors that openraft returns are reported by the caller.
            _ if self.is_node() => "info,openraft=error,openraft::raft::raft_inner=off",
            _ => "warn",
        }
    }

    /// Returns whether this process becomes a node.
    fn is_node(&self) -> bool {
        matches!(self, Command::Serve(_) | Command::Coordinator(_) | Command::Worker(_))
    }

    fn log_file(&self) -> Option<&Path> {
        match self {
            Command::Serve(serve) => serve.log_file(),
            Command::Coordinator(coordinator) => coordinator.log_file(),
            Command::Worker(worker) => worker.log_file(),
            _ => None,
        }
    }
}

/// Runs the command that the process's arguments select.
pub fn main() -> ExitCode {
    let cli = match Cli::try_parse() {
        Ok(cli) => cli,
        Err(error) => return report_parse_error(&error),
    };
    if cli.command.is_node() {
        allocator::configure();
    }
    let filter = cli.log.as_deref().unwrap_or(cli.command.default_log());
    let done = log::start(filter, cli.command.log_file()).and_then(|()| match cli.command {
        Command::Up(up) => up.run(),
        Command::Down(down) => down.run(),
        Command::Status(status) => status.run(),
        Command::Health(health) => health.run(),
        Command::Events(events) => events.run(),
        Command::Debug(debug) => debug.run(),
        Command::Serve(serve) => serve.run(),
        Command::Coordinator(coordinator) => coordinator.run(),
        Command::Coordinators(coordinators) => coordinators.run(),
        Command::Worker(worker) => worker.run(),
        Command::Operations(operations) => operations.run(),
        Command::Settings(settings) => settings.run(),
        Command::Version(version) => version.run(),
        Command::Get(get) => get.run(),
        Command::Put(put) => put.run(),
        Command::Update(update) => update.run(),
        Command::Touch(touch) => touch.run(),
        Command::Delete(delete) => delete.run(),
        Command::List(list) => list.run(),
        Command::Add(add) => add.run(),
        Command::Append(append) => append.run(),
        Command::Patch(patch) => patch.run(),
        Command::Txn(txn) => txn.run(),
        Command::Watch(watch) => watch.run(),
        Command::Lease(lease) => lease.run(),
        Command::Lock(lock) => lock.run(),
        Command::Import(import) => import.run(),
        Command::Export(export) => export.run(),
        Command::Restore(restore) => restore.run(),
        Command::Migrate(migrate) => migrate.run(),
        Command::Shell(shell) => shell.run(),
        Command::Backup(backup) => backup.run(),
        Command::Verify(verify) => verify.run(),
        Command::Check(check) => check.run(),
        Command::Demo(demo) => demo.run(),
        Command::Auth(auth) => auth.run(),
        Command::Recover(recover) => recover.run(),
        Command::Cert(cert) => cert.run(),
        Command::Completions(completions) => completions.run(Cli::command()),
        Command::Man(man) => man.run(Cli::command()),
        Command::Bench(bench) => bench.run(),
    });
    log::flush();
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => log::report_failure(&failure),
    }
}

/// Prints help if it was requested; otherwise prints one line that says what is wrong with the arguments
/// and where to read more.
fn report_parse_error(error: &clap::Error) -> ExitCode {
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => {
            // An error means that stdout is closed, and needs no report.
            let _ = error.print();
            ExitCode::SUCCESS
        }
        _ => log::report_failure(&Failure::Usage(one_line(&error.to_string()))),
    }
}

/// Returns the first paragraph of a clap message on one line, with the command whose help says more.
fn one_line(message: &str) -> String {
    let message = message.strip_prefix("error: ").unwrap_or(message);
    let first = message.split("\n\n").next().unwrap_or(message);
    let what = first.split_whitespace().collect::<Vec<_>>().join(" ");
    let usage = message.split_once("Usage: quoring ").map(|(_, usage)| usage);
    let named = usage.and_then(|usage| usage.split_whitespace().next());
    let command = Cli::command()
        .get_subcommands()
        .map(|command| command.get_name().to_owned())
        .find(|name| Some(name.as_str()) == named);
    let help = command.map_or("quoring --help".to_owned(), |command| format!("quoring {command} --help"));
    format!("{what} (see {help})")
}
