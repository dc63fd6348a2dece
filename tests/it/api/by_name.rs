//! Lists by name: order, direction, folders, values and counts.

use std::collections::BTreeSet;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use crate::harness::{
    Cluster, HEAL, all_applied, check_by_name, counted, eventually, listed, names_in, pages, put_rows, sum_of,
};

const NDJSON: &str = "application/x-ndjson";

/// Names around the delimiters, and names whose order as bytes differs from that as numbers, letters or
/// UTF-16.
const TREE: &str = "/ // /a B a a\0 a\0b a. a/ a// a/1 a/10 a/2 a/b a/b/ a/b/2 a/b/3 a/b/c/4 a/b0 a/c/1 \
                    a/\u{10ffff} a/\u{10ffff}/x a0 a::b a::b::c a:::d a:b ab/1 b/1 b/2 z é/1 é/2 éé \
                    \u{ffff} 😀/1 \u{10ffff} \u{10ffff}\u{10ffff} \u{10ffff}\u{10ffff}z";

/// The parameters `prefix`, `from`, `to` and `delimiter`; empty if absent.
type Selection = [&'static str; 4];

const SELECTIONS: [Selection; 16] = [
    ["", "", "", ""],
    ["a/", "", "", ""],
    ["", "a/10", "a0", ""],
    ["a", "a/b/", "b/2", ""],
    ["\u{10ffff}", "", "", ""],
    ["none", "", "", ""],
    ["", "", "", "/"],
    ["a", "", "", "/"],
    ["a/", "", "", "/"],
    ["a/b/", "", "", "/"],
    // Bounds inside a folder, and a folder whose rows are all outside the bounds.
    ["", "a/b/3", "b/2", "/"],
    ["a/", "a/b/d", "a/c/1", "/"],
    ["a", "", "", "::"],
    ["a:", "", "", "::"],
    ["", "", "", "\u{10ffff}"],
    ["", "", "", "\0"],
];

fn query(selection: Selection) -> String {
    let pairs = ["prefix", "from", "to", "delimiter"].into_iter().zip(selection);
    let pairs = pairs.filter(|(_, value)| !value.is_empty());
    let pairs =
        pairs.map(|(name, value)| format!("&{name}={}", utf8_percent_encode(value, NON_ALPHANUMERIC)));
    format!("order=name{}", pairs.collect::<String>())
}

/// Returns what the contract lists of [`TREE`], ascending: each name, and whether it is a prefix.
fn expected([prefix, from, to, delimiter]: Selection) -> Vec<(String, bool)> {
    let is_selected =
        |name: &&str| name.starts_with(prefix) && *name >= from && (to.is_empty() || *name < to);
    let fold = |name: &str| match name[prefix.len()..].find(delimiter).filter(|_| !delimiter.is_empty()) {
        Some(at) => (name[..prefix.len() + at + delimiter.len()].to_owned(), true),
        None => (name.to_owned(), false),
    };
    TREE.split(' ').filter(is_selected).map(fold).collect::<BTreeSet<_>>().into_iter().collect()
}

#[tokio::test]
async fn pages_streams_and_counts_follow_the_bytes_of_the_names() {
    let cluster = Cluster::shared().await;
    all_applied(put_rows(cluster.any(), "by-name", TREE.split(' '))).await;
    // The neighbours in the order of tables stay out.
    for table in ["by-nam", "by-name\0", "by-name0"] {
        all_applied(put_rows(cluster.any(), table, ["a/0", "a/neighbour/1", "zz"])).await;
    }
    let mut nodes = cluster.each().cycle();
    for (selection, reverse) in SELECTIONS.into_iter().flat_map(|one| [(one, false), (one, true)]) {
        let list = nodes.next().unwrap().get(format!("/data/by-name?{}", query(selection)));
        let mut wanted = expected(selection);
        if selection[3].is_empty() {
            assert_eq!(counted(list.clone().query(&format!("reverse={reverse}"))).await, wanted.len());
        }
        let list = list.query(&format!("reverse={reverse}"));
        if reverse {
            wanted.reverse();
        }
        for limit in [if wanted.len() > 15 { 7 } else { 1 }, 4, 1_000] {
            let mut rest = &wanted[..];
            for page in pages(list.clone().query(&format!("limit={limit}"))).await {
                let (found, context) = (names_in(&page), format!("{list:?}, limit {limit}: {page}"));
                assert!(found.len() <= limit.min(rest.len()), "{context}");
                let mut next = rest.split_off(..found.len()).unwrap().to_vec();
                let rows = next.iter().filter(|(_, is_prefix)| !is_prefix).count();
                assert_eq!(page["rows"].as_array().unwrap().len(), rows, "{context}");
                assert_eq!(page["prefixes"].is_array(), !selection[3].is_empty(), "{context}");
                next.sort_by_key(|(_, is_prefix)| *is_prefix);
                assert!(next.iter().map(|(name, _)| name).eq(&found), "{context}, not {next:?}");
            }
            assert!(rest.is_empty(), "{list:?}, limit {limit} lacks {rest:?}");
        }

        let stream = list.clone().header("accept", NDJSON).await.is(200).text();
        let mut lines: Vec<Value> = stream.lines().map(|line| line.parse().unwrap()).collect();
        assert_eq!(lines.pop(), Some(json!({"end": {"count": wanted.len(), "next": null}})), "{list:?}");
        assert_eq!(lines.len(), wanted.len(), "{list:?}: {stream}");
        for (line, (name, is_prefix)) in lines.iter().zip(&wanted) {
            if *is_prefix {
                assert_eq!(*line, json!({"prefix": name}), "{list:?}");
            } else {
                assert_eq!([&line["row"], &line["columns"]["c"]["value"]], [name, name], "{list:?}");
            }
        }
    }
}

#[tokio::test]
async fn keys_are_folded_and_shown_with_their_values() {
    let cluster = Cluster::shared().await;
    let node = cluster.any();
    let version = node.put("/kv/folded/1", "one").await.is(200).version();
    node.put("/kv/folded/b/2?ttl=1h", vec![0xff, 0]).header("content-type", "a/b").await.is(200);
    node.put("/kv/folded/b/3", "").await.is(200);
    // A row without the column `value` is not a key: it gives no name, no prefix and no count.
    for row in ["folded%2F0", "folded%2Fc%2F1"] {
        node.put(format!("/data/kv/{row}/other"), "x").await.is(200);
    }
    node.put("/data/kv/folded%2F1/other", "x").await.is(200);
    let key = json!({"key": "folded/1", "version": version});
    for node in cluster.each() {
        let page = node.get("/kv?prefix=folded/&delimiter=/").await.is(200).json();
        assert_eq!(page, json!({"keys": [key], "prefixes": ["folded/b/"], "next": null}));
        let count = node.get("/kv?prefix=folded/&count=true").await.is(200).json();
        assert_eq!(count, json!({"count": 3, "next": null}));
    }
    assert_eq!(counted(node.get("/data/kv?prefix=folded/")).await, 5);
    assert_eq!(listed(node.get("/kv?prefix=folded/&reverse=true&limit=1")).await[0], "folded/b/3");
    for order in ["name", "ring"] {
        let page = node.get(format!("/kv?prefix=folded/&values=true&order={order}")).await.is(200).json();
        assert_eq!(names_in(&page).len(), 3, "{page}");
        for key in page["keys"].as_array().unwrap() {
            let row = format!("/data/kv/{}", key["key"].as_str().unwrap().replace('/', "%2F"));
            let mut cell = node.get(row).await.is(200).json()["columns"]["value"].take();
            cell["key"] = key["key"].clone();
            assert_eq!(*key, cell);
        }
        let page = node.get(format!("/kv?prefix=folded/1&values=false&order={order}")).await.is(200).json();
        assert_eq!(page, json!({"keys": [key], "next": null}));
    }
}

#[tokio::test]
async fn a_row_is_listed_whole_and_counts_once() {
    let node = Cluster::shared().await.any();
    for row in ["r1", "r2"] {
        let columns = json!({"a": "1", "b": {"base64": "/w=="}, "c": {"value": "3", "content_type": "a/b"}});
        node.patch(format!("/data/by-name-wide/{row}?ttl=1h"), &columns).await.is(200);
    }
    for values in ["values=true", "values=false"] {
        let mut rows = Vec::new();
        for row in ["r2", "r1"] {
            let read = node.get(format!("/data/by-name-wide/{row}?{values}")).await.is(200).json();
            rows.push(json!({"row": row, "columns": read["columns"]}));
        }
        let page = node.get(format!("/data/by-name-wide?reverse=true&{values}")).await.is(200).json();
        assert_eq!(page, json!({"rows": rows, "next": null}));
    }
    check_by_name(node.get("/data/by-name-wide"), ["r1".into(), "r2".into()]).await;
    for query in ["order=name", "delimiter=/", "reverse=true"] {
        assert_eq!(node.get(format!("/data/by-name-none?{query}")).await.problem(404)["missing"], "table");
    }
}

#[tokio::test]
async fn only_live_rows_give_names_prefixes_and_counts() {
    let node = Cluster::shared().await.any();
    let rows = ["cell/1", "kept/1", "kept/2", "overwritten/1", "row/1", "touched/1"];
    all_applied(put_rows(node, "by-name-live", rows)).await;
    let path = |row: &str| format!("/data/by-name-live/{row}%2F1");
    node.delete(format!("{}/c", path("cell"))).await.is(200);
    node.delete(path("row")).await.is(200);
    node.delete(path("kept")).await.is(200);
    node.put(format!("{}/c?ttl=1ms", path("overwritten")), "").await.is(200);
    node.call("PATCH", format!("{}/c?ttl=1ms", path("touched"))).await.is(200);
    // One live cell keeps its row.
    node.put(format!("{}/a?ttl=1ms", path("partly")), "").await.is(200);
    node.put(format!("{}/b", path("partly")), "").await.is(200);
    for row in ["overwritten", "touched"] {
        eventually("a cell expires", HEAL, async || {
            (node.get(path(row)).await.status == 404).then_some(()).ok_or_else(String::new)
        })
        .await;
    }
    assert_eq!(listed(node.get("/data/by-name-live?delimiter=/")).await, ["kept/", "partly/"]);
    assert_eq!(listed(node.get("/data/by-name-live?delimiter=/&reverse=true")).await, ["partly/", "kept/"]);
    check_by_name(node.get("/data/by-name-live"), ["kept/2".into(), "partly/1".into()]).await;
}

#[tokio::test]
async fn a_long_list_has_pages_of_the_default_size() {
    let node = Cluster::shared().await.any();
    let names: Vec<_> = (0..1_200).map(|n| format!("long-{n:04}")).collect();
    all_applied(put_rows(node, "by-name-long", &names)).await;
    let all = pages(node.get("/data/by-name-long?order=name")).await;
    assert_eq!(all.iter().map(names_in).collect::<Vec<_>>(), [&names[..1_000], &names[1_000..]]);
    let counts = pages(node.get("/data/by-name-long?count=true&from=long-0100")).await;
    assert!(counts.iter().all(|page| page.as_object().unwrap().len() == 2), "{counts:?}");
    assert_eq!(sum_of(&counts, "count"), 1_100);

    // A stream that its limit has ended goes on from its cursor.
    let stream = node.get("/data/by-name-long?reverse=true&limit=1150").header("accept", NDJSON);
    let end: Value = stream.await.is(200).text().lines().last().unwrap().parse().unwrap();
    assert_eq!(end["end"]["count"], 1_150);
    let rest = format!("/data/by-name-long?reverse=true&cursor={}", end["end"]["next"].as_str().unwrap());
    assert!(names_in(&node.get(rest).await.is(200).json()).iter().eq(names[..50].iter().rev()));

    // A few rows of many still come in ring order, unless the request says otherwise.
    for order in ["", "&order=ring", "&limit=3"] {
        let mut positions = Vec::new();
        for row in listed(node.get(format!("/data/by-name-long?prefix=long-012{order}"))).await {
            let ring = node.get(format!("/ring?row={row}")).await.is(200).json();
            positions.push(ring["position"].as_str().unwrap().to_owned());
        }
        assert!(positions.len() == 10 && positions.is_sorted_by(|a, b| a < b), "{positions:?}");
    }
}

#[tokio::test]
async fn a_lasting_row_appears_once_while_others_come_and_go() {
    let cluster = Cluster::shared().await;
    let lasting: Vec<_> = (0..20).map(|n| format!("{n:02}")).collect();
    all_applied(put_rows(cluster.any(), "by-name-busy", &lasting)).await;
    let (mut seen, mut cursor) = (Vec::new(), String::new());
    for (turn, node) in cluster.each().cycle().enumerate() {
        let page = node.get(format!("/data/by-name-busy?order=name&limit=4{cursor}")).await.is(200).json();
        seen.extend(names_in(&page));
        let Some(next) = page["next"].as_str() else { break };
        cursor = format!("&cursor={next}");
        let last = seen.last().unwrap().clone();
        all_applied(put_rows(node, "by-name-busy", [format!("-{turn}"), format!("{last}-"), "19".into()]))
            .await;
        // The cursor outlives the row at which the page has ended.
        node.delete(format!("/data/by-name-busy/{last}")).await.is(200);
    }
    assert!(seen.is_sorted_by(|a, b| a < b), "{seen:?}");
    seen.retain(|name| !name.contains('-'));
    assert_eq!(seen, lasting);
}

#[tokio::test]
async fn contradictions_and_cursors_of_other_lists_are_refused() {
    let node = Cluster::shared().await.any();
    let rows = ["refused/a/1", "refused/b-1", "refused/c/1", "refused/d-1"];
    for (table, list) in [("kv", "/kv?prefix=refused/"), ("by-name-bad", "/data/by-name-bad?prefix=refused/")]
    {
        all_applied(put_rows(node, table, rows)).await;
        for query in [
            "order=size",
            "order=NAME",
            "order=name&order=name",
            "reverse=yes",
            "count=1",
            "values=some",
            "delimiter=%ff",
            "order=ring&reverse=true",
            "order=ring&delimiter=/",
            "order=ring&count=true",
            "count=true&delimiter=/",
            "count=true&limit=5",
            "order=name&limit=0",
            "order=name&limit=10001",
            "order=name&cursor=x",
        ] {
            node.get(list).query(query).await.problem(400);
        }
        let kinds = ["order=ring", "order=name", "reverse=true", "delimiter=/", "delimiter=-"];
        for made_by in kinds {
            let page = node.get(list).query(made_by).query("limit=1").await.is(200).json();
            let cursor = format!("cursor={}", page["next"].as_str().unwrap());
            for used_by in kinds {
                let status = if used_by == made_by { 200 } else { 400 };
                node.get(list).query(used_by).query(&cursor).await.is(status);
            }
            node.get("/data/by-name-other").query(made_by).query(&cursor).await.problem(400);
        }
    }
    node.get("/data/by-name-bad?count=true").header("accept", NDJSON).await.problem(400);
}
