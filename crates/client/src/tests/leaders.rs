//! A client that goes straight to leaders.

use serde_json::json;
use tokio::time::Instant;

use super::{script::*, *};

/// Starts a server that leads the rows from one letter up to another, and answers requests for data with a
/// status.
async fn leader(from: char, to: char, status: u16) -> (Server, Seen) {
    let position = |letter: char| format!("{:02x}{:014}", u32::from(letter), 0);
    let led = json!({ "partitioner": "ordered", "arcs": [{ "start": position(from), "end": position(to) }] });
    let seen = Seen::default();
    let notes = Arc::clone(&seen);
    let data = move |uri: http::Uri| {
        notes.lock().unwrap().push(uri.to_string());
        let body = if status == 200 { "OK".to_owned() } else { problem(status).to_string() };
        std::future::ready((StatusCode::from_u16(status).unwrap(), [("etag", "\"17\"")], body))
    };
    let question = axum::routing::get(move || std::future::ready(led.to_string()));
    let router = Router::new().route("/ring/led", question).fallback(data);
    (script::serve(router).await, seen)
}

/// Reads a key until a server has received that read.
async fn read_until_seen(client: &Client, key: &str, notes: &Seen) {
    let deadline = Instant::now() + Duration::from_secs(30);
    while seen(notes).is_empty() {
        client.get(Key::Flat(key)).await.unwrap();
        assert!(Instant::now() < deadline, "the leader is never asked");
    }
}

#[tokio::test]
async fn a_request_for_a_row_goes_to_its_leader() {
    let ((first, at_first), (second, at_second)) = (leader('a', 'm', 200).await, leader('m', 'z', 200).await);
    let client = builder(&[&first, &second]).straight_to_leaders().build().unwrap();
    read_until_seen(&client, "n", &at_second).await;
    [&at_first, &at_second].iter().for_each(|notes| notes.lock().unwrap().clear());

    client.put(Key::Flat("m/é"), Bytes::new()).await.unwrap();
    client.get(Key::cell("a", "y", "a")).await.unwrap();
    client.delete_row("a", "p").await.unwrap();
    assert_eq!(seen(&at_second), ["/kv/m%2F%C3%A9", "/data/a/y/a", "/data/a/p"]);

    client.get(Key::cell("n", "l", "n")).await.unwrap();
    client.get(Key::Flat("z")).await.unwrap();
    client.get_stale(Key::Flat("n")).await.unwrap();
    assert_eq!(seen(&at_first), ["/data/n/l/n", "/kv/z", "/kv/n?consistency=stale"]);
}

#[tokio::test]
async fn another_server_answers_for_a_leader_that_fails() {
    let ((first, at_first), (second, at_second)) = (leader('a', 'm', 200).await, leader('m', 'z', 503).await);
    let client = builder(&[&first, &second]).straight_to_leaders().build().unwrap();
    read_until_seen(&client, "n", &at_second).await;
    for _ in 0..200 {
        client.get(Key::Flat("n")).await.unwrap();
    }
    assert!(seen(&at_first).len() > 200 && seen(&at_second).len() < 100, "{:?}", seen(&at_second));
}

#[tokio::test]
async fn an_old_answer_does_not_count() {
    let ((first, at_first), (second, at_second)) = (leader('a', 'm', 200).await, leader('m', 'z', 200).await);
    let client = builder(&[&first, &second]).straight_to_leaders().build().unwrap();
    read_until_seen(&client, "n", &at_second).await;
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(3600)).await;
    tokio::time::resume();
    client.get(Key::Flat("old")).await.unwrap();
    assert_eq!(seen(&at_first).last().unwrap(), "/kv/old");
}

#[tokio::test]
async fn a_client_asks_for_leaders_only_if_it_is_told_to() {
    let (server, log) = scripted(&[ok("value")]).await;
    let client = patient(&[&server, &server]);
    for _ in 0..3 {
        client.get(KEY).await.unwrap();
    }
    assert_eq!(lines(&log), ["GET /kv/k"; 3]);
}

#[tokio::test]
async fn a_server_that_refuses_the_question_still_serves() {
    let ((first, _), (older, log)) = (leader('a', 'b', 200).await, scripted(&[refusal(404, None)]).await);
    let client = builder(&[&first, &older]).straight_to_leaders().build().unwrap();
    let deadline = Instant::now() + Duration::from_secs(30);
    while count(&log) == 0 {
        client.get(KEY).await.unwrap();
        assert!(Instant::now() < deadline, "the server is never asked");
    }
    client.get(KEY).await.unwrap();
    assert!(lines(&log).iter().all(|line| line == "GET /ring/led"), "{:?}", lines(&log));
}

#[tokio::test]
async fn a_transaction_goes_to_the_leader_of_its_highest_position() {
    let ((first, _), (second, at_second)) = (leader('a', 'm', 200).await, leader('m', 'z', 200).await);
    let client = builder(&[&first, &second]).straight_to_leaders().build().unwrap();
    let put = |key| BatchOp::put(Key::Flat(key), Bytes::new());
    let low = || Transaction::new().then(put("b"));
    for (transaction, is_at_second) in [
        (low(), false),
        (low().then(put("n").keep_lease()).then(put("c")), true),
        (low().if_absent(Key::cell("a", "n", "a")), true),
        (low().if_keys(&Names::all().below("p"), RangeCondition::Empty), true),
        (low().then(BatchOp::list_keys(&ListOptions::new(&Names::prefix("c")))), false),
        (low().then(put("n").lease("l")), false),
    ] {
        at_second.lock().unwrap().clear();
        read_until_seen(&client, "n", &at_second).await;
        // These servers answer without results.
        client.transact(&transaction).await.unwrap_err();
        assert_eq!(seen(&at_second).contains(&"/txn".to_owned()), is_at_second, "{transaction:?}");
    }
}
