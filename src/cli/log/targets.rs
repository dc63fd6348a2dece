//! Keeps the log filters of releases working, although the modules that they name have moved.

/// Each released target, and a target that has its lines now. One target may have several rows.
const MOVES: &[(&str, &str)] = &[
    ("quoring::authenticator", "quoring::runtime::authenticator"),
    ("quoring::backup", "quoring::runtime::backup"),
    ("quoring::check", "quoring::tools::check"),
    ("quoring::client", "quoring_client"),
    ("quoring::clock", "quoring::runtime::clock"),
    ("quoring::consensus", "quoring::cluster::consensus"),
    ("quoring::consensus", "quoring::cluster::replica"),
    ("quoring::launcher", "quoring::tools::launcher"),
    ("quoring::load", "quoring::tools::bench"),
    ("quoring::metrics", "quoring::runtime::metrics"),
    ("quoring::migrate", "quoring::cluster::migrate"),
    ("quoring::node::not_ready", "quoring::node::monitoring::readiness"),
    ("quoring::node::storage::rot", "quoring::node::storage::corruption"),
    ("quoring::node::storage::rot", "quoring::node::storage::custody"),
    ("quoring::node::storage::rot", "quoring::node::storage::scrub"),
    ("quoring::node::storage::succession", "quoring::node::storage::replacement"),
    ("quoring::peer", "quoring::cluster::peer"),
    ("quoring::restore", "quoring::tools::restore"),
    ("quoring::router", "quoring::cluster::router"),
    ("quoring::rpc", "quoring::cluster::rpc"),
    ("quoring::throttle", "quoring::runtime::throttle"),
    ("quoring::tls", "quoring::runtime::tls"),
    ("quoring::trace", "quoring::runtime::trace"),
    ("quoring::transfer", "quoring::tools::import_export"),
];

/// Returns a filter that also selects, under their present targets, the lines that it selected in a release.
pub(super) fn translate(filter: &str) -> String {
    let mut directives: Vec<_> = filter
        .split(',')
        .map(str::trim)
        .map(|directive| directive.split_at(directive.find(['[', '=']).unwrap_or(directive.len())))
        .filter(|(target, _)| !target.is_empty())
        .collect();
    // Of two directives for one target, the later holds. That must be the one that was more specific, and
    // above all one that names the present target.
    directives.sort_by_key(|(target, _)| target.len());
    let mut translated = String::new();
    for (target, rest) in directives {
        for (old, new) in MOVES {
            // A directive selects every target that begins with its text, even in the middle of a name.
            let covers_module = old.starts_with(target) && !new.starts_with(target);
            if let Some(inner) = target.strip_prefix(old).or(covers_module.then_some("")) {
                translated += &format!("{new}{inner}{rest},");
            }
        }
    }
    translated + filter
}

#[cfg(test)]
mod tests {
    use tracing::Level;
    use tracing_subscriber::{EnvFilter, filter::Targets};

    use super::*;

    #[test]
    fn a_released_filter_selects_the_same_lines() {
        let lines = [
            ("quoring::consensus::election::campaign", "quoring::cluster::consensus::election::campaign"),
            ("quoring::consensus::machine", "quoring::cluster::replica::shard"),
            ("quoring::peer::links::connect", "quoring::cluster::peer::links::connect"),
            ("quoring::client::target", "quoring_client::target"),
            ("quoring::clock", "quoring::runtime::clock"),
            ("quoring::transfer::input", "quoring::tools::import_export::input"),
            ("quoring::node::storage::succession", "quoring::node::storage::replacement"),
            ("quoring::node::worker", "quoring::node::worker"),
            ("openraft::core", "openraft::core"),
        ];
        for filter in [
            "info,quoring::consensus=debug",
            "quoring=debug",
            "quoring::=debug,quoring::peer=off",
            "quoring::consensus::election=trace,quoring::consensus=warn,quoring=info",
            "quoring::client=error,quoring::cli=debug",
            "warn,quoring::transfer,quoring::clock=off",
            "quoring::peer=debug,quoring::peer=error",
            "warn,quoring::node::storage::succession=debug",
        ] {
            let (before, now): (Targets, Targets) =
                (filter.parse().unwrap(), translate(filter).parse().unwrap());
            EnvFilter::try_new(translate(filter)).unwrap();
            for (old, new) in lines {
                for level in [Level::ERROR, Level::WARN, Level::INFO, Level::DEBUG, Level::TRACE] {
                    let expected = before.would_enable(old, &level);
                    assert_eq!(now.would_enable(new, &level), expected, "{filter}: {new} at {level}");
                }
            }
        }
    }

    #[test]
    fn other_filters_stay_and_present_targets_win() {
        for filter in
            ["", "info", "quoring=debug", "[span]=debug", "quoring::cluster::peer=debug,quoring::slow=off"]
        {
            assert_eq!(translate(filter), filter);
        }
        assert_eq!(
            translate("quoring::cluster::peer=off,quoring::peer[{node}]=info"),
            "quoring::cluster::peer[{node}]=info,quoring::cluster::peer=off,quoring::peer[{node}]=info"
        );
    }
}
