//! Fills tables, and follows the cursors of lists, counts and range deletes to their end.

use serde_json::{Value, json};

use super::{Call, Http, decided};

/// Returns all pages of a request.
pub(crate) async fn pages(call: Call) -> Vec<Value> {
    let mut pages = vec![decided(call.clone()).await.is(200).json()];
    loop {
        let page = pages.last().unwrap();
        let next = page.get("next").unwrap_or_else(|| panic!("{call:?}: no next: {page}"));
        let Some(cursor) = next.as_str() else { return pages };
        assert!(pages.len() < 10_000, "{call:?} does not end");
        let call = call.clone().query(&format!("cursor={cursor}"));
        pages.push(decided(call).await.is(200).json());
    }
}

/// Returns the names of a page's rows or keys, then its prefixes.
pub(crate) fn names_in(page: &Value) -> Vec<String> {
    let items = |member: &str| page[member].as_array().into_iter().flatten();
    let names = items("rows").map(|row| &row["row"]).chain(items("keys").map(|key| &key["key"]));
    names.chain(items("prefixes")).map(|name| name.as_str().unwrap().to_owned()).collect()
}

/// Returns [`names_in`] each page of a list.
pub(crate) async fn listed(call: Call) -> Vec<String> {
    pages(call).await.iter().flat_map(names_in).collect()
}

/// Adds up a member of all pages.
pub(crate) fn sum_of(pages: &[Value], member: &str) -> usize {
    let of = |page: &Value| page[member].as_u64().unwrap_or_else(|| panic!("no {member}: {page}"));
    pages.iter().map(of).sum::<u64>() as usize
}

/// Returns the number of rows that a list selects, by `count=true`.
pub(crate) async fn counted(call: Call) -> usize {
    sum_of(&pages(call.query("count=true")).await, "count")
}

/// Asserts that a list has exactly these names in both directions, and counts as many.
pub(crate) async fn check_by_name(call: Call, names: impl IntoIterator<Item = String>) {
    let mut names: Vec<_> = names.into_iter().collect();
    names.sort();
    // Several pages, however many names there are.
    let paged = call.clone().query(&format!("limit={}", names.len() / 3 + 1));
    assert_eq!(listed(paged.clone().query("order=name")).await, names, "{call:?}");
    names.reverse();
    assert_eq!(listed(paged.query("reverse=true")).await, names, "{call:?}");
    assert_eq!(counted(call.clone()).await, names.len(), "{call:?}");
}

/// Returns a batch that gives each row a cell, with the row's name as its value. In `kv` it writes keys.
pub(crate) fn put_rows(node: Http, table: &str, rows: impl IntoIterator<Item = impl AsRef<str>>) -> Call {
    let column = if table == "kv" { "value" } else { "c" };
    let put = |row: &str| json!({"op": "put", "table": table, "row": row, "column": column, "value": row});
    node.post("/batch", &rows.into_iter().map(|row| put(row.as_ref())).collect())
}

/// Sends a batch, and asserts that each of its operations is 200.
pub(crate) async fn all_applied(batch: Call) {
    let results = decided(batch).await.is(200).json();
    assert!(statuses(&results).iter().all(|status| *status == 200), "{results}");
}

/// Returns the status of each result of a batch or a transaction.
pub(crate) fn statuses(results: &Value) -> Vec<u64> {
    results.as_array().unwrap().iter().map(|result| result["status"].as_u64().unwrap()).collect()
}
