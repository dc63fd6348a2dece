//! The command line: parses the arguments, dispatches to a command, and returns the exit code.
//!
//! Not here: functions that a program could use through the library (`client`, `launcher`, `node`). The
//! command line only calls them and shows the results.

mod allocator;
mod arguments;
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
mod help;
mod hints;
mod import_export;
mod keyspace;
mod lease;
mod local;
mod lock;
mod log;
mod manual;
mod migrate;
mod nodes;
mod operations;
mod recover;
mod replace;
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

use std::{env, ffi::OsString, process::ExitCode, sync::LazyLock};

use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand, error::ErrorKind};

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
    args = arguments::leading_options(),
    after_help = "Examples:\n  \
        quoring serve                         # run a cluster of one node\n  \
        quoring put greeting hello            # write a key\n  \
        quoring get greeting                  # read the key\n  \
        quoring up --detach --wait            # start the nodes of ./cluster.toml\n  \
        quoring --server 10.0.0.1:8080 status # show another cluster\n\n\
        Run quoring help COMMAND for a command's options and examples. Connection options, such as --server, \
        may come before or after the command. A DURATION is an integer with ms, s, m, h, d or w, such as 7d.\n\n\
        Exit codes: 0 done, 1 failed, 2 wrong usage, 4 not found."
)]
struct Cli {
    /// What to log to stderr: a level, or levels by module, such as quoring=debug,openraft=warn
    /// [default: info for nodes, otherwise warn]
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
    Replace(replace::Replace),
    Settings(settings::Settings),
    Version(settings::version::Version),
    Keyspace(keyspace::Keyspace),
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
            _ if self.node().is_some() => "info,openraft=error,openraft::raft::raft_inner=off",
            _ => "warn",
        }
    }

    /// Returns the arguments that all nodes have, if this process becomes a node.
    fn node(&self) -> Option<&nodes::Common> {
        match self {
            Command::Serve(serve) => Some(&serve.common),
            Command::Coordinator(coordinator) => Some(&coordinator.common),
            Command::Worker(worker) => Some(&worker.common),
            _ => None,
        }
    }
}

/// Runs the command that the process's arguments select.
pub fn main() -> ExitCode {
    let cli = match parse_arguments(env::args_os().collect()) {
        Ok(Some(cli)) => cli,
        Ok(None) => return ExitCode::SUCCESS,
        Err(why) => return log::report_failure(&Failure::Usage(why)),
    };
    if let Some(node) = cli.command.node() {
        allocator::configure(crate::runtime::memory::budgets::init(node.memory));
    } else if matches!(&cli.command, Command::Restore(restore) if restore.follow) {
        allocator::avoid_huge_pages();
    }
    let filter = cli.log.as_deref().unwrap_or(cli.command.default_log());
    let log_file = cli.command.node().and_then(|node| node.log_file.as_deref());
    let done = log::start(filter, log_file).and_then(|()| match cli.command {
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
        Command::Replace(replace) => replace.run(),
        Command::Settings(settings) => settings.run(),
        Command::Version(version) => version.run(),
        Command::Keyspace(keyspace) => keyspace.run(),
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

/// Parses the arguments. If they ask for help or the version, prints that and returns `None`.
fn parse_arguments(mut words: Vec<OsString>) -> Result<Option<Cli>, String> {
    let definition = Cli::command();
    arguments::move_options_after_command(&definition, &mut words)?;
    let error = match definition
        .try_get_matches_from(&words)
        .inspect(|matches| hints::remember(Cli::command, matches))
        .and_then(|matches| Cli::from_arg_matches(&matches))
    {
        Ok(cli) => return Ok(Some(cli)),
        Err(error) => error,
    };
    match error.kind() {
        ErrorKind::DisplayHelp => help::print(Cli::command(), &words),
        // An error means that stdout is closed, and needs no report.
        ErrorKind::DisplayVersion => drop(error.print()),
        _ => return Err(arguments::describe_error(Cli::command(), &words, &error)),
    }
    Ok(None)
}
