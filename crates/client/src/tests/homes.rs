//! A client and its objects after a fork, and on another runtime than their first.

use tokio::{
    runtime::{self, Runtime},
    task::spawn_blocking,
    time::timeout,
};

use super::{
    leases::{MINUTE, granted, holder},
    script::*,
    watches::{shows, stream, streaming},
    *,
};
use crate::{home::FORKS, slots::Slots};

/// A runtime that stands still, or none if it has ended.
struct Stopped(Option<Runtime>);

impl Drop for Stopped {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

/// Does some work on a runtime of its own, which then ends or stands still.
async fn elsewhere<T: Send + 'static>(
    ends: bool,
    work: impl Future<Output = T> + Send + 'static,
) -> (T, Stopped) {
    let run = move || {
        let runtime = runtime::Builder::new_current_thread().enable_all().build().unwrap();
        (runtime.block_on(work), Stopped((!ends).then_some(runtime)))
    };
    spawn_blocking(run).await.unwrap()
}

#[tokio::test]
async fn calls_and_watches_go_on_at_another_runtime() {
    for ends in [true, false] {
        let client = client(&[&scripted(&[ok("OK")]).await.0]);
        let (server, _) = streaming(&[stream("synced@1 …"), stream("put:a@2 …")]).await;
        let mut watch = patient(&[&server]).watch("t", &WatchOptions::all().progress(MINUTE));
        let begin = async move {
            client.get(KEY).await.unwrap();
            shows(&mut watch, "synced@1").await;
            timeout(Duration::ZERO, watch.next()).await.unwrap_err();
            (client, watch)
        };
        let ((client, mut watch), _first) = elsewhere(ends, begin).await;
        client.get(KEY).await.unwrap();
        assert!(!watch.is_synced());
        shows(&mut watch, "put:a@2").await;
    }
}

#[tokio::test]
async fn a_mirror_tells_of_a_stopped_runtime_and_moves() {
    for ends in [true, false] {
        let client = patient(&[&streaming(&[stream("synced@1 …")]).await.0]);
        let (mut mirror, _first) = elsewhere(ends, async move { client.mirror("") }).await;
        assert_eq!(mirror.failure().is_some(), ends);
        tokio::time::pause();
        timeout(MINUTE, mirror.ready()).await.unwrap().unwrap_err();
        tokio::time::resume();
        let moved = tokio::spawn(async move {
            mirror.changed().await;
            (mirror.ready().await, mirror.failure())
        });
        assert_eq!(timeout(MINUTE, moved).await.unwrap().unwrap(), (Ok(()), None));
    }
}

#[tokio::test]
async fn a_registration_without_its_runtime_runs_out_and_can_be_closed() {
    for ends in [true, false] {
        let (server, log) = scripted(&[granted(), ok("OK")]).await;
        let register = async move { patient(&[&server]).register(KEY, "OK".into(), MINUTE).await.unwrap() };
        let (registration, _first) = elsewhere(ends, register).await;
        skip(2 * MINUTE).await;
        assert!(!registration.is_registered());
        timeout(MINUTE, registration.close()).await.unwrap().unwrap();
        assert!(lines(&log).contains(&"DELETE /leases/ab".to_owned()));
    }
}

#[tokio::test]
async fn a_child_uses_nothing_that_is_its_parents() {
    let (server, log) = scripted(&[granted(), holder(7), granted(), ok("OK")]).await;
    let client = patient(&[&server]);
    let guard = client.lock("l", "", MINUTE).await.unwrap();
    let registration = client.register(KEY, "OK".into(), MINUTE).await.unwrap();
    let (pool, slots) = (client.pool(), Slots::default());
    let mut offer = http::HeaderMap::new();
    offer.insert("quoring-slot", 1.into());
    slots.ended(None, Ok(&offer));
    slots.ended(slots.take(&mut offer), Ok(&offer));
    assert!(registration.is_registered());

    FORKS.set(1);
    assert_eq!(slots.take(&mut offer).unwrap().1, 1);
    assert!(!Arc::ptr_eq(&pool, &client.pool()));
    assert!(guard.lease().is_lost() && !registration.is_registered());
    assert!(guard.transact(&Transaction::new()).await.unwrap_err().is_gone());
    assert!(guard.release().await.unwrap_err().is_gone());
    assert!(registration.close().await.unwrap_err().is_gone());
    client.healthy().await.unwrap();
    assert!(!lines(&log).iter().any(|line| line.starts_with("DELETE")), "{:?}", lines(&log));
}
