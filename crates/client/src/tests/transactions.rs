//! Updates and transactions: their requests, their results, and what a failure says about the outcome.

use serde_json::json;

use super::{script::*, *};

fn transfer() -> Transaction {
    Transaction::new().then(BatchOp::add(KEY, -30).min(0))
}

#[tokio::test]
async fn an_update_is_repeated_under_one_key() {
    let (server, log) = scripted(&[refusal(504, None), ok("-7"), ok("OK")]).await;
    let client = patient(&[&server]);
    let options = PutOptions { ttl_ms: Some(1_000), ..PutOptions::default() };
    let sum = client.add_with(KEY, -8, Bounds { min: Some(-9), max: Some(9) }, &options).await.unwrap();
    assert_eq!((sum.value, sum.version, keys(&log), first_body(&log)), (-7, 17, 1, json!(-8)));
    client.append(KEY, "x".into()).await.unwrap();
    client.merge(KEY, &json!({ "a": null })).await.unwrap();
    let add = "PATCH /kv/k?op=add&min=-9&max=9&ttl=1s";
    assert_eq!(lines(&log), [add, add, "PATCH /kv/k?op=append", "PATCH /kv/k?op=merge"]);
    assert_eq!(keys(&log), 3);
    assert!(client.add(KEY, 1).await.unwrap_err().may_have_been_applied(), "OK is no number");
}

#[tokio::test]
async fn a_transaction_has_the_form_of_the_contract() {
    let results = json!({ "results": [
        { "status": 200, "version": 18, "value": "70" }, { "status": 200, "version": 7 },
        { "status": 200, "version": 7 }, problem(404),
    ] });
    let (server, log) = scripted(&[refusal(504, None), ok(results)]).await;
    let transaction = transfer()
        .if_absent(KEY)
        .if_version(Key::cell("t", "r", "c"), 3)
        .if_value(KEY, b"\xff")
        .then(BatchOp::append(KEY, "x".into()).if_version(4))
        .then(BatchOp::merge(KEY, json!(null)))
        .then(BatchOp::get(KEY));
    let replies = patient(&[&server]).transact(&transaction).await.unwrap();
    let expected = json!({
        "if": [
            { "key": "k", "exists": false },
            { "table": "t", "row": "r", "column": "c", "version": 3 },
            { "key": "k", "base64": "/w==" },
        ],
        "then": [
            { "op": "add", "key": "k", "by": -30, "min": 0 },
            { "op": "append", "key": "k", "value": "x", "if_version": 4 },
            { "op": "merge", "key": "k", "patch": null },
            { "op": "get", "key": "k" },
        ],
    });
    assert_eq!((first_body(&log), count(&log), keys(&log)), (expected, 2, 1));
    let seen = replies.iter().map(|reply| reply.as_ref().map(|reply| (reply.version, reply.number())));
    assert_eq!(seen.collect::<Vec<_>>(), [Some((18, Some(70))), Some((7, None)), Some((7, None)), None]);
}

#[tokio::test]
async fn a_rejection_names_its_item_and_is_not_repeated() {
    for (status, failed, item, current) in [
        (412, json!({ "in": "if", "index": 2, "version": 9 }), FailedItem::Condition(2), Some(9)),
        // The script gives every response this entity tag.
        (409, json!({ "index": 0, "in": "then" }), FailedItem::Operation(0), Some(17)),
    ] {
        let mut body = problem(status);
        body["failed"] = failed;
        let (server, log) = scripted(&[(status, None, body.to_string())]).await;
        let error = patient(&[&server]).transact(&transfer()).await.unwrap_err();
        assert_eq!(
            (error.failed(), error.current(), error.is_refused()),
            (Some(item), current, status == 409)
        );
        assert_eq!((error.outcome(), count(&log)), (Outcome::None, 1));
    }
}

#[tokio::test]
async fn only_a_transaction_that_writes_can_have_an_unknown_outcome() {
    let snapshot = Transaction::new().then(BatchOp::get(KEY));
    for (answer, transaction, outcome, key_count) in [
        (refusal(503, None), transfer(), Outcome::None, 2),
        (refusal(504, None), transfer(), Outcome::Unknown, 2),
        (ok("{}"), transfer().idempotency_key("mine"), Outcome::Unknown, 2),
        (refusal(504, None), snapshot, Outcome::None, 0),
    ] {
        let (server, log) = scripted(&[answer]).await;
        let client = client(&[&server]);
        assert_eq!(client.transact(&transaction).await.unwrap_err().outcome(), outcome);
        let json = serde_json::to_vec(&transaction).unwrap().into();
        assert_eq!(client.transact_json(json, None).await.unwrap_err().outcome(), outcome);
        assert_eq!(keys(&log), key_count);
    }
}

#[tokio::test]
async fn ranges_have_the_form_of_the_contract_and_need_no_key() {
    let rows = json!([{ "row": "r", "columns": { "c": { "version": 3, "value": "x" } } }]);
    let result = json!({ "status": 200, "rows": rows, "digest": "e", "more": true });
    let (server, log) = scripted(&[ok(json!({ "results": [result] }))]).await;
    let (client, names) = (patient(&[&server]), Names::prefix("r").at_least("q").below("s"));
    let transaction = Transaction::new()
        .if_keys(&Names::all(), RangeCondition::Empty)
        .if_rows("t", &names, RangeCondition::Digest("d".into()))
        .then(BatchOp::list_rows("t", &ListOptions::new(&Names::all()).order(ListOrder::Reverse).limit(1)));
    let reply = client.transact(&transaction).await.unwrap().remove(0).unwrap();
    let listing = reply.listing().unwrap();
    assert_eq!((json!(listing.rows), &*listing.digest, listing.more), (rows, "e", true));
    let expected = json!({
        "if": [
            { "prefix": "", "exists": false },
            { "table": "t", "prefix": "r", "from": "q", "to": "s", "digest": "d" },
        ],
        "then": [{ "op": "list", "table": "t", "prefix": "", "reverse": true, "limit": 1, "values": true }],
    });
    client.transact_json(expected.to_string().into(), None).await.unwrap();
    assert_eq!((first_body(&log), keys(&log)), (expected, 0));
}

#[tokio::test]
async fn only_a_generated_key_is_marked_as_random() {
    let (server, log) = scripted(&[refusal(504, None), refusal(400, None)]).await;
    let (client, ops) = (patient(&[&server]), [BatchOp::delete(KEY)]);
    client.transact(&transfer()).await.unwrap_err();
    client.batch(&ops).await.unwrap_err();
    client.transact(&transfer().idempotency_key("mine")).await.unwrap_err();
    client.batch_with_key(&ops, "mine").await.unwrap_err();
    client.write_batch(7, "[]".into()).await.unwrap_err();
    let sent: Vec<_> = log.lock().unwrap().iter().map(|request| request.headers["prefer"].clone()).collect();
    assert_eq!(sent, [["handling=strict, random-key"; 3], ["handling=strict"; 3]].concat());
}
