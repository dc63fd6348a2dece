//! A watch at a node that is cut off from all others, while its clients still reach it.

use crate::harness::{Cluster, Spec, Stream, by_row, decided, in_network};

const KEYS: &str = "/watch/kv";

/// A watch at such a member of etcd looks like one of idle keys (etcd-io/etcd#7247). The node here has led
/// the shard, so it has a log to answer from.
#[tokio::test]
async fn a_node_that_is_cut_off_does_not_look_idle() {
    in_network("cuts::watches::a_node_that_is_cut_off_does_not_look_idle", async |network| {
        let spec = Spec { coordinators: 1, shards: 1, ..Spec::default() };
        let cluster = Cluster::start_in(&network, "cut-watch", spec).await;
        let version = decided(cluster.any().put("/kv/a", "old")).await.is(200).version();
        let (leader, followers) = cluster.leader_and_followers("a").await;
        let (alone, other) = (leader.http(), followers[0].http());
        cluster.shorten_timeout("2s").await;
        let mut stream = Stream::from_now(alone, KEYS).await;

        for node in cluster.nodes.iter().filter(|node| node.port != leader.port) {
            network.partition(leader, node);
        }
        decided(other.put("/kv/a", "new").header("idempotency-key", "new")).await.is(200);
        let wait = alone.get("/kv/a?wait=1s").header("if-none-match", format!("\"{version}\""));
        let poll = alone.get(format!("{KEYS}?after={}&wait=10s", stream.position));
        let (waited, polled) = tokio::join!(wait.into_future(), poll.into_future());
        waited.problem(503);
        polled.problem(503);
        stream.ends_with(503).await;
        assert_eq!(by_row(&Stream::since(other, KEYS, &stream.position).await), ["put a value new"]);

        network.heal();
        assert_eq!(by_row(&Stream::since(alone, KEYS, &stream.position).await), ["put a value new"]);
    })
    .await;
}
