//! Every status of the error table is provoked by some test on a running cluster. This table names the test
//! for each status, and is complete.

use std::collections::BTreeSet;

use crate::harness::{Cluster, ROOT, Raw};

/// A status, and a test whose requests are answered with it.
const PROVOKED: [(u16, &str, &str); 24] = [
    (400, "api/names.rs", "invalid_names_are_rejected"),
    (401, "faults/tokens.rs", "tokens_and_revocations_survive_kills"),
    (403, "api/statuses.rs", "foreign_origins_and_hosts_are_rejected"),
    (404, "api/cells.rs", "a_404_says_what_is_missing"),
    (405, "api/openapi.rs", "check_not_allowed"),
    (408, "api/bounds.rs", "bodies_in_memory_are_bounded_and_slow_ones_end"),
    (409, "api/membership.rs", "impossible_membership_changes_are_rejected"),
    (410, "history/across_restore.rs", "a_history_goes_on_in_other_shards"),
    (411, "api/bounds.rs", "write_without_a_body_or_with_a_content_coding"),
    (412, "api/conditions.rs", "a_write_over_one_version_only"),
    (413, "api/bounds.rs", "a_body_too_large_is_refused_before_it_is_read"),
    (414, "api/bounds.rs", "urls_and_headers_are_bounded"),
    (415, "api/bounds.rs", "write_without_a_body_or_with_a_content_coding"),
    (421, "api/statuses.rs", "foreign_origins_and_hosts_are_rejected"),
    (422, "api/idempotency.rs", "another_request_under_the_same_key_is_refused"),
    (423, "api/locks.rs", "a_lock_has_one_holder_and_fences_all_others"),
    (424, "api/batch.rs", "operations_on_a_row_are_atomic"),
    (428, "settings/changes.rs", "a_change_is_conditional_and_holds_at_every_node"),
    (429, "api/bounds.rs", "bodies_in_memory_are_bounded_and_slow_ones_end"),
    (431, "api/bounds.rs", "urls_and_headers_are_bounded"),
    (501, "api/bounds.rs", "write_without_a_body_or_with_a_content_coding"),
    (503, "faults/majority.rs", "with_two_of_three_workers_dead_nothing_is_applied_and_nothing_lost"),
    (504, "faults/majority.rs", "writes_without_an_answer_are_unknown_then_refused"),
    (507, "faults/disk_full.rs", "full_disk_accepts_writes_that_free_space"),
];

/// Returns the statuses of lines that begin with `before`, followed by three digits.
fn statuses(text: &str, before: &str) -> BTreeSet<u16> {
    let rest = text.lines().filter_map(|line| line.trim_start().strip_prefix(before));
    rest.filter_map(|rest| rest.get(..3)?.parse().ok()).filter(|status| *status >= 400).collect()
}

#[test]
fn every_status_of_the_table_has_its_test() {
    let provoked: BTreeSet<u16> = PROVOKED.iter().map(|(status, ..)| *status).collect();
    // The documented table, and the table of the program.
    assert_eq!(statuses(include_str!("../../../docs/reference/data-api.md"), "| "), provoked);
    let program = include_str!("../../../src/http/error.rs");
    let program: BTreeSet<u16> = program
        .lines()
        .filter_map(|line| line.trim_start().strip_prefix("(Kind::")?.split_once(", "))
        .filter_map(|(_, rest)| rest.get(..3)?.parse().ok())
        .collect();
    assert_eq!(program, provoked);
}

#[test]
fn listed_tests_exist_and_mention_their_status() {
    for (status, file, test) in PROVOKED {
        let path = format!("{ROOT}/tests/it/{file}");
        let text = std::fs::read_to_string(&path).unwrap();
        let body =
            text.split_once(&format!("fn {test}(")).unwrap_or_else(|| panic!("{file} has no {test}")).1;
        let body = body.split("\n}\n").next().unwrap();
        assert!(body.contains(&status.to_string()), "{file}, {test}: {status} is not there");
    }
}

#[tokio::test]
async fn foreign_origins_and_hosts_are_rejected() {
    let cluster = Cluster::shared().await;
    for (lines, expected) in
        [("host: localhost\r\norigin: https://evil.example.com", 403), ("host: evil.example.com", 421)]
    {
        let mut raw = Raw::connect(cluster.worker(0).port).await;
        raw.send(format!("GET /kv/statuses HTTP/1.1\r\n{lines}\r\n\r\n")).await;
        let (status, text) = raw.read_response().await.unwrap();
        assert_eq!(status, expected, "{text}");
    }
}
