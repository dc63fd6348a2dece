//! Lays out `--help`: the commands stand in groups, and all text but the examples wraps to the terminal.

use std::ffi::OsString;

use clap::Command;

/// The headings of `quoring --help`, and their commands. A test requires each command exactly once.
pub(super) const GROUPS: &[(&str, &[&str])] = &[
    ("Node commands", &["serve", "up", "down", "coordinator", "worker", "demo"]),
    (
        "Data commands",
        &["get", "put", "update", "delete", "list", "touch", "add", "append", "patch", "txn", "shell"],
    ),
    ("Coordination commands", &["watch", "lease", "lock"]),
    ("Monitoring and testing commands", &["status", "health", "events", "debug", "verify", "check", "bench"]),
    (
        "Cluster commands",
        &[
            "settings",
            "version",
            "coordinators",
            "drain",
            "undrain",
            "remove",
            "replace",
            "split",
            "merge",
            "plan",
            "keyspace",
        ],
    ),
    ("Backup and recovery commands", &["backup", "restore", "import", "export", "recover", "migrate"]),
    ("Security commands", &["auth", "cert"]),
    ("Other commands", &["completions", "man"]),
];

/// Stands for the spaces of an example while clap wraps the help. A wrapped example could not be pasted.
const NO_BREAK_SPACE: &str = "\u{a0}";

/// Prints the help that these arguments ask for.
pub(super) fn print(definition: Command, arguments: &[OsString]) {
    let definition = protect_examples(group_commands(definition));
    if let Err(help) = definition.try_get_matches_from(arguments) {
        let text = help.render().ansi().to_string().replace(NO_BREAK_SPACE, " ");
        // clap drops the colours where they do not belong. An error means that stdout is closed.
        let _ = Command::new("quoring").override_help(text).print_help();
    }
}

/// Replaces the one list of commands by a list for each group.
fn group_commands(root: Command) -> Command {
    let lists = GROUPS.iter().map(|&(heading, names)| {
        let commands = names.iter().filter_map(|name| root.find_subcommand(name));
        let mut group = Command::new(heading)
            .subcommands(commands.enumerate().map(|(index, command)| command.clone().display_order(index)))
            .subcommand_help_heading(heading)
            .disable_help_flag(true)
            .disable_help_subcommand(true)
            .help_template("{all-args}");
        group.render_help().ansi().to_string()
    });
    let lists = lists.collect::<Vec<_>>().join("\n");
    let bold = *root.get_styles().get_header();
    root.help_template(format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\n{lists}\n\
         {bold}Options:{bold:#}\n{{options}}{{after-help}}"
    ))
}

/// Keeps clap from wrapping the indented lines below the options, in a command and all its subcommands.
fn protect_examples(command: Command) -> Command {
    let command = command.mut_subcommands(protect_examples);
    let Some(text) = command.get_after_help().map(ToString::to_string) else { return command };
    let protect = |line: &str| match line.starts_with(' ') {
        true => line.replace(' ', NO_BREAK_SPACE),
        false => line.to_owned(),
    };
    command.after_help(text.split_inclusive('\n').map(protect).collect::<String>())
}
