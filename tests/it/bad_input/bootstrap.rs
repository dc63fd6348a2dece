//! Coordinators that cannot bootstrap a cluster together, and say why in one line.

use std::{collections::BTreeSet, fs, path::Path};

use quoring::cluster::rpc::coordinator::RequestPromise;
use quoring_api::ids::StoreId;
use serde_json::Value;
use uuid::Uuid;

use super::membership::until_answers;
use crate::{
    harness::{HEAL, Http, Process, Workdir, eventually, free_port},
    peer::ask,
};

/// Returns the `--peers` argument for some ports, in the order in which coordinators name them.
fn peers(ports: &[u16]) -> String {
    let ports: BTreeSet<u16> = ports.iter().copied().collect();
    ports.iter().map(|port| format!("127.0.0.1:{port}")).collect::<Vec<_>>().join(",")
}

fn start(root: &Path, port: u16, dir: &str, peers: &str) -> Process {
    let args = ["coordinator", &port.to_string(), "--dir", dir, "--peers", peers];
    Process::quoring(&args, root, &root.join(format!("{dir}.log"))).unwrap()
}

/// Waits until one member lists all of these members of the group.
async fn until_bootstrapped(port: u16, members: &[u16]) {
    let wanted: BTreeSet<String> = members.iter().map(|port| format!("127.0.0.1:{port}")).collect();
    eventually("the coordinators have founded", HEAL, async || {
        let reply = Http::at(port).get("/cluster/coordinators").attempt().await;
        let reply = reply.map_err(|failure| format!("{failure:?}"))?;
        let group: Value = if reply.status == 200 { reply.json() } else { return Err(reply.text()) };
        let addrs = group["members"].as_object().into_iter().flatten();
        let addrs: BTreeSet<_> = addrs.filter_map(|(_, addr)| addr.as_str().map(str::to_owned)).collect();
        if addrs == wanted { Ok(()) } else { Err(group.to_string()) }
    })
    .await;
}

/// One of four machines has another list, and is the first on it: the others bootstrap, and it reports whose
/// list differs.
#[tokio::test]
async fn of_two_peer_lists_one_bootstraps_and_the_other_reports_the_difference() {
    let root = Workdir::new("two-founders");
    let mut ports = [free_port(), free_port(), free_port(), free_port()];
    ports.sort_unstable();
    let [first, second, third, fourth] = ports;
    let (ours, theirs) = ([first, third, fourth], [second, third, fourth]);
    let misled = start(root.path(), second, "second", &peers(&theirs));
    let others = ours.map(|port| start(root.path(), port, &format!("c{port}"), &peers(&ours)));
    until_bootstrapped(third, &ours).await;
    // It keeps asking, including coordinators that are members by now.
    for part in [peers(&ours), peers(&theirs), "differ".into()] {
        until_answers(Http::at(second), 503, &part).await;
    }
    eventually("the log says so, too", HEAL, async || {
        let log = fs::read_to_string(root.path().join("second.log")).unwrap();
        let is_reported = |line: &str| line.contains(&peers(&ours)) && line.contains(&peers(&theirs));
        if log.lines().any(is_reported) { Ok(()) } else { Err(log) }
    })
    .await;
    until_bootstrapped(first, &ours).await;
    drop((misled, others));
}

/// A bootstrapping coordinator that has another coordinator's vote is lost before its group begins. The vote
/// survives a restart, the next coordinator that bootstraps reports it, and the empty directory that the
/// message recommends lets it bootstrap.
#[tokio::test]
async fn promise_to_a_lost_node_is_reported_and_ends_with_an_empty_directory() {
    let root = Workdir::new("lost-founder");
    let mut ports = [free_port(), free_port()];
    ports.sort_unstable();
    let ([first, second], list) = (ports, peers(&ports));
    let lost = StoreId(Uuid::new_v4());
    let call = |founder, bind| RequestPromise {
        founder,
        addr: format!("127.0.0.1:{first}"),
        peers: list.split(',').map(str::to_owned).collect(),
        bind,
    };
    let member = start(root.path(), second, "member", &list);
    until_answers(Http::at(second), 503, "waiting for the coordinator group").await;
    // Asked only whether it would vote, it is bound to no coordinator.
    for founder in [StoreId(Uuid::new_v4()), lost] {
        let reply = ask(second, founder, &call(founder, false)).await.unwrap();
        assert!(reply.is_ok(), "{reply:?}");
    }
    let reply = ask(second, lost, &call(lost, true)).await.unwrap();
    assert!(reply.is_ok(), "{reply:?}");
    drop(member);
    let member = start(root.path(), second, "member", &list);
    until_answers(Http::at(second), 503, "has promised to join").await;
    let founder = start(root.path(), first, "founder", &list);
    until_answers(Http::at(first), 503, &format!("bootstrapped by 127.0.0.1:{first} with store {lost}"))
        .await;
    until_answers(Http::at(second), 503, "lost its directory while it bootstrapped").await;
    drop(member);
    let member = start(root.path(), second, "empty", &list);
    until_bootstrapped(second, &ports).await;
    drop((founder, member));
}
