//! Coordinators that are added, removed and replaced.

use std::fs;

use serde_json::Value;

use crate::harness::{
    Cluster, HEAL, Http, Load, Node, Process, Response, Spec, eventually, free_port, quoring,
};

/// Starts a coordinator that waits to be added, and checks that it reports so.
pub(super) async fn newcomer(cluster: &mut Cluster) -> u16 {
    let node = Node::joining(cluster.dir.path(), free_port());
    node.start();
    let port = node.port;
    cluster.nodes.push(node);
    until_unready(cluster, port, "waiting to be added").await;
    port
}

fn coordinator(cluster: &Cluster, port: u16) -> &Node {
    cluster.coordinators().find(|node| node.port == port).unwrap()
}

pub(super) async fn until_unready(cluster: &Cluster, port: u16, why: &str) {
    let node = cluster.coordinators().find(|node| node.port == port).unwrap();
    eventually("a coordinator says why it is not ready", HEAL, async || {
        node.check_alive();
        let response =
            node.http().get("/readyz").attempt().await.map_err(|failure| format!("{failure:?}"))?;
        if response.status == 503 && response.text().contains(why) { Ok(()) } else { Err(response.text()) }
    })
    .await;
}

pub(super) fn add(node: Http, port: u16) -> crate::harness::Call {
    node.call("POST", format!("/cluster/coordinators?addr=127.0.0.1:{port}"))
}

pub(super) fn remove(node: Http, which: impl std::fmt::Display) -> crate::harness::Call {
    node.call("DELETE", format!("/cluster/coordinators/{which}"))
}

/// Makes a membership change, again as long as a coordinator does not answer in time, waits until it is
/// complete, and returns the node's number.
pub(super) async fn execute_change(cluster: &Cluster, request: crate::harness::Call) -> u64 {
    let response = eventually("the change is accepted", HEAL, async || {
        let response = request.clone().await;
        if response.status == 503 { Err(response.text()) } else { Ok(response) }
    })
    .await;
    assert!(matches!(response.status, 200 | 202), "{response:?}");
    until_settled(cluster).await;
    response.json()["node"].as_u64().unwrap()
}

async fn until_settled(cluster: &Cluster) -> Value {
    eventually("the group is as the map says", HEAL, async || {
        let response = group(cluster.worker(0).http()).await?;
        if response["settled"] == true { Ok(response) } else { Err(response.to_string()) }
    })
    .await
}

async fn group(node: Http) -> Result<Value, String> {
    let response =
        node.get("/cluster/coordinators").attempt().await.map_err(|failure| format!("{failure:?}"))?;
    if response.status == 200 { Ok(response.json()) } else { Err(response.text()) }
}

/// Waits until every running node reports the members at these ports.
pub(super) async fn until_members(cluster: &Cluster, ports: &[u16]) {
    let mut ports: Vec<_> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
    ports.sort();
    eventually("every node tells of these members", HEAL, async || {
        for node in cluster.nodes.iter().filter(|node| node.is_up()) {
            let group = group(node.http()).await?;
            let mut members: Vec<_> =
                group["members"].as_object().unwrap().values().map(|addr| addr.as_str().unwrap()).collect();
            members.sort_unstable();
            if members != ports || group["settled"] != true {
                return Err(format!("{}: {group}", node.port));
            }
        }
        Ok(())
    })
    .await;
}

async fn number_of(cluster: &Cluster, port: u16) -> u64 {
    let group = until_settled(cluster).await;
    let members = group["members"].as_object().unwrap();
    let found = members.iter().find(|(_, addr)| **addr == format!("127.0.0.1:{port}"));
    found.unwrap_or_else(|| panic!("{port} is no member: {group}")).0.parse().unwrap()
}

fn refused(response: &Response, part: &str) {
    let problem = response.problem(409);
    let detail = problem["detail"].as_str().unwrap();
    assert!(detail.contains(part), "'{part}' is not in: {detail}");
    assert_eq!(problem["outcome"], "none");
}

/// Waits until pings are registered and listed, which needs the coordinators, through every node.
pub(super) async fn until_pings(cluster: &Cluster, id: &str) {
    for node in cluster.nodes.iter().filter(|node| node.is_up()) {
        eventually("/ping and /workers go on", HEAL, async || {
            let ping = node.http().get(format!("/ping?id={id}&port=9")).await;
            let list = node.http().get("/workers").await;
            match (ping.status, list.status) {
                (200, 200) if list.text().contains(&format!("{id},")) => Ok(()),
                _ => Err(format!("{}: {}, {}", node.port, ping.text(), list.text())),
            }
        })
        .await;
    }
}

#[tokio::test]
async fn one_coordinator_grows_to_three_and_the_first_leaves() {
    let mut cluster = Cluster::start("seats-grow", Spec { coordinators: 1, ..Spec::default() }).await;
    let initial_port = cluster.coordinators().next().unwrap().port;
    let load = Load::start("grow", 4, &cluster.ports());
    load.until_more(50).await;

    let second = newcomer(&mut cluster).await;
    // Added through a worker; from then on the newcomer serves like every other node.
    execute_change(&cluster, add(cluster.worker(0).http(), second)).await;
    until_members(&cluster, &[initial_port, second]).await;
    let third = newcomer(&mut cluster).await;
    let server = format!("http://127.0.0.1:{second}");
    let third_addr = format!("127.0.0.1:{third}");
    let added = quoring(cluster.dir.path(), &["coordinators", "add", &third_addr, "--server", &server]).await;
    let added = added.exits(0).stdout;
    assert!(added.contains(&third_addr), "{added}");
    until_members(&cluster, &[initial_port, second, third]).await;
    let listed = quoring(cluster.dir.path(), &["coordinators", "--server", &server]).await.exits(0).stdout;
    assert_eq!(listed.lines().count(), 4, "{listed}");
    load.until_more(50).await;
    cluster.until_healthy().await;

    // Three coordinators survive the loss of one, even of the one that bootstrapped the cluster.
    coordinator(&cluster, initial_port).kill();
    until_pings(&cluster, "without-the-founder").await;
    load.until_more(50).await;
    let status = cluster.status().await.unwrap();
    let silent = eventually("it is shown that it does not answer", HEAL, async || {
        let group = group(cluster.worker(0).http()).await?;
        group["silent"][0].as_u64().ok_or_else(|| group.to_string())
    })
    .await;
    assert_eq!(silent, 1, "{status}");
    let removed = remove(cluster.worker(1).http(), format!("127.0.0.1:{initial_port}"));
    assert_eq!(execute_change(&cluster, removed).await, silent);
    until_members(&cluster, &[second, third]).await;

    // The workers' arguments name only that one: they find the others through the map on their disks.
    for worker in cluster.workers() {
        worker.kill();
        worker.start();
        cluster.until_healthy().await;
    }
    until_pings(&cluster, "workers-came-back").await;
    // This also works for a worker that was down during the last change, when no coordinator of its map
    // answers.
    let sleeper = cluster.worker(2);
    sleeper.kill();
    let fourth = newcomer(&mut cluster).await;
    execute_change(&cluster, add(cluster.worker(0).http(), fourth)).await;
    for gone in [second, third] {
        execute_change(&cluster, remove(cluster.worker(0).http(), format!("127.0.0.1:{gone}"))).await;
        until_unready(&cluster, gone, "was removed").await;
        coordinator(&cluster, gone).kill();
        // A request sent to the removed leader before its loss is noticed would have an unknown outcome.
        until_settled(&cluster).await;
    }
    until_members(&cluster, &[fourth]).await;
    cluster.worker(2).start();
    cluster.until_healthy().await;
    until_pings(&cluster, "the-sleeper-too").await;
    load.verify(&cluster).await;
}

#[tokio::test]
async fn a_lost_directory_is_replaced() {
    let mut cluster = Cluster::start("seats-replace", Spec::default()).await;
    let initial_ports: Vec<_> = cluster.coordinators().map(|node| node.port).collect();
    let load = Load::start("replace", 4, &cluster.ports());
    load.until_more(50).await;

    // The disk is lost, and the machine comes back with its old command line. This is done with the first
    // coordinator, which would bootstrap the cluster, and with another one.
    for lost in &initial_ports[..2] {
        let node = coordinator(&cluster, *lost);
        let old = number_of(&cluster, *lost).await;
        node.kill();
        fs::remove_dir_all(&node.dir).unwrap();
        node.start();
        until_unready(&cluster, *lost, "directory is new or was lost").await;
        let command = format!("`quoring coordinators add 127.0.0.1:{lost} --server http://127.0.0.1:");
        until_unready(&cluster, *lost, &command).await;
        let response = add(cluster.worker(0).http(), *lost).await;
        assert!(matches!(response.status, 200 | 202), "{response:?}");
        let response = response.json();
        assert_eq!(response["replaces"], old, "{response}");
        assert!(response["node"].as_u64().unwrap() > 6, "a number that was given out before: {response}");
        until_members(&cluster, &initial_ports).await;
        cluster.until_healthy().await;
        load.until_more(30).await;
    }
    // Alternatively, another machine takes over, and the lost member is removed.
    let lost = coordinator(&cluster, initial_ports[2]);
    lost.kill();
    fs::remove_dir_all(&lost.dir).unwrap();
    let other = newcomer(&mut cluster).await;
    execute_change(&cluster, add(cluster.worker(0).http(), other)).await;
    execute_change(&cluster, remove(cluster.any(), format!("127.0.0.1:{}", initial_ports[2]))).await;
    until_members(&cluster, &[initial_ports[0], initial_ports[1], other]).await;
    cluster.until_healthy().await;
    load.until_more(50).await;

    // The membership is on disk: outdated command lines have no effect.
    let gone = cluster.nodes.iter().position(|node| node.port == initial_ports[2]).unwrap();
    cluster.nodes.remove(gone);
    cluster.kill_all();
    cluster.restart_all().await;
    until_members(&cluster, &[initial_ports[0], initial_ports[1], other]).await;
    until_pings(&cluster, "after-all").await;
    load.until_more(20).await;
    load.verify(&cluster).await;
}

#[tokio::test]
async fn leader_is_removed_and_impossible_changes_are_rejected() {
    let mut cluster = Cluster::start("seats-leader", Spec::default()).await;
    let initial_ports: Vec<_> = cluster.coordinators().map(|node| node.port).collect();
    let load = Load::start("leader", 4, &cluster.workers().map(|node| node.port).collect::<Vec<_>>());
    load.until_more(30).await;
    let before = until_settled(&cluster).await;

    for node in cluster.each() {
        for addr in ["", "?addr=", "?addr=x", "?addr=127.0.0.1:0"] {
            node.call("POST", format!("/cluster/coordinators{addr}")).await.problem(400);
        }
        refused(&add(node, initial_ports[0]).await, "is already a member");
        refused(&add(node, cluster.worker(0).port).await, "is a worker");
        refused(&add(node, free_port()).await, "Connection refused");
        remove(node, 99).await.problem(404);
        remove(node, "127.0.0.1:9").await.problem(404);
        // A coordinator cannot join as a worker.
        node.call("POST", format!("/cluster/join?addr=127.0.0.1:{}", initial_ports[0])).await.problem(409);
    }
    // A coordinator that has bootstrapped a cluster of its own.
    let stranger = free_port();
    let args = ["coordinator".to_owned(), stranger.to_string(), "--dir".into(), "stranger".into()];
    let log = cluster.dir.path().join("stranger.log");
    // Started away from cluster.toml, which would name the coordinators that bootstrap.
    let apart = cluster.dir.path().join("apart");
    fs::create_dir(&apart).unwrap();
    let process = Process::quoring(&args, &apart, &log).unwrap();
    eventually("another cluster is founded", HEAL, async || group(Http::at(stranger)).await).await;
    refused(&add(cluster.any(), stranger).await, "belongs to cluster");
    drop(process);
    let after = until_settled(&cluster).await;
    assert_eq!(after["members"], before["members"]);

    // The leader is removed by a request to itself, and reports its removal; the others go on.
    let leader = after["leader"].as_u64().unwrap();
    let addr = after["members"][leader.to_string()].as_str().unwrap().to_owned();
    let port: u16 = addr.rsplit_once(':').unwrap().1.parse().unwrap();
    assert_eq!(execute_change(&cluster, remove(Http::at(port), leader)).await, leader);
    until_unready(&cluster, port, "was removed").await;
    let left: Vec<_> = initial_ports.iter().copied().filter(|initial_port| *initial_port != port).collect();
    load.until_more(30).await;
    refused(&add(Http::at(left[0]), port).await, "not empty");
    // The removed node still forwards requests, reports its removal after a restart too, and does not disturb
    // the others.
    Http::at(port).put("/kv/removed", "x").await.is(200);
    let gone = coordinator(&cluster, port);
    gone.kill();
    gone.start();
    until_unready(&cluster, port, "was removed").await;
    let term = until_settled(&cluster).await["term"].clone();
    load.until_more(30).await;
    assert_eq!(until_settled(&cluster).await["term"], term, "the removed one disturbs the others");
    gone.kill();
    until_members(&cluster, &left).await;

    // With one of two coordinators dead, there is no majority for any change.
    let (alive, dead) = (left[0], left[1]);
    let third = newcomer(&mut cluster).await;
    execute_change(&cluster, add(cluster.worker(0).http(), third)).await;
    coordinator(&cluster, dead).kill();
    let number = number_of(&cluster, alive).await;
    eventually("who is needed stays", HEAL, async || {
        // The answer is 503 until another coordinator leads.
        let response = remove(Http::at(third), number).await;
        if response.status == 503 {
            return Err(response.text());
        }
        refused(&response, "lose the majority");
        Ok(())
    })
    .await;
    execute_change(&cluster, remove(Http::at(third), format!("127.0.0.1:{dead}"))).await;
    // Two members become one, which needs the vote of the removed one.
    execute_change(&cluster, remove(Http::at(third), number)).await;
    until_unready(&cluster, alive, "was removed").await;
    let last = until_settled(&cluster).await["leader"].as_u64().unwrap();
    refused(&remove(Http::at(third), last).await, "is the only one");
    load.until_more(30).await;
    load.verify(&cluster).await;
}

#[tokio::test]
async fn the_leader_dies_in_the_middle_of_a_change() {
    let mut cluster = Cluster::start("seats-crash", Spec { workers: 1, ..Spec::default() }).await;
    let load = Load::start("crash", 2, &[cluster.worker(0).port]);
    load.until_more(20).await;
    // The leader is killed as soon as the change is requested; as soon as the map has it; and after its end.
    for round in 0..3 {
        let before = until_settled(&cluster).await;
        let leader = before["leader"].as_u64().unwrap();
        let addr = before["members"][leader.to_string()].as_str().unwrap().to_owned();
        let leader: u16 = addr.rsplit_once(':').unwrap().1.parse().unwrap();
        let added = newcomer(&mut cluster).await;
        let request = add(cluster.worker(0).http(), added);
        let request = tokio::spawn(async move { request.attempt().await });
        if round > 0 {
            eventually("the order is seen", HEAL, async || {
                let group = group(Http::at(leader)).await?;
                let seen = group["members"].as_object().unwrap().len() > 3;
                if seen && (round == 1 || group["settled"] == true) { Ok(()) } else { Err(group.to_string()) }
            })
            .await;
        }
        coordinator(&cluster, leader).kill();
        let result = request.await.unwrap();
        // In each case the others complete the change, or it can be requested again.
        eventually("the newcomer is a member", HEAL, async || {
            let group = group(cluster.worker(0).http()).await?;
            if group["members"]
                .as_object()
                .unwrap()
                .values()
                .any(|addr| *addr == format!("127.0.0.1:{added}"))
            {
                return if group["settled"] == true { Ok(()) } else { Err(group.to_string()) };
            }
            let again = add(cluster.worker(0).http(), added).await;
            Err(format!("{result:?}, then {again:?}"))
        })
        .await;
        let old = format!("127.0.0.1:{leader}");
        // The same for the removal of the dead member.
        eventually("the dead one is taken out", HEAL, async || {
            let response = remove(cluster.worker(0).http(), &old).await;
            if matches!(response.status, 200 | 202 | 404) { Ok(()) } else { Err(response.text()) }
        })
        .await;
        let second = until_settled(&cluster).await;
        assert_eq!(second["members"].as_object().unwrap().len(), 3, "{second}");
        let gone = cluster.nodes.iter().position(|node| node.port == leader).unwrap();
        cluster.nodes.remove(gone);
        until_pings(&cluster, &format!("crash-{round}")).await;
    }
    load.until_more(20).await;
    load.verify(&cluster).await;
}
