//! Streams, polling and long polls: what reaches the application when connections end.

use serde_json::json;
use tokio::time::{Instant, timeout};

use super::{script::*, *};

/// A stream that has this text stays open after it.
const STAYS: &str = ": stays\n";

const MINUTE: Duration = Duration::from_secs(60);

/// Starts a server that sends these streams in turn, and records the lines of the requests.
pub(super) async fn streaming(streams: &[String]) -> (Server, Seen) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, seen, streams) = (listener.local_addr().unwrap(), Seen::default(), streams.to_vec());
    let notes = Arc::clone(&seen);
    tokio::spawn(async move {
        let mut open = Vec::new();
        for events in streams {
            let (mut stream, mut head) = (listener.accept().await.unwrap().0, String::new());
            while !head.ends_with("\r\n\r\n") {
                head.push(stream.read_u8().await.unwrap().into());
            }
            assert!(head.contains("accept: text/event-stream"), "{head}");
            notes.lock().unwrap().push(head.split(' ').nth(1).unwrap().to_owned());
            let response = format!("HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\n\r\n{events}");
            stream.write_all(response.as_bytes()).await.unwrap();
            open.extend(events.contains(STAYS).then_some(stream));
        }
        std::future::pending::<()>().await;
    });
    (address.to_string().parse().unwrap(), seen)
}

/// Returns the stream for words such as `put:row@position`.
pub(super) fn stream(words: &str) -> String {
    let event = |word: &str| {
        let (word, id) = word.split_once('@').map_or((word, None), |(word, id)| (word, Some(id)));
        let (name, data) = match word.split_once(':') {
            Some(("problem", status)) => ("problem", problem(status.parse().unwrap())),
            Some((name, row)) => (name, json!({ "row": row, "column": "c", "version": 1 })),
            None => (word, json!({})),
        };
        format!("event: {name}\n{}data: {data}\n\n", id.map(|id| format!("id: {id}\n")).unwrap_or_default())
    };
    words.split(' ').map(|word| if word == "…" { STAYS.to_owned() } else { event(word) }).collect()
}

/// Asserts the next events of a watch, in the same words.
pub(super) async fn shows(watch: &mut Watch, words: &str) {
    for expected in words.split(' ') {
        let event = match timeout(MINUTE, watch.next()).await.unwrap().unwrap() {
            WatchEvent::Put(change) => format!("put:{}", change.row),
            WatchEvent::Delete(change) => format!("delete:{}", change.row),
            WatchEvent::Expire(change) => format!("expire:{}", change.row),
            WatchEvent::Synced => "synced".to_owned(),
            WatchEvent::Reset => "reset".to_owned(),
        };
        assert_eq!(event + &watch.position().map(|at| format!("@{at}")).unwrap_or_default(), expected);
    }
}

#[tokio::test]
async fn a_stream_resumes_at_another_server_without_a_repeat() {
    let (first, _) = streaming(&[stream("synced@1 put:a delete:b@2 progress@3 put:c") + "event: pu"]).await;
    let (second, paths) = streaming(&[
        stream("put:c problem:503"),
        stream("put:c novelty expire:d@4 synced@5 put:e problem:401"),
    ])
    .await;
    let options = WatchOptions::prefix("a/").column("c").values(false);
    let client = builder(&[&unreachable_server().await, &first, &second]);
    let mut watch = client.attempt_timeout(Duration::from_secs(1)).build().unwrap().watch("t", &options);
    shows(&mut watch, "synced@1 put:a delete:b@2 put:c expire:d@4 synced@5").await;
    assert_eq!(watch.next().await.unwrap_err().status(), Some(StatusCode::UNAUTHORIZED));
    assert_eq!(seen(&paths), ["/watch/t?prefix=a%2F&column=c&values=false&after=3"; 2]);
}

#[tokio::test]
async fn a_snapshot_passes_at_once_and_is_reset_if_it_breaks() {
    let streams = ["put:a", "put:b synced@1", "put:lost reset@ put:c …"].map(stream);
    let (server, paths) = streaming(&streams).await;
    let mut watch = patient(&[&server]).watch("t", &WatchOptions::all().snapshot());
    shows(&mut watch, "put:a reset put:b synced@1 reset put:c").await;
    assert!(!watch.is_synced());
    let fresh = "/watch/t?start=snapshot";
    assert_eq!(seen(&paths), [fresh, fresh, "/watch/t?start=snapshot&after=1"]);
}

#[tokio::test]
async fn a_silent_stream_is_left_although_the_caller_cancels() {
    let (silent, _) = streaming(&[stream("synced@1 …")]).await;
    let (other, _) = streaming(&[stream("put:a@2 …")]).await;
    let mut watch = patient(&[&silent, &other]).watch("t", &WatchOptions::row("a"));
    shows(&mut watch, "synced@1").await;
    tokio::time::pause();
    for _ in 0..2 {
        assert!(timeout(Duration::from_secs(7), watch.next()).await.is_err() && watch.is_synced());
    }
    tokio::time::advance(Duration::from_secs(1)).await;
    tokio::time::resume();
    let began = Instant::now();
    // Only a future that can be sent can be part of a task.
    tokio::spawn(async move { shows(&mut watch, "put:a@2").await }).await.unwrap();
    assert!(began.elapsed() < Duration::from_secs(14), "the silence was counted anew");
}

#[tokio::test]
async fn a_stream_that_cannot_begin_is_an_error() {
    let (server, log) = scripted(&[refusal(429, Some("1")), refusal(403, None), ok("a page")]).await;
    let mut watch = patient(&[&server]).watch("t", &WatchOptions::all());
    assert_eq!(watch.next().await.unwrap_err().status(), Some(StatusCode::FORBIDDEN));
    let times: Vec<_> = log.lock().unwrap().iter().map(|request| request.at).collect();
    assert!(times[1] - times[0] >= Duration::from_secs(1));
    assert!(watch.next().await.unwrap_err().to_string().contains("no stream"));

    let nowhere = builder(&[&unreachable_server().await]).timeout(Duration::from_millis(100));
    assert!(
        nowhere.build().unwrap().watch("t", &WatchOptions::all()).next().await.unwrap_err().is_transient()
    );
}

#[tokio::test]
async fn polling_goes_on_from_the_position_of_an_empty_page() {
    let empty = |position| ok(json!({ "events": [], "position": position }));
    let event = json!({ "event": "delete", "row": "a", "column": "value", "version": 19 });
    let full = ok(json!({ "events": [event], "position": "3" }));
    let (server, log) =
        scripted(&[empty("1"), empty("2"), refusal(503, None), full, refusal(410, None)]).await;
    let client = patient(&[&server]);
    let start = client.poll_changes("kv", &WatchOptions::all(), MINUTE).await.unwrap();
    let options = WatchOptions::all().after(start.position);
    let page = client.poll_changes("kv", &options, Duration::MAX).await.unwrap();
    assert_eq!((page.events[0].event, &*page.position), (ChangeKind::Delete, "3"));
    assert!(client.poll_changes("kv", &options, Duration::ZERO).await.unwrap_err().is_gone());
    let after = |position| format!("GET /watch/kv?after={position}&wait=20s");
    assert_eq!(lines(&log)[..4], ["GET /watch/kv".to_owned(), after(1), after(2), after(2)]);
}

#[tokio::test]
async fn a_long_poll_outlasts_early_answers() {
    let (same, missing) = ((304, None, String::new()), refusal(404, None));
    let answers = [missing.clone(), ok("new"), same.clone(), missing.clone(), same, missing];
    let (server, log) = scripted(&answers).await;
    let client = patient(&[&server]).with_consistency(Consistency::Stale);
    assert_eq!(client.wait_for(KEY, None, MINUTE).await.unwrap().unwrap().bytes, "new");
    assert!(client.wait_for(KEY, Some(17), MINUTE).await.unwrap_err().is_not_found());
    for known in [Some(17), None] {
        assert_eq!(client.wait_for(KEY, known, Duration::ZERO).await, Ok(None));
    }
    assert_eq!(lines(&log)[..4], ["GET /kv/k?wait=20s"; 4]);
    assert_eq!(log.lock().unwrap()[2].headers["if-none-match"], "\"17\"");
}
