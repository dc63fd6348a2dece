//! Directories that are wiped, rolled back, copied, foreign or damaged.

use std::fs;

use super::site::Site;
use crate::{
    faults::corruption::{MEMTABLES, flip_bits, value},
    harness::{HEAL, Process, Role, Spec, decided, eventually},
    members::restored_copy::copy_dir,
};

#[tokio::test]
#[ignore = "goes through many failures: .ci/test release"]
async fn wrong_directories_are_replaced() {
    let mut site = Site::start("remedy-directories", Spec::default()).await;
    site.wipe(2);
    site.follow(&site.see("a wiped coordinator", 2).await).await;
    site.node(1).kill();
    fs::remove_dir_all(&site.node(1).dir).unwrap();
    site.node(1).start();
    let commands = site.see_outsider("an own wiped coordinator", 1).await;
    site.follow(&commands).await;

    site.asked = 0;
    let (dir, old) = (site.node(3).dir.clone(), site.cluster.dir.path().join("old"));
    site.node(3).kill();
    copy_dir(&dir, &old);
    site.restart(3).await;
    for key in 0..30 {
        site.until_passes(&format!("put {key} x")).await;
    }
    site.node(3).kill();
    fs::remove_dir_all(&dir).unwrap();
    copy_dir(&old, &dir);
    site.node(3).start();
    let advice_and_removal = site.see("a rolled back directory", 3).await;
    site.paste(&advice_and_removal[0]).await.exits(1).names("remove the directory");
    site.asked = 3;
    let wait = site.see("an own rolled back directory", 3).await;
    site.wipe(3);
    site.paste_all(&wait).await;
    site.asked = 0;
    let commands = site.see("a wiped directory", 3).await;
    assert!(site.run("status").await.stdout.contains("unreachable"), "its successor has answered for it");
    site.follow(&commands).await;

    site.add(Role::Worker);
    site.node(4).pause();
    copy_dir(&site.node(4).dir, &site.node(6).dir);
    site.node(4).resume();
    site.node(6).start();
    site.asked = 6;
    let wait = site.see("a copied directory", 6).await;
    site.wipe(6);
    site.follow(&wait).await;

    site.add(Role::Both);
    let node = site.node(7);
    let (port, tls) =
        (node.port.to_string(), ["--tls-cert=tls/node.pem", "--tls-key=tls/node.key", "--tls-ca=tls/ca.pem"]);
    let args = [["serve", &port, node.dir.to_str().unwrap()], tls].concat();
    let alone = Process::quoring(&args, site.cluster.dir.path(), &node.log).unwrap();
    site.asked = 7;
    site.until_passes("health").await;
    alone.kill();
    site.node(7).start();
    let wait = site.see("a foreign directory", 7).await;
    site.wipe(7);
    site.follow(&wait).await;
}

#[tokio::test]
#[ignore = "goes through many failures: .ci/test release"]
async fn damaged_stores_are_repaired() {
    let spec = Spec { shards: 1, replication: 1, args: MEMTABLES, ..Spec::one() };
    let mut site = Site::start("remedy-damage", spec).await;
    let fence = site.node(1).dir.join("DIVERGED");
    site.node(1).kill();
    fs::write(&fence, "").unwrap();
    site.node(1).start();
    let wait = site.see("StoreDamaged", 1).await;
    site.see("a fenced only copy", 1).await;
    site.node(1).kill();
    fs::remove_file(fence).unwrap();
    site.node(1).start();
    site.follow(&wait).await;

    for _ in 0..2 {
        site.join(Role::Worker).await;
    }
    site.follow(&site.see("too few replicas", 0).await).await;
    let (victim, token) = (site.node(1), site.token());
    for row in 0..100 {
        decided(victim.http().put(format!("/kv/{row}"), value(row)).bearer(&token)).await.is(200);
    }
    assert!(victim.stop(HEAL).await.success());
    flip_bits(victim);
    // Without the other replicas, the repair cannot end before the operator has looked.
    site.node(2).kill();
    site.node(3).kill();
    victim.start();
    let wait = eventually("the damage is found", HEAL, async || {
        for row in (0..100).step_by(3) {
            let read = victim.http().get(format!("/kv/{row}?consistency=stale")).bearer(&token);
            if !read.attempt().await.is_ok_and(|response| response.status == 200) {
                break;
            }
        }
        site.check("a damaged store", 1, None).await
    })
    .await;
    site.node(2).start();
    site.node(3).start();
    site.paste_all(&wait).await;
    site.paste_all(&site.see("a past damage", 1).await).await;
    site.skip_an_hour();
    site.agree_on_the_time().await;
    site.until_all_gone().await;
}
