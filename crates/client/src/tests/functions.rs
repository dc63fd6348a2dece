//! Transaction functions: their requests, their view, and what reaches their caller.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
};

use serde_json::{Value, json};

use super::{script::*, *};

const A: Key<'static> = Key::Flat("a");
const B: Key<'static> = Key::Flat("b");

#[derive(Debug, PartialEq, thiserror::Error)]
enum Own {
    #[error("the values differ")]
    Unequal,
    #[error(transparent)]
    Store(#[from] Error),
}

pub(super) fn applied(count: usize) -> Answer {
    ok(json!({ "results": vec![json!({ "status": 200, "version": 18 }); count] }))
}

pub(super) fn conflict() -> Answer {
    let mut body = problem(412);
    body["failed"] = json!({ "in": "if", "index": 0 });
    (412, None, body.to_string())
}

fn listed(names: &[&str], version: Version, more: bool) -> Answer {
    let keys: Vec<_> =
        names.iter().map(|key| json!({ "key": key, "version": version, "value": "1" })).collect();
    ok(json!({ "results": [{ "status": 200, "keys": keys, "digest": "d", "more": more }] }))
}

/// Answers the request with which a further run fetches two keys.
fn both() -> Answer {
    ok(json!({ "results": vec![json!({ "status": 200, "version": 17, "value": "2" }); 2] }))
}

pub(super) fn everything() -> ListOptions {
    ListOptions::new(&Names::all()).values(true)
}

pub(super) fn last_body(log: &Log) -> Value {
    serde_json::from_slice(&log.lock().unwrap().last().unwrap().body).unwrap()
}

/// Runs a function against a script, of which it must use every answer once.
pub(super) async fn play<T, F>(answers: &[Answer], function: impl FnMut(Tx) -> F) -> (Result<T, Error>, Log)
where
    F: Future<Output = Result<T, Error>>,
{
    let (server, log) = scripted(answers).await;
    let result = patient(&[&server]).with_consistency(Consistency::Stale).transact_with(function).await;
    assert_eq!(count(&log), answers.len(), "{:?}", lines(&log));
    (result, log)
}

async fn increment(tx: Tx) -> Result<i64, Error> {
    let next = tx.get(A).await?.and_then(|got| got.number()).unwrap_or(0) + 1;
    tx.put(A, next.to_string().into())?;
    Ok(next)
}

#[tokio::test]
async fn a_conflict_repeats_the_function_and_a_lost_answer_only_its_commit() {
    let answers = [ok(1), refusal(504, None), conflict(), ok(5), refusal(504, None), applied(1)];
    let (result, log) = play(&answers, increment).await;
    assert_eq!((result, keys(&log)), (Ok(6), 2));
    assert_eq!(lines(&log), ["GET /kv/a", "POST /txn", "POST /txn"].repeat(2));
    let put = json!({ "op": "put", "key": "a", "value": "6", "ttl": "keep", "lease": "keep" });
    assert_eq!(last_body(&log), json!({ "if": [{ "key": "a", "version": 17 }], "then": [put] }));

    let (result, _) = play(&[ok(1), refusal(504, None), refusal(403, None)], increment).await;
    assert!(result.unwrap_err().may_have_been_applied());
}

#[tokio::test]
async fn an_error_or_a_panic_reaches_the_caller_only_from_a_confirmed_view() {
    for (panics, verdict) in
        [false, true].into_iter().flat_map(|panics| [200, 403, 412].map(|it| (panics, it)))
    {
        let answer = if verdict == 200 { applied(0) } else { refusal(verdict, None) };
        let (server, log) = scripted(&[ok(1), ok(2), answer, both(), applied(1)]).await;
        let (client, name) = (patient(&[&server]), "b".to_owned());
        let task = tokio::spawn(async move {
            let borrowed = Key::Flat(&name);
            let compare = |tx: Tx| async move {
                tx.delete(KEY)?;
                let is_equal = tx.get(A).await? == tx.get(borrowed).await?;
                assert!(is_equal || !panics);
                if is_equal { Ok(()) } else { Err(Own::Unequal) }
            };
            client.transact_with(compare).await
        });
        match (verdict, task.await) {
            (412, Ok(Ok(()))) => assert_eq!(keys(&log), 1),
            (403, Ok(Err(Own::Store(error)))) => assert_eq!(error.status(), Some(StatusCode::FORBIDDEN)),
            (200, result) => {
                assert_eq!(result.ok(), (!panics).then_some(Err(Own::Unequal)));
                let reads = json!({ "if": [{ "key": "a", "version": 17 }, { "key": "b", "version": 17 }] });
                assert_eq!((last_body(&log), keys(&log)), (reads, 0));
            }
            other => panic!("{other:?}"),
        }
    }
}

#[tokio::test]
async fn a_refusal_that_follows_from_an_inconsistent_view_is_a_conflict() {
    let answers = [ok(1), ok(2), refusal(400, None), conflict(), both(), applied(1)];
    let (result, _) = play(&answers, |tx| async move {
        tx.get(B).await?;
        increment(tx).await
    })
    .await;
    assert_eq!(result, Ok(3));
}

#[tokio::test]
async fn one_request_needs_no_confirmation_and_a_run_ends_with_its_function() {
    let answers = [ok(json!({ "results": [{ "status": 200, "version": 3, "value": "1" }, problem(404)] }))];
    let (tx, _) = play(&answers, |tx| async move {
        let all = tx.get_many(&[B, A, Key::cell("kv", "a", "value")]).await?;
        assert_eq!(all, [None, tx.get(A).await?, tx.get(A).await?]);
        assert_eq!(all[1].as_ref().unwrap().bytes, "1");
        Ok(tx)
    })
    .await;
    let tx = tx.unwrap();
    assert!(tx.get(A).await.is_err() && tx.delete(A).is_err());
    assert_eq!(play(&[], |_| async { Ok(7) }).await.0, Ok(7));
}

#[tokio::test]
async fn an_ignored_error_commits_nothing() {
    let (result, _) = play(&[refusal(403, None)], |tx| async move {
        tx.delete(B)?;
        Ok(tx.get(A).await.is_ok())
    })
    .await;
    assert_eq!(result.unwrap_err().status(), Some(StatusCode::FORBIDDEN));
}

#[tokio::test]
async fn a_list_that_contradicts_a_get_is_a_conflict_and_any_other_replaces_its_condition() {
    let same = || listed(&["a"], 17, false);
    for (got, list) in
        [(ok(1), listed(&[], 17, false)), (ok(1), listed(&["a"], 18, false)), (refusal(404, None), same())]
    {
        // The second run reads one by one, because its first request is too large.
        let (result, log) =
            play(&[got, list, refusal(413, None), ok(1), same(), applied(0)], |tx| async move {
                tx.get(A).await?;
                Ok((tx.list_keys(&everything()).await?.len(), tx.get(B).await?))
            })
            .await;
        assert_eq!(
            (result, last_body(&log)),
            (Ok((1, None)), json!({ "if": [{ "prefix": "", "digest": "d" }] }))
        );
    }
}

#[tokio::test]
async fn a_cell_beyond_a_cut_list_needs_its_own_condition() {
    let (result, log) = play(&[listed(&["a"], 17, true), refusal(404, None), applied(0)], |tx| async move {
        tx.list_keys(&everything().limit(1)).await?;
        tx.get(B).await
    })
    .await;
    let conditions = json!({ "if": [{ "key": "b", "version": 0 }, { "prefix": "", "digest": "d" }] });
    assert_eq!((result, last_body(&log)), (Ok(None), conditions));
}

#[tokio::test]
async fn writes_to_one_cell_combine_and_are_read_back() {
    let (result, log) = play(&[listed(&["a", "b", "c", "d"], 17, false), applied(8)], |tx| async move {
        let [c, d, e] = ["c", "d", "e"].map(Key::Flat);
        tx.add(A, 4)?;
        tx.append(A, "0".into())?;
        tx.list_keys(&everything()).await?;
        assert!(tx.touch(B, Some(1_000)).await? && !tx.touch(e, None).await?);
        tx.put(B, "2".into())?;
        tx.delete(c)?;
        tx.put(c, "3".into())?;
        tx.put_with(d, "4".into(), &TxPutOptions::default().permanent().content_type("a/b"))?;
        tx.put_with(e, "0".into(), &TxPutOptions::default().lease("l"))?;
        tx.put(e, "4".into())?;
        tx.add(e, 1)?;
        Ok(Vec::from_iter(tx.list_keys(&everything()).await?.into_iter().filter_map(|key| key.cell.value)))
    })
    .await;
    assert_eq!(result.unwrap(), ["50", "2", "3", "4", "5"]);
    let expected = json!([
        { "op": "add", "key": "a", "by": 4 },
        { "op": "append", "key": "a", "value": "0" },
        { "op": "put", "key": "b", "value": "2", "ttl": "keep", "lease": "keep" },
        { "op": "touch", "key": "b", "ttl": "1s" },
        { "op": "put", "key": "c", "value": "3" },
        { "op": "put", "key": "d", "value": "4", "content_type": "a/b" },
        { "op": "put", "key": "e", "value": "4", "lease": "l" },
        { "op": "add", "key": "e", "by": 1 },
    ]);
    assert_eq!(last_body(&log)["then"], expected);

    let (result, _) = play(&[ok("text")], |tx| async move {
        tx.add(A, 1)?;
        tx.get(A).await
    })
    .await;
    assert!(result.unwrap_err().is_refused());
}

#[tokio::test]
async fn lists_among_writes_agree_with_a_sorted_map() {
    const STORED: [&str; 5] = ["a", "b", "d", "e", "é"];
    let node = |body: Bytes| async move {
        let body: Value = serde_json::from_slice(&body).unwrap();
        let list = &body["then"][0];
        if list["op"] != "list" {
            return applied(body["then"].as_array().map_or(0, Vec::len)).2;
        }
        let bounds = list["from"].as_str().unwrap_or("")..list["to"].as_str().unwrap_or("ü");
        let mut names = Vec::from_iter(STORED.into_iter().filter(|name| bounds.contains(name)));
        if list["reverse"] == true {
            names.reverse();
        }
        let limit = list["limit"].as_u64().unwrap() as usize;
        names.truncate(limit);
        listed(&names, 17, names.len() == limit).2
    };
    let client = patient(&[&serve(Router::new().fallback(node)).await]);
    for seed in 0..100 {
        use rand::{RngExt as _, SeedableRng as _};
        let function = move |tx: Tx| async move {
            let mut random = rand::rngs::StdRng::seed_from_u64(seed);
            let mut model = BTreeMap::from(STORED.map(|name| (name, "1")));
            for _ in 0..5 {
                let [put, deleted, from] =
                    [(); 3].map(|()| ["a", "a\0", "b", "c", "d", "é"][random.random_range(0..6_usize)]);
                tx.put(Key::Flat(put), "2".into())?;
                model.insert(put, "2");
                tx.delete(Key::Flat(deleted))?;
                model.remove(deleted);
                let (limit, has_values) = (random.random_range(1..5_u32), random.random_bool(0.5));
                let mut options =
                    ListOptions::new(&Names::all().at_least(from)).limit(limit).values(has_values);
                let mut expected = Vec::from_iter(
                    model.range(from..).map(|(key, value)| (*key, has_values.then_some(*value))),
                );
                if random.random_bool(0.5) {
                    options = options.order(ListOrder::Reverse);
                    expected.reverse();
                }
                expected.truncate(limit as usize);
                let found = tx.list_keys(&options).await?;
                let found = Vec::from_iter(found.iter().map(|it| (&*it.key, it.cell.value.as_deref())));
                assert_eq!(found, expected, "seed {seed}");
            }
            Ok::<_, Error>(())
        };
        let client = client.clone();
        tokio::spawn(async move { client.transact_with(function).await }).await.unwrap().unwrap();
    }
}

#[tokio::test]
async fn limits_are_refused_without_a_request() {
    for (options, cause) in &[(everything().delimiter("/"), "delimiter"), (everything().limit(0), "limit")] {
        let (result, _) = play(&[], |tx| async move { tx.list_keys(options).await }).await;
        assert!(result.unwrap_err().to_string().contains(cause));
    }
    let names = Vec::from_iter((0..=1_000).map(|number| number.to_string()));
    let keys = &Vec::from_iter(names.iter().map(|name| Key::Flat(name)));
    let (result, _) = play(&[], |tx| async move { tx.get_many(keys).await }).await;
    assert!(result.unwrap_err().to_string().contains("at most 1000 cells"));
}

#[tokio::test]
async fn the_deadline_ends_a_function_and_its_error_tells_of_conflicts() {
    for conflicts in [0, 2] {
        let runs = &AtomicUsize::new(0);
        let (result, _) = play(&vec![conflict(); conflicts], |tx| async move {
            if runs.fetch_add(1, Relaxed) == conflicts {
                tokio::spawn(skip(Duration::from_secs(60)));
                tx.delete(A)?;
                while tx.get(A).await?.is_none() {}
            }
            tx.delete(A)
        })
        .await;
        let error = result.unwrap_err();
        assert_eq!((error.is_precondition_failed(), error.is_transient()), (conflicts > 0, conflicts == 0));
        assert!(!error.may_have_been_applied());
    }
}
