//! A write has one birth, by the cluster's time.

use super::{script::*, *};

#[tokio::test]
async fn retries_keep_their_birth_until_the_shard_has_forgotten() {
    let mut forgotten = problem(504);
    forgotten["type"] = "urn:quoring:problem:forgotten".into();
    let (server, log) = scripted(&[refusal(504, None), (504, None, forgotten.to_string()), ok("OK")]).await;
    let error = patient(&[&server]).put(Key::Flat("k"), Bytes::new()).await.unwrap_err();
    assert!(error.may_have_been_applied(), "{error}");
    let birth = |request: &Received| text(request.headers.get("quoring-birth")).unwrap().parse().unwrap();
    let births: Vec<u64> = log.lock().unwrap().iter().map(birth).collect();
    assert_eq!(births, [births[0]; 2]);
    assert!((CLUSTER_TIME_MS..CLUSTER_TIME_MS + 86_400_000).contains(&births[0]), "{births:?}");
}

#[tokio::test]
async fn a_callers_key_keeps_its_birth_while_the_write_is_in_doubt() {
    let mut forgotten = problem(504);
    forgotten["type"] = "urn:quoring:problem:forgotten".into();
    let (server, log) = scripted(&[(504, None, forgotten.to_string()), ok("OK")]).await;
    let (client, mut request) =
        (patient(&[&server]), Request::new(http::Method::PUT, "/kv/k".parse().unwrap()));
    request.headers.insert(IDEMPOTENCY_KEY, HeaderValue::from_static("own"));
    for is_decided in [false, true, true] {
        assert_eq!(client.send(request.clone()).await.is_ok(), is_decided);
        skip(Duration::from_millis(100)).await;
    }
    let births: Vec<_> = log.lock().unwrap().iter().map(|it| it.headers["quoring-birth"].clone()).collect();
    assert!(births[0] == births[1] && births[1] < births[2], "{births:?}");
}

#[tokio::test]
async fn a_batch_keeps_its_birth_while_a_result_is_in_doubt() {
    // A proxy may write JSON in another way, and a value may look like a problem.
    let in_doubt = r#"[{"status": 200}, {"status": 504, "outcome": "unknown"}]"#;
    let decided = r#"[{"status":200,"value":{"outcome":"unknown"}},{"status":412,"outcome":"none"}]"#;
    let (server, log) = scripted(&[ok(in_doubt), ok("[{"), ok(decided)]).await;
    let client = patient(&[&server]);
    let mut request = Request::new(http::Method::POST, "/batch".parse().unwrap());
    request.headers.insert(IDEMPOTENCY_KEY, HeaderValue::from_static("own"));
    for _ in 0..4 {
        client.send(request.clone()).await.unwrap();
        skip(Duration::from_millis(100)).await;
    }
    let births: Vec<_> = log.lock().unwrap().iter().map(|it| it.headers["quoring-birth"].clone()).collect();
    assert!(births[..3].iter().all(|birth| *birth == births[0]) && births[2] < births[3], "{births:?}");
}
