//! The names of metrics, and the recorder.

use std::collections::BTreeSet;

use super::*;

#[test]
fn names_tell_program_and_unit() {
    let mut seen = BTreeSet::new();
    for Metric { name, kind, help } in METRICS {
        assert!(name.starts_with("quoring_"), "{name}");
        assert!(seen.insert(name), "{name} stands twice");
        assert!(help.ends_with('.'), "{name}: help is a sentence");
        assert_eq!(*kind == Kind::Counter, name.ends_with("_total"), "{name}");
        assert!(*kind != Kind::Histogram || name.ends_with("_seconds"), "{name} would get no buckets");
    }
    assert!(LATENCY_BUCKETS_SECONDS.is_sorted());
}

#[test]
fn a_second_install_gives_the_same_recorder() {
    let first = install().unwrap();
    let second = install().unwrap();
    metrics::counter!(HTTP_CONNECTIONS_REFUSED_TOTAL).increment(3);
    metrics::histogram!(HTTP_REQUEST_SECONDS, "route" => "/test").record(0.004);
    for text in [first.render(), second.render()] {
        assert!(text.contains("# HELP quoring_http_connections_refused_total Connections"), "{text}");
        assert!(
            text.contains(r#"quoring_http_request_seconds_bucket{route="/test",le="0.005"} 1"#),
            "{text}"
        );
    }
}
