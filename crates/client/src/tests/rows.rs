//! Whole rows in batches, transactions and functions, and the writes that combine with them.

use serde_json::{Value, json};

use super::{
    functions::{applied, conflict, everything, last_body, play},
    script::*,
    *,
};

const NAME: Key<'static> = Key::Cell { table: "t", row: "r", column: "name" };
const AGE: Key<'static> = Key::Cell { table: "t", row: "r", column: "age" };

fn found(columns: &[&str]) -> Value {
    let columns = columns.iter().map(|name| (*name, json!({ "version": 17, "value": "1" })));
    json!({ "status": 200, "columns": Value::from_iter(columns), "digest": "d" })
}

fn results(results: &[Value]) -> Answer {
    ok(json!({ "results": results }))
}

async fn columns(tx: &Tx) -> Result<Vec<String>, Error> {
    Ok(tx.row("t", "r").await?.into_iter().flat_map(|row| row.columns.into_keys()).collect())
}

#[tokio::test]
async fn a_batch_reads_tests_and_deletes_rows() {
    let (server, log) = scripted(&[ok(json!([found(&["name"]), problem(404)]))]).await;
    let digest = RangeCondition::Digest("d".into());
    let ops = [BatchOp::row("t", "r").if_row(digest), BatchOp::delete_row("t", "s").if_absent()];
    let replies = patient(&[&server]).batch(&ops).await.unwrap();
    let row = replies[0].as_ref().unwrap().row().unwrap();
    assert_eq!((&*row.digest, row.columns["name"].version), ("d", 17));
    let expected = json!([
        { "op": "get", "table": "t", "row": "r", "if_digest": "d" },
        { "op": "delete", "table": "t", "row": "s", "if_exists": false },
    ]);
    assert_eq!(first_body(&log), expected);
}

#[tokio::test]
async fn a_row_is_read_once_and_adds_one_condition() {
    let answers = [ok(1), results(&[found(&["name"])]), results(&[problem(404)]), applied(1)];
    let (result, log) = play(&answers, |tx| async move {
        tx.get(NAME).await?;
        assert_eq!(columns(&tx).await?, ["name"]);
        assert_eq!(
            (tx.get(AGE).await?, tx.row("t", "s").await?, tx.row("t", "s").await?),
            (None, None, None)
        );
        tx.put(AGE, "2".into())?;
        columns(&tx).await
    })
    .await;
    assert_eq!(result.unwrap(), ["age", "name"]);
    let conditions =
        json!([{ "table": "t", "row": "r", "digest": "d" }, { "table": "t", "row": "s", "exists": false }]);
    assert_eq!(last_body(&log)["if"], conditions);
}

#[tokio::test]
async fn a_row_that_contradicts_a_get_is_a_conflict_and_the_next_run_fetches_both() {
    let again = || results(&[json!({ "status": 200, "version": 17, "value": "1" }), found(&["name"])]);
    let answers = [ok(1), results(&[found(&["age"])]), again(), conflict(), again(), applied(1)];
    let (result, _) = play(&answers, |tx| async move {
        tx.get(NAME).await?;
        tx.delete(KEY)?;
        columns(&tx).await
    })
    .await;
    assert_eq!(result.unwrap(), ["name"]);
}

#[tokio::test]
async fn the_deletion_of_a_row_is_blind_and_keeps_its_place_among_the_writes() {
    let (result, log) = play(&[applied(3)], |tx| async move {
        tx.put(NAME, "old".into())?;
        tx.delete_row("t", "r")?;
        assert_eq!((tx.get(NAME).await?, tx.row("t", "r").await?), (None, None));
        tx.add(AGE, 2)?;
        tx.put_with(NAME, "new".into(), &TxPutOptions::default().keep_ttl())?;
        Ok((tx.get(AGE).await?.and_then(|age| age.number()), columns(&tx).await?.len()))
    })
    .await;
    assert_eq!(result, Ok((Some(2), 2)));
    let expected = json!({ "then": [
        { "op": "delete", "table": "t", "row": "r" },
        { "op": "add", "table": "t", "row": "r", "column": "age", "by": 2 },
        { "op": "put", "table": "t", "row": "r", "column": "name", "value": "new" },
    ]});
    assert_eq!(last_body(&log), expected);
}

#[tokio::test]
async fn a_list_makes_up_for_a_deleted_row_and_answers_for_the_others() {
    let rows = ["r", "s"].map(|row| json!({ "row": row, "columns": found(&["name"])["columns"] }));
    let list = json!({ "status": 200, "rows": rows, "digest": "d", "more": true });
    let (result, log) = play(&[results(&[list]), applied(1)], |tx| async move {
        tx.delete_row("t", "r")?;
        let rows = tx.list_rows("t", &everything().after("a").total(1)).await?;
        assert_eq!((tx.row("t", "s").await?.as_slice(), tx.row("t", "b").await?), (&rows[..], None));
        Ok(rows.len())
    })
    .await;
    assert_eq!((result, &first_body(&log)["then"][0]["limit"]), (Ok(1), &json!(2)));
}

#[tokio::test]
async fn a_bound_counts_although_its_sum_is_overwritten() {
    let (_, log) = play(&[applied(3)], |tx| async move {
        tx.add_with(AGE, -1, Bounds { min: Some(0), max: None }, None)?;
        tx.delete_row("t", "r")?;
        tx.put_with(KEY, "1".into(), &TxPutOptions::default().keep_ttl())
    })
    .await;
    let expected = json!([
        { "op": "add", "table": "t", "row": "r", "column": "age", "by": -1, "min": 0 },
        { "op": "delete", "table": "t", "row": "r" },
        { "op": "put", "key": "k", "value": "1", "ttl": "keep" },
    ]);
    assert_eq!(last_body(&log)["then"], expected);
}

#[tokio::test]
async fn a_put_keeps_its_ttl_through_a_transaction() {
    let (server, log) = scripted(&[applied(1)]).await;
    let (client, mut options) = (patient(&[&server]), PutOptions::default());
    options.condition = Some(Condition::VersionIn(vec![17]));
    assert_eq!(client.put_keeping_ttl(KEY, "1".into(), &options).await, Ok(18));
    let put = json!({ "op": "put", "key": "k", "value": "1", "ttl": "keep" });
    assert_eq!(first_body(&log), json!({ "if": [{ "key": "k", "version": 17 }], "then": [put] }));
    options.ttl_ms = Some(1);
    let error = client.put_keeping_ttl(KEY, "1".into(), &options).await.unwrap_err();
    assert!(error.to_string().contains("ttl_ms") && count(&log) == 1, "{error}");
}
