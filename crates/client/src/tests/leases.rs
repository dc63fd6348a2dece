//! Leases and locks: their requests, the renewals, and when a holder is told of a loss.

use serde_json::json;
use tokio::time::{Instant, interval, timeout};

use super::{script::*, *};

const SECOND: Duration = Duration::from_secs(1);
pub(super) const MINUTE: Duration = Duration::from_secs(60);

pub(super) fn granted() -> Answer {
    (201, None, json!({ "id": "ab" }).to_string())
}

fn queued() -> Answer {
    (202, None, json!({ "ahead": 1 }).to_string())
}

pub(super) fn holder(token: u64) -> Answer {
    ok(json!({ "token": token, "value": "me", "waiting": 0 }))
}

pub(super) async fn until_requests(log: &Log, requests: usize) {
    let (mut ticks, deadline) = (interval(Duration::from_millis(5)), Instant::now() + MINUTE);
    while count(log) < requests {
        assert!(ticks.tick().await < deadline, "{:?}", lines(log));
    }
}

#[tokio::test]
async fn calls_about_leases_have_the_form_of_the_contract() {
    let lease = json!({ "id": "ab", "expires_in_ms": 900 });
    let page = ok(json!({ "leases": [lease], "next": null }));
    let later = (202, None, String::new());
    let answers = [granted(), ok("OK"), ok(&lease), page, ok("OK"), later, refusal(410, None)];
    let (server, log) = scripted(&answers).await;
    let client = patient(&[&server]);
    assert_eq!(client.grant_lease(SECOND).await.unwrap(), "ab");
    client.renew_lease("ab", MINUTE).await.unwrap();
    assert_eq!(client.show_lease("ab").await.unwrap().expires_in_ms, 900);
    assert_eq!(client.list_leases().next().await.unwrap().unwrap().id, "ab");
    assert_eq!([client.revoke_lease("ab").await, client.revoke_lease("ab").await], [Ok(true), Ok(false)]);
    let error = client.put_leased(KEY, "v".into(), "ab", &PutOptions::default()).await.unwrap_err();
    assert!(error.is_gone() && !error.is_locked() && !error.may_have_been_applied());
    let (revoke, put) = ("DELETE /leases/ab", "PUT /kv/k?lease=ab");
    let first = ["POST /leases?ttl=1s", "PATCH /leases/ab?ttl=1m", "GET /leases/ab", "GET /leases"];
    assert_eq!(lines(&log), [&first[..], &[revoke, revoke, put]].concat());
    assert_eq!(keys(&log), 4, "a grant has no key");
}

#[tokio::test]
async fn calls_about_locks_have_the_form_of_the_contract() {
    let page =
        ok(json!({ "locks": [{ "name": "a/b", "token": 8, "value": "", "waiting": 2 }], "next": null }));
    let (same, free) = ((304, None, String::new()), refusal(404, None));
    let answers = [refusal(423, None), queued(), same, holder(7), free, page, ok("OK")];
    let (server, log) = scripted(&answers).await;
    let client = patient(&[&server]);
    let error = client.acquire_lock("a/b", "ab", "me").await.unwrap_err();
    assert!(error.is_locked() && !error.is_gone());
    let answer = client.wait_for_lock("a/b", "ab", "me", Duration::ZERO).await;
    assert_eq!(answer, Ok(LockAnswer::Queued { ahead: 1 }));
    assert_eq!(client.observe_lock("a/b", Some(7), Duration::ZERO).await.unwrap().unwrap().token, 7);
    assert_eq!(client.observe_lock("a/b", Some(7), MINUTE).await, Ok(None));
    assert_eq!(client.list_locks("a/").next().await.unwrap().unwrap().lock.waiting, 2);
    client.release_lock("a/b", "ab").await.unwrap();
    client.break_lock("a/b", 8).await.unwrap();
    let lines = lines(&log);
    assert_eq!(lines[0], "PUT /locks/a%2Fb?lease=ab");
    assert!(lines[1].starts_with("PUT /locks/a%2Fb?lease=ab&wait=0"), "{lines:?}");
    let last = ["GET /locks?prefix=a%2F", "DELETE /locks/a%2Fb?lease=ab", "DELETE /locks/a%2Fb?token=8"];
    assert_eq!(lines[5..], last);
    assert_eq!(log.lock().unwrap()[1].body, "me");
}

#[tokio::test]
async fn a_kept_lease_passes_a_hanging_server_and_learns_of_its_end() {
    // The kernel accepts connections for this listener, and nothing answers them.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let hanging: Server = listener.local_addr().unwrap().to_string().parse().unwrap();
    let (server, log) = scripted(&[granted(), ok("OK"), refusal(404, None)]).await;
    let client = patient(&[&server, &hanging]);
    let lease = client.keep_lease(3 * SECOND).await.unwrap();
    client.set_current(1);
    assert!(!lease.is_lost());
    assert_eq!(lease.lost().await, Lost::Ended);
    assert_eq!(lines(&log)[1..3], ["PATCH /leases/ab?ttl=3s"; 2]);
    lease.revoke().await.unwrap();
}

#[tokio::test]
async fn a_lease_is_presumed_lost_a_ttl_after_its_renewal_was_sent() {
    let (server, log) = scripted(&[granted(), ok("OK"), refusal(503, Some("60"))]).await;
    let lease = patient(&[&server]).keep_lease(3 * SECOND).await.unwrap();
    until_requests(&log, 4).await;
    let arrival = log.lock().unwrap()[1].at;
    tokio::time::pause();
    tokio::time::advance((arrival + 3 * SECOND).saturating_duration_since(Instant::now())).await;
    assert!(lease.is_lost());
    let Lost::Overdue(Some(error)) = lease.lost().await else { panic!("the failure is not told") };
    assert_eq!(error.status(), Some(StatusCode::SERVICE_UNAVAILABLE));
}

#[tokio::test]
async fn a_guard_waits_fences_and_revokes_its_lease_when_dropped() {
    let answers = [granted(), queued(), refusal(504, None), ok(json!({ "token": 7 })), holder(8), ok("OK")];
    let (server, log) = scripted(&answers).await;
    let client = patient(&[&server]);
    let guard = tokio::spawn(async move { client.lock("l", "me", MINUTE).await }).await.unwrap().unwrap();
    let fenced =
        Transaction::new().if_held(&guard).if_lease("cd").then(BatchOp::put(KEY, "v".into()).lease("cd"));
    let expected = json!({
        "if": [{ "lock": "l", "lease": "ab", "token": 7 }, { "lease": "cd" }],
        "then": [{ "op": "put", "key": "k", "value": "v", "lease": "cd" }],
    });
    assert_eq!(serde_json::to_value(fenced).unwrap(), expected);
    assert_eq!(tokio::spawn(async move { guard.lost().await }).await.unwrap(), Lost::Released);
    until_requests(&log, 7).await;
    assert_eq!(lines(&log)[1..4], ["PUT /locks/l?lease=ab&wait=20s"; 3]);
    assert_eq!(lines(&log)[5..], ["DELETE /locks/l?lease=ab", "DELETE /leases/ab"]);
}

#[tokio::test]
async fn a_lock_whose_lease_may_have_cells_ends_with_that_lease() {
    let (server, log) = scripted(&[granted(), ok(json!({ "token": 7 })), ok("OK")]).await;
    let guard = patient(&[&server]).try_lock("l", "me", MINUTE).await.unwrap();
    assert_eq!(guard.lease().id(), "ab");
    guard.release().await.unwrap();
    assert_eq!(lines(&log)[2..], ["DELETE /leases/ab"]);
}

#[tokio::test]
async fn the_wait_for_a_lock_ends_with_its_lease() {
    let (server, _) = scripted(&[granted(), refusal(503, None)]).await;
    let client = patient(&[&server]);
    assert!(timeout(MINUTE, client.lock("l", "", SECOND)).await.unwrap().unwrap_err().is_gone());
}

#[tokio::test]
async fn a_campaign_goes_on_after_any_error_that_comes_with_a_loss() {
    let route = |method: http::Method, uri: http::Uri| async move {
        match method.as_str() {
            "POST" => granted().2,
            "PUT" => json!({ "token": 7 }).to_string(),
            "GET" if uri.query().is_some() => std::future::pending().await,
            "GET" => holder(if uri.path() == "/locks/held" { 7 } else { 8 }).2,
            _ => "OK".to_owned(),
        }
    };
    let client = patient(&[&serve(Router::new().fallback(route)).await]);
    let error = Error::path_too_long(client.server());
    for (name, expected) in [("held", Err(error.clone())), ("broken", Ok(()))] {
        let mut terms = [Err(error.clone()), Ok(())].into_iter().map(std::future::ready);
        assert_eq!(client.campaign(name, "", MINUTE, |_| terms.next().unwrap()).await, expected);
    }
}

#[tokio::test]
async fn a_leader_that_asks_for_its_own_lock_is_told_so() {
    let answers = [ok(json!({ "id": "ab", "token": 7, "value": "", "waiting": 0 }))];
    let (client, other) =
        (&patient(&[&scripted(&answers).await.0]), &patient(&[&scripted(&answers).await.0]));
    let inner = |_| async move {
        assert!(client.lock("c", "", MINUTE).await.is_ok() && other.lock("a", "", MINUTE).await.is_ok());
        client.lock("a", "", MINUTE).await
    };
    let error = client
        .campaign("a", "", MINUTE, |_| Box::pin(client.campaign("b", "", MINUTE, inner)))
        .await
        .unwrap_err();
    assert!(error.to_string().contains("would wait for itself"), "{error}");
}
