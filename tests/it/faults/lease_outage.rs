//! Service discovery on real processes, through an outage of three TTLs.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, interval};

use crate::harness::{Cluster, HEAL, Spec, Stream, decided, eventually, granted, new_lease, until_gone};

const TTL: Duration = Duration::from_secs(5);

#[tokio::test]
async fn an_outage_deregisters_only_the_service_that_has_died() {
    let mut cluster = Cluster::start("lease-outage", Spec { shards: 2, ..Spec::both_roles() }).await;
    cluster.until_at_rest().await;
    let (node, mut leases) = (cluster.nodes[0].http(), Vec::new());
    for number in 0..4 {
        leases.push(granted(new_lease(node)).await);
        decided(node.put(format!("/kv/web/{number}?lease={}", leases[number]), "10.0.0.1:80")).await.is(200);
    }
    let position = Stream::from_now(node, "/watch/kv").await.position;
    let renew = |lease: &str| node.call("PATCH", format!("/leases/{lease}?ttl={}s", TTL.as_secs()));
    let keep = async |lease: &String| {
        let mut beats = interval(Duration::from_millis(200));
        while !renew(lease).attempt().await.is_ok_and(|answer| answer.status == 404) {
            beats.tick().await;
        }
        panic!("the lease of a live service has ended");
    };
    let outage = async {
        decided(renew(&leases[0])).await.is(200);
        cluster.nodes[1..].iter_mut().for_each(|node| node.kill());
        let end = Instant::now() + 3 * TTL;
        eventually("three TTLs pass", HEAL, async || {
            (Instant::now() >= end).then_some(()).ok_or("not yet".into())
        })
        .await;
        // A browser gives up for good after any other status.
        let watch = node.get("/watch/kv").header("accept", "text/event-stream");
        let (new, resumed) =
            tokio::join!(watch.clone().into_future(), watch.header("last-event-id", &position).into_future());
        new.problem(503);
        let events = resumed.is(200).text();
        assert!(
            events.starts_with("event: problem\nretry: ") && events.contains(r#""status":503"#),
            "{events}"
        );
        cluster.restart_all().await;
        until_gone(node.get("/kv/web/0")).await;
        for (number, lease) in leases.iter().enumerate().skip(1) {
            decided(renew(lease)).await.is(200);
            decided(node.get(format!("/kv/web/{number}"))).await.says("10.0.0.1:80");
        }
    };
    tokio::select! {
        () = Box::pin(outage) => {}
        _ = join_all(leases[1..].iter().map(|lease| Box::pin(keep(lease)))) => {}
    }
}
