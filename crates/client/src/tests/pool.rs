//! The bound on connections, and the deadlines of calls that wait for their turn or for a name.

use std::{collections::BTreeSet, net::SocketAddr, num::NonZeroUsize};

use axum::extract::ConnectInfo;
use tokio::{task::JoinSet, time::timeout};

use super::{
    leases::{MINUTE, granted, until_requests},
    script::*,
    *,
};

#[tokio::test]
async fn a_burst_shares_a_bounded_number_of_connections() {
    let port = |ConnectInfo(peer): ConnectInfo<SocketAddr>| async move {
        ([("etag", format!("\"{}\"", peer.port()))], "OK")
    };
    let client =
        builder(&[&serve(Router::new().fallback(port)).await]).attempt_timeout(MINUTE).build().unwrap();
    let put = |client: Client| async move { client.put(KEY, Bytes::new()).await.unwrap() };
    let puts: JoinSet<_> = std::iter::repeat_n(client, 400).map(put).collect();
    let ports = BTreeSet::from_iter(puts.join_all().await);
    assert!(ports.len() <= 64, "{}", ports.len());
}

#[tokio::test]
async fn a_full_pool_holds_up_no_renewal_probe_or_wait() {
    let (router, log) = script(&[granted(), ok("OK")]);
    let server = listen(router).await;
    let client = builder(&[&server]).max_connections(NonZeroUsize::MIN).build().unwrap();
    let (_lease, pool) = (client.keep_lease(10 * MINUTE).await.unwrap(), client.pool());
    let (_ticket, mut permits) = (pool.calls.enter(&mut gate::Caller::new(None), MINUTE).await, Vec::new());
    while let Some(permit) = pool.renewal_permit().await {
        permits.push(permit);
    }
    skip(4 * MINUTE).await;
    until_requests(&log, 2).await;
    client.renew_lease("ab", MINUTE).await.unwrap();
    client.wait_for(KEY, None, MINUTE).await.unwrap();
    let before = count(&log);
    tokio::select! {
        () = client.until_silent(&server, Duration::ZERO) => {}
        () = until_requests(&log, before + 1) => {}
    }
    assert!(lines(&log)[before..].contains(&"GET /healthz".to_owned()));
    tokio::time::pause();
    let error = client.put(KEY, Bytes::new()).await.unwrap_err();
    assert!(error.is_transient() && !error.may_have_been_applied(), "{error}");
}

#[tokio::test(start_paused = true)]
async fn the_deadline_covers_the_wait_for_a_session() {
    let client = patient(&[&unreachable_server().await]).session().clone();
    let _ticket = client.session.as_ref().unwrap().gate.enter(&mut gate::Caller::new(None), MINUTE).await;
    let error = timeout(MINUTE, client.put(KEY, Bytes::new())).await.unwrap().unwrap_err();
    assert!(error.to_string().starts_with("the call was not sent"), "{error}");
}

#[tokio::test]
async fn callers_share_a_lookup_only_while_it_hangs() {
    let (resolver, (release, hang)) = (resolver::Resolver::default(), std::sync::mpsc::channel::<()>());
    let (name, found) = (|| "node".parse().unwrap(), |_: &str| Ok(Vec::new().into_iter()));
    resolver.join(name(), move |_| Err(std::io::Error::other(hang.recv().unwrap_err()))).unwrap();
    let mut shared = resolver.join(name(), found).unwrap();
    drop(release);
    assert!(matches!(*shared.wait_for(Option::is_some).await.unwrap(), Some(Err(_))));
    let mut later = resolver.join(name(), found).unwrap();
    assert!(matches!(*later.wait_for(Option::is_some).await.unwrap(), Some(Ok(_))));
}

#[tokio::test]
async fn a_name_is_looked_up_and_sent_as_the_host() {
    let (router, log) = script(&[ok("OK")]);
    let host = listen(router).await.host_port().replace("127.0.0.1", "localhost");
    Client::to(&host).unwrap().healthy().await.unwrap();
    assert_eq!(log.lock().unwrap()[0].headers["host"], host);
}
