//! Arguments: how they are parsed, and the one-line errors for invalid ones.

use std::collections::BTreeSet;

use quoring_core::config::{CoordinatorRole, Node, WorkerRole};

use super::*;

fn parse(line: &str) -> Result<Command, String> {
    let words = line.split(' ').filter(|word| !word.is_empty());
    let parsed = parse_arguments(std::iter::once("quoring").chain(words).map(OsString::from).collect());
    parsed.map(|cli| cli.unwrap().command)
}

fn worker(line: &str) -> Result<Node, String> {
    match parse(line)? {
        Command::Worker(worker) => worker.resolve(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn the_definition_is_sound_and_every_help_is_complete() {
    Cli::command().debug_assert();
    for command in Cli::command().get_subcommands_mut() {
        let name = command.get_name().to_owned();
        let help = command.render_long_help().to_string();
        assert!(help.contains("Example"), "{name} has no example");
        for argument in command.get_arguments().filter(|argument| !argument.is_hide_set()) {
            assert!(argument.get_help().is_some(), "{name}: {} has no help", argument.get_id());
        }
    }
}

#[test]
fn every_command_is_in_one_group_and_has_a_short_summary() {
    let root = Cli::command();
    let grouped: Vec<_> = help::GROUPS.iter().flat_map(|(_, names)| *names).collect();
    for command in root.get_subcommands() {
        assert!(grouped.contains(&&command.get_name()), "add {command} to GROUPS in help.rs");
        assert!(command.get_about().unwrap().to_string().len() <= 66, "shorten the summary of {command}");
    }
    assert_eq!(grouped.len(), root.get_subcommands().count(), "GROUPS has an unknown or repeated name");
}

fn text_below_options(command: &clap::Command) -> String {
    let own = command.get_after_help().map(|text| format!("{text}\n"));
    own.into_iter().chain(command.get_subcommands().map(text_below_options)).collect()
}

#[test]
fn every_example_parses() {
    let text = text_below_options(&Cli::command()).replace("\\\n", "");
    let lines = text.lines().filter(|line| line.starts_with("  "));
    let commands = lines.flat_map(|line| line.split(['|', '&', '<', '>', '(', ')', '#'])).map(str::trim);
    let examples: Vec<_> = commands.filter(|command| command.starts_with("quoring ")).collect();
    assert!(examples.contains(&"quoring get greeting"));
    for example in examples {
        let words = example.split('\'').enumerate().flat_map(|(index, part)| match index % 2 {
            0 => part.split_whitespace().collect(),
            _ => vec![part],
        });
        assert_eq!(parse_arguments(words.map(OsString::from).collect()).err(), None, "{example}");
    }
}

#[test]
fn a_typo_gets_the_nearest_name() {
    for (line, meant) in [
        ("gte list", "get"),
        ("--server h:1 stauts", "status"),
        ("auth token craete a", "create"),
        ("--sever h:1 get k", "--server"),
        ("put k v --tll=1s", "--ttl"),
        ("auth token list --sever h:1", "--server"),
        ("list --order nmae", "name"),
        ("get k --cacert ca.pem", "--ca"),
        ("rm k", "delete"),
        ("auth token create a --allow read,wirte:t", "write"),
        ("import - --leased skp", "skip"),
    ] {
        let error = parse(line).unwrap_err();
        assert!(error.contains(&format!("; did you mean '{meant}'? (see quoring ")), "{line}: {error}");
    }
    assert_eq!(parse("fly").unwrap_err(), "unrecognized subcommand 'fly' (see quoring --help)");
}

#[test]
fn connection_options_may_come_before_the_command() {
    for (before, after) in [
        ("--server h:1,h:2 get k", "get k --server h:1,h:2"),
        ("--server=h:1 --log info --timeout 1d set k v", "put k v --server h:1 --timeout 24h"),
        ("--ca get --cert c auth token list --key k", "auth token list --ca get --cert c --key k"),
        ("--server h:1 lock a -- run --server b", "lock a --server h:1 -- run --server b"),
        ("--server h:1 bench get", "bench get --server h:1"),
    ] {
        assert_eq!(format!("{:?}", parse(before).unwrap()), format!("{:?}", parse(after).unwrap()));
    }
    assert!(format!("{:?}", parse("--server h:1 check")).contains("timeout: 3s"));
    for (line, part) in [
        ("--server h:1 down", "the command 'down' takes no --server (see quoring down --help)"),
        ("--token=secret serve", "the command 'serve' takes no --token (see"),
        ("--server h:1 delete k --server=h:2", "--server is given both before and after 'delete'"),
        ("--server h:1 -- get k", "'get'"),
        ("--server h:1", "requires a subcommand"),
        ("--server", "a value is required"),
        ("--timeout 213503982335d get k", "is too large"),
    ] {
        let error = parse(line).unwrap_err();
        assert!(error.contains(part), "{line}: {error}");
    }
}

/// Returns the commands without subcommands, such as `quoring auth token list`.
fn leaves(command: &clap::Command) -> Vec<String> {
    let name = command.get_name();
    if !command.has_subcommands() {
        return vec![name.to_owned()];
    }
    command.get_subcommands().flat_map(leaves).map(|rest| format!("{name} {rest}")).collect()
}

#[test]
fn the_reference_lists_exactly_the_commands() {
    let is_name = |word: &&str| word.starts_with(|first: char| first.is_ascii_lowercase());
    let listed: BTreeSet<String> = include_str!("../../docs/reference/command-line.md")
        .lines()
        .filter_map(|line| line.strip_prefix("| `")?.split('`').next())
        .map(|usage| usage.split(' ').take_while(is_name).collect::<Vec<_>>().join(" "))
        .collect();
    let defined: BTreeSet<String> = leaves(&Cli::command()).into_iter().collect();
    let differing: Vec<_> = listed.symmetric_difference(&defined).collect();
    assert!(differing.is_empty(), "only in the reference, or missing there: {differing:?}");
}

#[test]
fn both_forms_of_worker_mean_the_same() {
    let positional = worker("worker 8001 d h:1,h:2 --zone a").unwrap();
    let flags =
        worker("worker --port 8001 --data-dir d --coordinator h:1 --coordinator h:2 --zone a").unwrap();
    assert_eq!(positional, flags);
    let join = vec!["h:1".parse().unwrap(), "h:2".parse().unwrap()];
    assert_eq!(positional.worker, Some(WorkerRole { join, zone: Some("a".to_owned()), id: None }));
    assert_eq!(worker("worker 8001 d --coordinator h:1,h:2 --zone a").unwrap(), positional);
    let unjoined = worker("worker --port 8001 --data-dir d").unwrap();
    assert_eq!(unjoined.worker, Some(WorkerRole::default()));
    for line in ["worker --port 1 --no-persistence", "worker --port 1 --data-dir d --no-persistence"] {
        assert_eq!(worker(line).unwrap().dir, None, "{line}");
    }
}

#[test]
fn serve_is_a_cluster_unless_told_otherwise() {
    let serve = |line: &str| match parse(line).unwrap() {
        Command::Serve(serve) => serve.resolve(None),
        other => panic!("{other:?}"),
    };
    let peers = |addresses: &[&str]| {
        Some(CoordinatorRole { peers: addresses.iter().map(|address| address.parse().unwrap()).collect() })
    };
    let alone = serve("serve").unwrap();
    assert_eq!((alone.port, alone.dir.as_deref()), (8080, Some("data".as_ref())));
    assert_eq!((alone.coordinator, alone.worker), (peers(&["127.0.0.1:8080"]), Some(WorkerRole::default())));
    let flags = serve("serve --port 3000 --data-dir d --id a --peers h:1,127.0.0.1:3000").unwrap();
    assert_eq!(flags, serve("serve 3000 d --id a --peers h:1,127.0.0.1:3000").unwrap());
    assert_eq!(flags.coordinator, peers(&["h:1", "127.0.0.1:3000"]));
    assert_eq!(flags.worker.unwrap().id, Some("a".parse().unwrap()));
    let joins = serve("serve 3000 --no-persistence --join h:1").unwrap();
    assert_eq!((joins.dir, joins.coordinator), (None, peers(&[])));
    assert_eq!(joins.worker.unwrap().join, ["h:1".parse().unwrap()]);
    let error = serve("serve 3000 --peers h:1").unwrap_err();
    assert!(error.contains("none of them has port 3000"), "{error}");
    for (ordinal, expected) in [("", Some(3)), (" --ordinal 2", Some(3)), (" --ordinal 3", None)] {
        let node = serve(&format!("serve --peers dns:all:1 --bootstrap-expect 3{ordinal}")).unwrap();
        assert_eq!((node.coordinator, node.dns.unwrap().bootstrap_expect), (peers(&[]), expected));
    }
    assert!(serve("serve --peers dns:all:1,h:8080").unwrap_err().contains("either a list"));
    assert!(serve("serve --bootstrap-expect 3").unwrap_err().contains("needs --peers dns:"));
}

#[test]
fn wrong_usage_is_one_line() {
    for (line, expected) in [
        (
            "worker 99999 d h:1",
            "invalid value '99999' for '[PORT]': 99999 is not in 1..=65535 (see quoring --help)",
        ),
        ("worker 0 d h:1", "invalid value '0' for '[PORT]': 0 is not in 1..=65535 (see quoring --help)"),
        (
            "worker x d h:1",
            "invalid value 'x' for '[PORT]': invalid digit found in string (see quoring --help)",
        ),
        ("worker", "a worker needs a port (see quoring worker --help)"),
        ("worker 8001", "a worker needs a directory, or --no-persistence (see quoring worker --help)"),
        (
            "worker 8001 d h",
            "invalid value 'h' for '[NODE]...': must be HOST:PORT, such as 127.0.0.1:7001 (see quoring --help)",
        ),
        (
            "worker 1 d h:1 --listen localhost",
            "invalid value 'localhost' for '--listen <IP>': invalid IP address syntax (see quoring --help)",
        ),
        (
            "worker 1 d h:1 --listen 0.0.0.0",
            "this node listens on all addresses; set --advertise HOST:PORT to an address that other nodes \
             can reach",
        ),
    ] {
        assert_eq!(worker(line).unwrap_err(), expected, "{line}");
    }
    for (line, part) in [
        ("", "requires a subcommand but one was not provided"),
        ("worker 1 d h:1 --port 2", "the argument '[PORT]' cannot be used with '--port <PORT>'"),
        ("coordinator", "required arguments were not provided: <PORT>"),
        ("lease", "requires a subcommand"),
        ("auth token", "requires a subcommand"),
        ("fly", "unrecognized subcommand 'fly'"),
        ("up --fast", "unexpected argument '--fast' found"),
        ("get", "required arguments were not provided"),
        ("get a b c d", "'d'"),
        ("put k v --ttl 5", "'5' is not a valid duration"),
        ("shell h 0", "0 is not in 1..=65535"),
        ("touch k", "required arguments were not provided: --ttl <DURATION>"),
        ("touch k --ttl never", "'never' is not a valid duration"),
        ("get k --stale --max-stale 1s", "cannot be used with"),
        ("list --count --limit 1", "cannot be used with"),
        ("list --order size", "possible values: name, ring"),
        ("delete", "required arguments were not provided"),
        ("delete t --row r --prefix p", "cannot be used with"),
        ("delete t --row r --if-version 1", "cannot be used with"),
        ("add k 1 --min 0.5", "invalid value '0.5'"),
        ("put k v --lease a --ttl 1s", "cannot be used with"),
        ("watch --prefix a --row b", "cannot be used with"),
        ("lease renew a", "required arguments were not provided: --ttl <DURATION>"),
        ("lock a", "required arguments were not provided: <COMMAND>"),
        ("get k --timeout 1", "'1' is not a valid duration"),
    ] {
        let error = parse(line).unwrap_err();
        assert!(error.contains(part), "{line}: {error}");
        assert!(!error.contains('\n'), "{line}: {error}");
    }
}

#[test]
fn values_may_look_like_numbers_and_dashes() {
    for line in [
        "put k -5",
        "put k -",
        "set t r c v",
        "update k -- --v",
        "put k v --ttl 30s",
        "put k --ttl 30s -5",
        "put --ttl 30s k v",
        "put users --ttl 30s alice --timeout 1s name v",
        "get users --stale alice name",
        "touch users alice --ttl none name",
        "add k -5 --min -10 --max -1",
        "add --min -10 t r c -9223372036854775808",
        "append k -5",
        "patch k -1.5",
        "txn -",
        "watch --after -Qx",
        "lock a --wait 0s -- ls --ttl -l",
    ] {
        parse(line).unwrap_or_else(|error| panic!("{line}: {error}"));
    }
}

#[test]
fn exit_codes_are_those_of_the_contract() {
    let text = String::new;
    let codes = [Failure::Closed, Failure::Failed(text()), Failure::Usage(text()), Failure::NotFound(text())];
    assert_eq!(codes.map(|failure| failure.code()), [0, 1, 2, 4]);
    let unreadable = crate::tools::launcher::read_config("nowhere/cluster.toml".as_ref()).unwrap_err();
    let failure = Failure::from(unreadable);
    assert_eq!(failure.code(), 2);
    assert_eq!(
        failure.to_string(),
        "nowhere/cluster.toml: cannot be read: No such file or directory (os error 2); name another file with --config"
    );
}
