//! Lists by name, ranges, bounded reads and sessions.

use serde_json::json;

use super::{script::*, *};

#[tokio::test]
async fn a_list_merges_names_and_prefixes_in_its_order() {
    let keys =
        json!([{ "key": "a/z", "version": 2, "value": "x" }, { "key": "a/1", "version": 1, "value": "" }]);
    let (server, log) = scripted(&[
        ok(json!({ "keys": [], "next": "c1" })),
        ok(json!({ "keys": keys, "prefixes": ["a/b/"], "next": null })),
    ])
    .await;
    let options =
        ListOptions::new(&Names::prefix("a/")).order(ListOrder::Reverse).delimiter("/").values(true);
    let (mut list, mut entries) = (patient(&[&server]).list_keys(&options), Vec::new());
    while let Some(entry) = list.next().await.unwrap() {
        entries.push(entry);
    }
    assert_eq!(entries.iter().map(Entry::name).collect::<Vec<_>>(), ["a/z", "a/b/", "a/1"]);
    assert!(matches!(&entries[0], Entry::Item(key) if key.cell.bytes() == Some("x".into())));
    assert_eq!(
        lines(&log)[1],
        "GET /kv?order=name&reverse=true&delimiter=%2F&values=true&prefix=a%2F&cursor=c1"
    );
}

#[tokio::test]
async fn counts_and_deletions_add_up_their_pages() {
    let page = |next| ok(json!({ "count": 2, "deleted": 3, "kept": 1, "next": next }));
    let (server, log) = scripted(&[page(Some("c")), page(None), page(Some("d")), page(None)]).await;
    let client = patient(&[&server]);
    assert_eq!(client.count_rows("t", &Names::all().at_least("a").below("b")).await.unwrap(), 4);
    assert_eq!(client.delete_keys(&Names::all()).await.unwrap(), Deleted { deleted: 6, kept: 2 });
    client.delete_keys(&Names::prefix("")).await.unwrap();
    let expected = [
        "GET /data/t?count=true&from=a&to=b&cursor=c",
        "DELETE /kv?all=true",
        "DELETE /kv?all=true&cursor=d",
        "DELETE /kv?prefix=",
    ];
    assert_eq!(lines(&log)[1..], expected);
}

#[tokio::test]
async fn a_failed_deletion_says_whether_rows_may_be_gone() {
    let some = ok(json!({ "deleted": 3, "kept": 0, "next": "c" }));
    for (answers, outcome) in [
        (vec![refusal(503, None), refusal(403, None)], Outcome::None),
        (vec![some, refusal(403, None)], Outcome::Unknown),
        (vec![refusal(504, None)], Outcome::Unknown),
    ] {
        let (server, log) = scripted(&answers).await;
        let error = patient(&[&server]).delete_rows("t", &Names::all()).await.unwrap_err();
        assert_eq!((error.outcome(), count(&log)), (outcome, answers.len()), "{error}");
    }
}

#[tokio::test]
async fn every_read_has_the_consistency_of_its_client() {
    let (server, log) = scripted(&[ok(json!({ "row": "r", "rows": [], "keys": [], "next": null }))]).await;
    let client = patient(&[&server]).with_consistency(Consistency::Bounded { max_stale_ms: 500 });
    client.get(KEY).await.unwrap();
    client.row("t", "r").await.unwrap();
    client.scan_keys(&ScanOptions::default()).next().await.unwrap();
    client.rows("t", &ScanOptions { stale: true, ..ScanOptions::default() }).await.unwrap();
    let bounded = |path| format!("GET {path}?consistency=bounded&max_stale=500ms");
    assert_eq!(lines(&log)[..3], ["/kv/k", "/data/t/r", "/kv"].map(bounded));
    assert_eq!(lines(&log)[3], "GET /data/t?consistency=stale");
}

#[tokio::test]
async fn each_request_of_a_session_has_the_token_of_the_one_before() {
    let (server, log) = scripted(&[ok("OK"), refusal(404, None), ok("OK")]).await;
    let client = patient(&[&server]);
    let session = client.session();
    session.put(KEY, Bytes::new()).await.unwrap();
    assert!(session.get(KEY).await.unwrap_err().is_not_found());
    let clone = session.clone();
    tokio::try_join!(session.get(KEY), clone.get(KEY)).unwrap();
    client.resume_session(&session.token()).unwrap().get(KEY).await.unwrap();
    client.get(KEY).await.unwrap();
    let token = |request: &Received| text(request.headers.get("quoring-session")).unwrap_or_default();
    assert_eq!(log.lock().unwrap().iter().map(token).collect::<Vec<_>>(), ["new", "1", "2", "3", "4", ""]);
    assert_eq!(lines(&log)[..2], ["PUT /kv/k", "GET /kv/k?consistency=session"]);
    assert!(client.resume_session("a\nb").is_err());
}
