//! A running cluster that is switched to TLS, and back; the rotation of its CA; nodes that differ in TLS.

use std::fs;

use crate::harness::{Cluster, HEAL, Load, Role, Spec, eventually, quoring, set_authority, spawn_quoring};

/// Switches node by node under a load. Each is killed, or else stopped, and then no request may fail.
async fn switch_to_tls_and_back(name: &str, kills: bool) {
    let mut cluster = Cluster::start(name, Spec::both_roles()).await;
    let dir = cluster.dir.path().join("tls");
    for args in [&["cert", "ca"][..], &["cert", "node", "127.0.0.1"]] {
        quoring(cluster.dir.path(), args).await.exits(0);
    }
    let load = Load::start(name, 4, &cluster.ports());
    load.until_more(50).await;
    for mode in [Some("permissive"), Some("required"), Some("permissive"), None] {
        for index in 0..cluster.nodes.len() {
            let node = &mut cluster.nodes[index];
            if kills {
                node.kill();
                load.avoid(node.port).await;
            } else {
                load.avoid(node.port).await;
                assert!(node.stop(HEAL).await.success(), "{}", node.log_tail());
            }
            node.set_tls(&dir, mode);
            set_authority(node.port, (mode == Some("required")).then(|| dir.join("ca.pem")).as_deref());
            node.start();
            cluster.until_healthy().await;
            load.avoid(0).await;
            load.until_more(30).await;
            let refusals = load.refusals();
            assert!(kills || refusals.is_empty(), "{mode:?}, {}: {refusals:?}", cluster.nodes[index].port);
        }
    }
    load.verify(&cluster).await;
}

#[tokio::test]
async fn a_running_cluster_is_switched_to_tls_and_back() {
    switch_to_tls_and_back("to-tls", false).await;
}

#[tokio::test]
async fn kills_during_a_switch_lose_nothing() {
    switch_to_tls_and_back("to-tls-kills", true).await;
}

/// The nodes get their files in different orders, and the load never learns of the new CA.
#[tokio::test]
async fn a_rotation_of_the_ca_fails_no_request() {
    let mut cluster = Cluster::unstarted("ca-rotation", Spec::both_roles()).await;
    let dir = cluster.dir.path().to_owned();
    let server = format!("--server=https://127.0.0.1:{} --ca=tls/ca.pem", cluster.nodes[0].port);
    let words =
        |line: &str| line.replace("SERVER", &server).split(' ').map(str::to_owned).collect::<Vec<_>>();
    let run = async |line: &str| quoring(&dir, &words(line)).await;
    let copy = |files: &str, to: &str| {
        fs::create_dir_all(dir.join(to)).unwrap();
        for file in files.split(' ') {
            fs::copy(dir.join("tls").join(file), dir.join(to).join(file)).unwrap();
        }
    };
    for line in ["cert ca", "cert node 127.0.0.1", "cert client alice"] {
        run(line).await.exits(0);
    }
    copy("ca.pem alice.pem alice.key", "old");
    for (index, node) in cluster.nodes.iter_mut().enumerate() {
        copy("ca.pem node.pem node.key", &index.to_string());
        node.set_tls(&dir.join(index.to_string()), Some("required"));
        node.add_args(&["--tls-client-auth=optional"]);
        set_authority(node.port, Some(&dir.join("old/ca.pem")));
    }
    cluster.restart_all().await;
    let install = |files: &str, index: usize| {
        copy(files, &index.to_string());
        cluster.nodes[index].hang_up();
    };
    let is_refused = async |why: &str| run("cert retire SERVER").await.fails(1, &[why]);
    let until_shown = async |part: &str| {
        eventually(part, HEAL, async || {
            let output = run("cert status SERVER").await;
            let shown = output.stdout + &output.stderr;
            if shown.contains(part) { Ok(()) } else { Err(shown) }
        })
        .await;
    };
    let [old_client, new_client] =
        ["old", "tls"].map(|at| format!("SERVER --cert={at}/alice.pem --key={at}/alice.key"));
    let mut watcher = spawn_quoring(&dir, &words(&format!("watch a {old_client}")));
    let load = Load::start("rotation", 8, &cluster.ports());

    run("cert ca --renew").await.exits(0);
    is_refused("tls/node.pem").await;
    for line in ["cert node 127.0.0.1 --renew", "cert client alice --renew", &format!("put a 1 {new_client}")]
    {
        run(line).await.exits(0);
    }
    is_refused("does not trust the current CA").await;
    install("ca.pem", 0);
    until_shown("no certificate of the current CA").await;
    is_refused("no certificate of the current CA").await;

    let restarted = &cluster.nodes[1];
    install("node.pem node.key", 1);
    load.avoid(restarted.port).await;
    assert!(restarted.stop(HEAL).await.success());
    restarted.start();
    cluster.until_healthy().await;
    load.avoid(0).await;
    load.until_more(50).await;

    (0..3).for_each(|index| install("ca.pem node.pem node.key", index));
    run("cert status --wait=20s SERVER").await.exits(0);
    until_shown("CN=alice").await;
    is_refused("CN=alice").await;
    watcher.kill().await.unwrap();
    run("cert retire --wait=20s SERVER").await.exits(0);
    run("cert status SERVER").await.exits(1);
    for index in 0..3 {
        load.until_more(50).await;
        install("ca.pem", index);
    }
    load.until_more(200).await;
    run("cert status --wait=20s SERVER").await.exits(0);
    run(&format!("get a {new_client}")).await.exits(0);
    run(&format!("get a {old_client}")).await.fails(1, &["does not trust"]);
    assert!(load.refusals().is_empty(), "{:?}", load.refusals());
    load.verify(&cluster).await;
}

#[tokio::test]
async fn a_join_that_fails_for_lack_of_tls_says_so() {
    let mut cluster = Cluster::unstarted("join-without-tls", Spec { nodes: 2, ..Spec::both_roles() }).await;
    let (dir, ports) = (cluster.dir.path().join("tls"), cluster.ports());
    for args in [&["cert", "ca"][..], &["cert", "node", "127.0.0.1"]] {
        quoring(cluster.dir.path(), args).await.exits(0);
    }
    // With --peers, the first node founds the cluster, and the second one waits for it.
    for (joins_as, secure) in [(None, 0), (None, 1), (Some(Role::Both), 0), (Some(Role::Worker), 0)] {
        for (index, node) in cluster.nodes.iter_mut().enumerate() {
            if let Some(role) = joins_as {
                node.change_role(role, &format!("127.0.0.1:{}", ports[1 - index]));
            }
            node.set_tls(&dir, (index == secure).then_some("required"));
            set_authority(node.port, (index == secure).then(|| dir.join("ca.pem")).as_deref());
            node.start();
        }
        for (index, node) in cluster.nodes.iter().enumerate() {
            let why = if index == secure { "that node has no TLS" } else { "that node requires TLS" };
            eventually(why, HEAL, async || match node.http().get("/readyz").attempt().await {
                Ok(answer) if answer.text().contains(why) && node.log_tail().contains(why) => Ok(()),
                other => Err(format!("{joins_as:?}, node {index}: {other:?}")),
            })
            .await;
        }
        cluster.kill_all();
        cluster.nodes.iter().for_each(|node| fs::remove_dir_all(&node.dir).unwrap());
    }
}

/// The open connection between the nodes keeps working, so only a new handshake shows the fault.
#[tokio::test]
async fn a_certificate_that_a_peer_does_not_trust_fails_safe_to_stop() {
    let mut cluster = Cluster::unstarted("untrusted", Spec { nodes: 2, ..Spec::both_roles() }).await;
    let dir = cluster.dir.path().to_owned();
    let renew = async || {
        for args in [&["cert", "ca", "--renew"][..], &["cert", "node", "127.0.0.1", "--renew"]] {
            quoring(&dir, args).await.exits(0);
        }
    };
    let copy = |file: &str| _ = fs::copy(dir.join("tls").join(file), dir.join(file)).unwrap();
    renew().await;
    ["ca.pem", "node.pem", "node.key"].into_iter().for_each(copy);
    for (node, files) in cluster.nodes.iter_mut().zip(["tls", "."]) {
        node.set_tls(&dir.join(files), Some("required"));
        set_authority(node.port, Some(&dir.join("tls/ca.pem")));
    }
    cluster.restart_all().await;
    let until_said = async |parts: [&str; 2]| {
        cluster.nodes.iter().for_each(|node| node.hang_up());
        for (node, part) in cluster.each().zip(parts) {
            eventually(part, HEAL, async || {
                let answer = node.get("/readyz?check=safe-to-stop").await;
                if answer.text().contains(part) { Ok(()) } else { Err(format!("{answer:?}")) }
            })
            .await;
        }
    };
    // Without the old key, nothing is cross-signed.
    fs::remove_file(dir.join("tls/ca.key")).unwrap();
    renew().await;
    until_said(["node.pem: its CA is not in the CA file", "ca.pem: lacks the CA"]).await;
    copy("ca.pem");
    until_said(["OK"; 2]).await;
}
