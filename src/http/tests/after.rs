//! `after` in every list by name, and the bound behind a name of the greatest length.

use std::collections::BTreeSet;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use quoring_api::command::MAX_NAME_BYTES;
use serde_json::{Value, json};

use super::Server;

fn encoded(name: &str) -> String {
    utf8_percent_encode(name, NON_ALPHANUMERIC).to_string()
}

/// Returns a server that has each name as a key, a row of the table `t`, a column of the row `r` of `wide`,
/// and a table.
async fn server_with(names: &BTreeSet<String>) -> Server {
    let server = Server::start().await;
    server.model.build_indexes();
    let cells = names.iter().flat_map(|name| {
        let name = name.as_str();
        [["kv", name, "value"], ["t", name, "c"], ["wide", "r", name], [name, "r", "c"]]
    });
    let put = |[table, row, column]: [&str; 3]| json!({ "op": "put", "table": table, "row": row, "column": column, "value": "v" });
    server.post("/batch", &cells.map(put).collect::<Value>().to_string()).await.ok();
    server
}

fn odd_names() -> BTreeSet<String> {
    let short = ["\0", "a", "a\0", "a b+&", "a/", "a/1", "a/b/2", "a0", "é", "\u{10ffff}", "\u{10ffff}/x"];
    short.map(String::from).into_iter().chain(["m".repeat(MAX_NAME_BYTES), "n".into()]).collect()
}

/// Returns the items of all pages of a list, and sorts those of each page.
async fn items(server: &Server, list: &str, reverse: bool) -> Vec<String> {
    let (mut all, mut target) = (Vec::new(), list.to_owned());
    loop {
        let page = server.get(&target).await.ok().json();
        let of = |member: &str| page[member].as_array().into_iter().flatten();
        let names = of("keys").map(|key| &key["key"]).chain(of("rows").map(|row| &row["row"]));
        let names =
            names.chain(of("prefixes")).chain(of("tables")).map(|name| name.as_str().unwrap().to_owned());
        let columns = page["columns"].as_object().into_iter().flat_map(|columns| columns.keys().cloned());
        let mut names: Vec<_> = names.chain(columns).collect();
        names.sort_by(|a, b| if reverse { b.cmp(a) } else { a.cmp(b) });
        all.extend(names);
        let Some(cursor) = page["next"].as_str() else { return all };
        target = format!("{list}&cursor={cursor}");
    }
}

#[tokio::test]
async fn keys_and_rows_begin_behind_any_item_in_both_directions() {
    let names = odd_names();
    let server = server_with(&names).await;
    for (path, delimiter) in [("/kv", ""), ("/kv", "/"), ("/data/t", ""), ("/data/t", "/")] {
        let item = |name: &String| match name.find('/').filter(|_| !delimiter.is_empty()) {
            Some(at) => name[..=at].to_owned(),
            None => name.clone(),
        };
        let all: BTreeSet<_> = names.iter().map(item).collect();
        for after in &names {
            let list = format!("{path}?delimiter={delimiter}&after={}", encoded(after));
            let above: Vec<_> = all.iter().filter(|item| *item > after).cloned().collect();
            assert_eq!(items(&server, &format!("{list}&limit=5"), false).await, above, "{list}");
            let below: Vec<_> = all.iter().rev().filter(|item| *item < after).cloned().collect();
            assert_eq!(items(&server, &format!("{list}&limit=5&reverse=true"), true).await, below, "{list}");
        }
    }
}

#[tokio::test]
async fn tables_and_columns_begin_behind_any_name() {
    let names = odd_names();
    let server = server_with(&names).await;
    let tables = names.iter().cloned().chain(["kv", "t", "wide"].map(String::from)).collect();
    for (path, all) in [("/data", &tables), ("/data/wide/r", &names)] {
        for after in &names {
            let above: Vec<_> = all.iter().filter(|name| *name > after).cloned().collect();
            for limit in ["", "&limit=5"] {
                let list = format!("{path}?after={}{limit}", encoded(after));
                assert_eq!(items(&server, &list, false).await, above, "{list}");
            }
        }
    }
    for missing in ["/data/wide/none?after=a", "/data/none?after=a", "/data/none?after=a&count=true"] {
        server.get(missing).await.problem(404);
    }
}

#[tokio::test]
async fn it_combines_with_bounds_counts_and_streams() {
    let server = server_with(&["a/1", "a/2", "a/3", "a/4", "b"].map(String::from).into()).await;
    for (query, expected) in [
        ("prefix=a/&after=a/2", &["a/3", "a/4"][..]),
        ("from=a/3&after=a/1&to=b", &["a/3", "a/4"]),
        ("from=a/1&after=a/1&to=a/3", &["a/2"]),
        ("prefix=a/&after=b", &[]),
        ("after=&order=ring&prefix=b", &["b"]),
    ] {
        assert_eq!(items(&server, &format!("/data/t?{query}"), false).await, expected, "{query}");
    }
    for (query, count) in [("after=a/1", 4), ("after=a/3&reverse=true", 2), ("after=b", 0)] {
        assert_eq!(server.get(&format!("/data/t?count=true&{query}")).await.ok().json()["count"], count);
    }
    for (list, count) in [("/kv?after=a/3", 2), ("/data/t?after=b", 0), ("/data?after=kv", 2)] {
        let stream = server.send("GET", list, &[("accept", "application/x-ndjson")], b"").await.ok();
        let last: Value = serde_json::from_str(stream.text().lines().last().unwrap()).unwrap();
        assert_eq!(last["end"]["count"], count, "{list}");
    }
    assert!(server.get("/kv?after=a&order=ring").await.problem(400).to_string().contains("'after'"));
    for range in ["/kv?prefix=a/&after=a/2", "/data/t?all=true&after=a/2", "/data/t?after=a/2"] {
        assert!(server.delete(range).await.problem(400).to_string().contains("'after'"), "{range}");
    }
    assert_eq!(items(&server, "/kv?prefix=a/", false).await.len(), 4);
}

#[tokio::test]
async fn a_bound_may_lie_behind_the_longest_name() {
    let longest = "m".repeat(MAX_NAME_BYTES);
    let server = server_with(&["a".into(), longest.clone(), "n".into()].into()).await;
    for list in ["/kv?order=ring", "/kv?order=name", "/data/t?order=ring&limit=1"] {
        assert_eq!(items(&server, &format!("{list}&from={longest}%00"), false).await, ["n"]);
        assert_eq!(items(&server, &format!("{list}&from=b&to={longest}%00"), false).await, [&*longest]);
    }
    for query in [format!("from={longest}m"), format!("to={longest}%00%00"), format!("after={longest}m")] {
        server.get(&format!("/kv?{query}")).await.problem(400);
    }
    assert_eq!(server.delete(&format!("/kv?from={longest}%00")).await.ok().json()["deleted"], 1);
}

#[tokio::test]
async fn an_empty_one_begins_a_list_by_name() {
    let names = odd_names();
    let server = server_with(&names).await;
    for list in ["/kv?after=", "/data/t?after=&limit=5"] {
        assert_eq!(items(&server, list, false).await, Vec::from_iter(names.clone()), "{list}");
    }
}

#[tokio::test]
async fn a_list_that_only_ascends_refuses_it_in_reverse() {
    let server = server_with(&["a".into()].into()).await;
    for path in ["/data", "/data/wide/r", "/leases", "/locks"] {
        for after in ["", "b"] {
            let problem = server.get(&format!("{path}?reverse=true&after={after}")).await.problem(400);
            assert!(problem.to_string().contains("only ascends"), "{path}: {problem}");
        }
    }
    server.get("/data?reverse=true").await.ok();
    server.get("/data/wide/r?reverse=false&after=0").await.ok();
}
