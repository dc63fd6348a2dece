//! The whole of `quoring check`, as an operator runs it on a secured cluster.

use serde_json::Value;

use crate::{
    cli::down::Local,
    harness::{START, eventually},
};

/// The exit code of a check that has seen too little.
const INCONCLUSIVE: i32 = 5;

#[tokio::test]
async fn every_guarantee_holds_through_kills_with_tls_and_tokens() {
    let local = Local::new("checked", 3, 3).await;
    let run = async |line: &str| local.run(&line.split(' ').collect::<Vec<_>>()).await;
    run("up --wait --tls").await.exits(0);
    let server = format!("--server https://127.0.0.1:{} --ca data/tls/ca.pem", local.ports[0]);
    run(&format!("auth enable {server}")).await.exits(0);

    // A busy machine may get too little done in one run. A violation is never tried again.
    let report: Value = eventually("a check is conclusive", 2 * START, async || {
        let output = run("check --json --clients 3 --duration 10s --faults kill --fault-interval 2s").await;
        if output.code == Some(INCONCLUSIVE) {
            return Err(output.stdout);
        }
        Ok(output.exits(0).stdout.parse().unwrap())
    })
    .await;
    for (field, expected) in [
        ("/faults/0/kind", "kill"),
        ("/verdict", "linearizable"),
        ("/transactions/verdict", "serializable"),
        ("/transactions/ranges/verdict", "correct"),
        ("/watches/verdict", "correct"),
        ("/locks/verdict", "correct"),
    ] {
        assert_eq!(report.pointer(field).and_then(Value::as_str), Some(expected), "{field} in {report}");
    }
    run(&format!("get key {server}")).await.exits(1).names("token");
    local.down().await;
}
