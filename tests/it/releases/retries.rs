//! During a rolling upgrade, a request reaches one release, and its retry reaches the other.

use crate::harness::{Cluster, Spec, decided, earlier_binary, granted, new_lease, token_of};

#[tokio::test]
#[ignore = "needs an old binary: .ci/test release"]
async fn neither_release_replays_the_grant_of_a_lock_that_the_other_has_given() {
    let Some(earlier) = earlier_binary("c44eb2b") else { return };
    let spec = Spec { settings: "version = 13", ..Spec::both_roles() };
    let mut cluster = Cluster::unstarted("mixed-retries", spec).await;
    cluster.nodes[0].program = earlier.as_str().into();
    cluster.restart_all().await;
    let old = cluster.nodes[0].http();
    let new = cluster.nodes[1].http();
    let ann = granted(new_lease(new)).await;
    let bob = granted(new_lease(new)).await;

    for (direction, first, second) in [("to-old", new, old), ("to-new", old, new)] {
        for prefer in ["handling=strict", "random-key"] {
            for (mode, wait, refusal) in [("tries", "", 423), ("waits", "&wait=0s", 409)] {
                let lock = format!("/locks/{direction}/{prefer}/{mode}");
                let [request, retry] = [first, second].map(|node| {
                    let put = node.put(format!("{lock}?lease={ann}{wait}"), "");
                    put.header("idempotency-key", "k").header("prefer", prefer)
                });
                let token = token_of(decided(request).await);
                let release = first.delete(format!("{lock}?lease={ann}")).header("idempotency-key", "k");
                decided(release).await.is(200);
                assert!(token_of(decided(first.put(format!("{lock}?lease={bob}"), "")).await) > token);
                assert_eq!(retry.await.status, refusal, "{lock}");
            }
        }
    }
}
