//! Where a list begins and ends, and how much its requests ask for.

use quoring_api::command::MAX_NAME_BYTES;
use serde_json::json;

use super::{script::*, *};

fn page(names: &[&str], next: Option<&str>) -> Answer {
    let keys = Vec::from_iter(names.iter().map(|key| json!({ "key": key, "version": 1 })));
    ok(json!({ "keys": keys, "next": next }))
}

async fn drain<T>(mut scan: Scan<T>) -> Vec<T> {
    let mut entries = Vec::new();
    while let Some(entry) = scan.next().await.unwrap() {
        entries.push(entry);
    }
    entries
}

#[tokio::test]
async fn no_request_asks_for_more_than_the_total_needs() {
    let (server, log) = scripted(&[page(&["b", "c"], Some("x")), page(&["d"], Some("y"))]).await;
    let (client, all) = (patient(&[&server]), ListOptions::new(&Names::all()));
    let entries = drain(client.list_keys(&all.clone().after("a").limit(2).total(3))).await;
    assert_eq!(Vec::from_iter(entries.iter().map(Entry::name)), ["b", "c", "d"]);
    assert_eq!(drain(client.scan_keys(&ScanOptions::default()).after("c").total(1)).await.len(), 1);
    client.page_of_keys(&all.clone().order(ListOrder::Reverse).after("e").total(5)).await.unwrap();
    client.page_of_keys(&all.clone().after(None).total(None)).await.unwrap();
    assert!(client.list_keys(&all.total(0)).next().await.unwrap_err().to_string().contains("at least 1"));
    let expected = [
        "GET /kv?order=name&from=a%00&limit=2",
        "GET /kv?order=name&from=a%00&limit=1&cursor=x",
        "GET /kv?order=name&from=c%00&limit=1",
        "GET /kv?order=name&reverse=true&to=e&limit=5",
        "GET /kv?order=name",
    ];
    assert_eq!(lines(&log), expected);
}

#[tokio::test]
async fn a_list_without_bounds_skips_the_earlier_names_of_an_older_node() {
    let tables = |names: &[&str]| ok(json!({ "tables": names, "next": "x" }));
    let (server, log) = scripted(&[tables(&["a"]), tables(&["b", "c"]), tables(&["d"])]).await;
    assert_eq!(drain(patient(&[&server]).list_tables().after("b").total(2)).await, ["c", "d"]);
    let further = "GET /data?after=b&limit=3&cursor=x";
    assert_eq!(lines(&log), ["GET /data?after=b&limit=2", further, further]);
    assert_eq!(log.lock().unwrap()[0].headers["prefer"], "handling=lenient");
}

#[test]
fn after_only_narrows_and_passes_a_whole_group() {
    let names = Names::prefix("app/").at_least("app/b").below("app/x");
    let forward = |name: &str| ListOptions::new(&names).after(name).delimiter("/").names();
    let backward =
        |name: &str| ListOptions::new(&names).after(name).delimiter("/").order(ListOrder::Reverse).names();
    assert_eq!([forward(""), forward("app/a"), backward(""), backward("b")], [(); 4].map(|()| names.clone()));
    assert_eq!(forward("app/db"), names.clone().at_least("app/db\0"));
    assert_eq!(
        [forward("app/db/"), forward("app/db/host")],
        [(); 2].map(|()| names.clone().at_least("app/db0"))
    );
    assert_eq!(backward("app/db/host"), names.clone().below("app/db0"));
    assert_eq!(backward("app/db/"), names.clone().below("app/db/"));
}

#[test]
fn the_bound_after_the_longest_name_is_no_longer() {
    let head = "a".repeat(MAX_NAME_BYTES - 2);
    for (end, expected) in [("bb", "bc"), ("b\x7f", "c")] {
        let options = ListOptions::new(&Names::all()).after(format!("{head}{end}").as_str());
        assert_eq!(options.names(), Names::all().at_least(format!("{head}{expected}")));
    }
}
