//! Printed remedies work. On clusters with TLS and tokens, each test causes failures of the table in
//! `harness/findings.rs`, does what `quoring status` prints, and sees the findings go. The printed commands
//! are pasted into a shell.

mod data;
mod directories;
mod machines;
mod nodes;
mod site;

use crate::harness::findings::failures;

#[test]
fn each_failure_of_the_table_has_a_test_of_its_remedy() {
    let tests = [
        include_str!("data.rs"),
        include_str!("directories.rs"),
        include_str!("machines.rs"),
        include_str!("nodes.rs"),
        include_str!("../lost_backups.rs"),
        include_str!("../standby.rs"),
        include_str!("../../etcd/certificates.rs"),
    ]
    .concat();
    let missing: Vec<_> = failures().filter(|name| !tests.contains(&format!("{name:?}"))).collect();
    assert!(missing.is_empty(), "no test follows the remedies of {missing:?}");
}
