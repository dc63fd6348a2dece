//! Cells and flat keys, from socket to model and back.

use quoring_api::command::KV_TABLE;

use super::*;

#[tokio::test]
async fn a_value_comes_back_as_it_was_stored() {
    let server = Server::start().await;
    let body = b"\x00\xff any bytes";
    let put = server.send("PUT", "/data/t/r/c", &[("content-type", "image/x")], body).await.ok();
    assert_eq!((put.text(), put.header("etag")), ("OK", Some("\"1\"")));
    let get = server.get("/data/t/r/c").await.ok();
    assert_eq!(get.body, body);
    for (name, value) in [
        ("etag", "\"1\""),
        ("content-type", "image/x"),
        ("x-content-type-options", "nosniff"),
        ("last-modified", "Thu, 01 Jan 2026 00:00:00 GMT"),
        ("cache-control", "no-cache, no-transform"),
    ] {
        assert_eq!(get.header(name), Some(value), "{name}");
    }
    assert_eq!(get.header("quoring-staleness-ms"), None);
    assert_eq!(get.header("quoring-expires"), None);

    let head = server.send("HEAD", "/data/t/r/c", &[], b"").await.ok();
    assert!(head.body.is_empty());
    assert_eq!(head.header("content-length"), Some("12"));
    assert_eq!(head.header("etag"), Some("\"1\""));

    server.put("/data/t/r/c", b"").await.ok();
    let empty = server.get("/data/t/r/c").await.ok();
    assert!(empty.body.is_empty());
    assert_eq!(empty.header("content-type"), Some("application/octet-stream"));

    assert_eq!(server.delete("/data/t/r/c").await.ok().text(), "OK");
    server.get("/data/t/r/c").await.problem(404);
    let again = server.put("/data/t/r/c", b"again").await.ok();
    assert_eq!(again.header("etag"), Some("\"4\""), "versions go on over a delete");
}

#[tokio::test]
async fn a_flat_key_is_a_cell() {
    let server = Server::start().await;
    server.put("/kv/a%2Fb", b"one").await.ok();
    assert_eq!(server.get(&format!("/data/{KV_TABLE}/a%2Fb/value")).await.ok().text(), "one");
    server.put("/data/kv/k/value", b"two").await.ok();
    assert_eq!(server.get("/kv/k").await.ok().text(), "two");
    server.delete("/kv/k").await.ok();
    for absent in [server.delete("/kv/k").await, server.get("/kv/k").await] {
        assert_eq!(absent.problem(404)["detail"], "the key does not exist");
    }
}

#[tokio::test]
async fn a_flat_key_may_have_slashes() {
    let server = Server::start().await;
    for (path, encoded) in [
        ("a/b", "a%2Fb"),
        ("a/", "a%2F"),
        ("/a", "%2Fa"),
        ("/", "%2F"),
        ("a//b", "a%2F%2Fb"),
        ("a/../b/.", "a%2F..%2Fb%2F."),
        ("a%2Fb/%00+", "a%2Fb%2F%00+"),
    ] {
        server.put(&format!("/kv/{path}"), path.as_bytes()).await.ok();
        assert_eq!(server.get(&format!("/data/kv/{encoded}/value")).await.ok().text(), path);
        assert_eq!(server.get(&format!("/kv/{encoded}")).await.ok().text(), path);
        server.send("HEAD", &format!("/kv/{path}"), &[], b"").await.ok();
        let other = server.send("POST", &format!("/kv/{path}"), &[], b"").await;
        other.problem(405);
        assert_eq!(other.header("allow"), server.post("/kv/a", "").await.header("allow"));
        server.delete(&format!("/kv/{path}")).await.ok();
        assert_eq!(server.get(&format!("/kv/{path}")).await.problem(404)["detail"], "the key does not exist");
    }
    server.put("/kv/a/%zz", b"").await.problem(400);
    server.put(&format!("/kv/{}", "x/".repeat(512)), b"").await.ok();
    server.put(&format!("/kv/{}x", "x/".repeat(512)), b"").await.problem(400);
}

#[tokio::test]
async fn names_are_taken_raw() {
    let server = Server::start().await;
    for (index, name) in
        ["..", "%2E%2E%2F..", ".", "%00", "a+b", "%20", "%E2%82%AC", "%e2%82%ac%25"].iter().enumerate()
    {
        let value = index.to_string();
        server.put(&format!("/data/{name}/{name}/{name}"), value.as_bytes()).await.ok();
        assert_eq!(server.get(&format!("/data/{name}/{name}/{name}")).await.ok().text(), value);
    }
    assert_eq!(server.get("/data/%2e%2e%2f%2E%2E/%2e%2e%2f../..%2f..").await.ok().text(), "1");
    assert_eq!(server.get("/data").await.ok().json()["tables"].as_array().unwrap().len(), 8);
    for bad in [
        "/kv/",
        "/kv/%",
        "/kv/%zz",
        "/kv/%ff",
        "/data/t//c",
        "/data//r/c",
        "/data/t/r/",
        "/data/",
        "/data/t/",
    ] {
        server.get(bad).await.problem(400);
    }
    server.put(&format!("/kv/{}", "x".repeat(1_025)), b"").await.problem(400);
    server.put(&format!("/kv/{}", "x".repeat(1_024)), b"").await.ok();
    server.put("/data/a/b/c/d", b"").await.problem(404);
}

#[tokio::test]
async fn missing_part_is_named() {
    let server = Server::start().await;
    server.put("/data/t/r/c", b"v").await.ok();
    // Rows of every shard: a table without rows in one of them still exists.
    for (target, missing) in (0..16)
        .map(|index| (format!("/data/t/other{index}/c"), "row"))
        .chain([
            ("/data/t/r/d".into(), "column"),
            ("/data/u/r/c".into(), "table"),
            ("/data/t/s".into(), "row"),
        ])
        .chain([("/data/u/r".into(), "table"), ("/data/u".into(), "table")])
    {
        assert_eq!(server.get(&target).await.problem(404)["missing"], missing, "{target}");
        if target != "/data/u" {
            assert_eq!(server.delete(&target).await.problem(404)["missing"], missing, "{target}");
        }
    }
    let group = |row: &str| server.model.locate(row).unwrap().group;
    let elsewhere = (0..).map(|index| format!("row{index}")).find(|row| group(row) != group("r")).unwrap();
    server.model.fail(group("r").0, Error::Unavailable("no majority".into()));
    assert_eq!(server.get(&format!("/data/u/{elsewhere}/c")).await.problem(404)["missing"], "row");
}

#[tokio::test]
async fn a_lagging_replica_does_not_name_the_missing_part() {
    let server = Server::start().await;
    server.put("/data/t/other/c", b"v").await.ok();
    server.model.lag();
    server.put("/data/t/r/c", b"v").await.ok();
    assert_eq!(server.delete("/data/t/r/d").await.problem(404)["missing"], "column");
}

#[tokio::test]
async fn a_random_key_of_a_leased_write_is_not_claimed_and_applies_once() {
    for path in ["/kv/k", "/locks/l"] {
        let server = Server::start().await;
        let lease = server.post("/leases?ttl=1h", "").await.json();
        let target = format!("{path}?lease={}", lease["id"].as_str().unwrap());
        let send = async |prefer| {
            let before = server.model.proposals();
            let answer =
                server.send("PUT", &target, &[("idempotency-key", "k"), ("prefer", prefer)], b"v").await.ok();
            (server.model.proposals() - before, answer.header("etag").map(str::to_owned), answer.body)
        };
        let (proposals, etag, body) = send("random-key").await;
        assert_eq!(send("handling=strict").await, (proposals + 1, etag, body), "{path}");
    }
}

#[tokio::test]
async fn a_repeat_with_a_random_key_does_not_replay_a_lost_lock() {
    let server = Server::start().await;
    let lease = server.post("/leases?ttl=1h", "").await.json();
    let target = format!("/locks/l?lease={}", lease["id"].as_str().unwrap());
    let headers = [("idempotency-key", "k"), ("prefer", "random-key")];
    server.send("PUT", &target, &headers, b"").await.ok();
    server.delete(&target).await.ok();
    assert_eq!(server.send("PUT", &target, &headers, b"").await.status, 423);
}

#[tokio::test]
async fn a_revocation_removes_the_cells_that_a_lagging_replica_lacks() {
    for known in [0, 1] {
        let server = Server::start().await;
        let lease = server.post("/leases?ttl=1h", "").await.json();
        let id = lease["id"].as_str().unwrap();
        for cell in 0..2 {
            if cell == known {
                server.model.lag();
            }
            server.put(&format!("/kv/{cell}?lease={id}"), b"v").await.ok();
        }
        assert_eq!(server.delete(&format!("/leases/{id}")).await.status, 200);
        server.get("/kv/0").await.problem(404);
        server.get("/kv/1").await.problem(404);
    }
}

#[tokio::test]
async fn writes_keep_their_conditions() {
    let server = Server::start().await;
    let put = async |name: &str, value: &str| server.send("PUT", "/kv/k", &[(name, value)], b"v").await;
    let failed = put("If-Match", "*").await;
    failed.problem(412);
    assert_eq!(failed.header("etag"), None, "an absent cell has no tag");
    put("If-None-Match", "*").await.ok();
    let failed = put("If-None-Match", "*").await;
    failed.problem(412);
    assert_eq!(failed.header("etag"), Some("\"1\""));
    put("If-Match", "\"1\"").await.ok();
    assert_eq!(put("If-Match", "\"1\"").await.header("etag"), Some("\"2\""));
    put("If-Match", "W/\"2\"").await.problem(412);
    put("If-Match", "\"9\", \"2\"").await.ok();
    put("If-None-Match", "\"3\"").await.problem(412);
    put("If-None-Match", "W/\"3\"").await.problem(412);
    put("If-None-Match", "\"2\"").await.ok();
    put("If-Match", "4").await.problem(400);
    put("If-Unmodified-Since", "Thu, 01 Jan 2026 00:00:00 GMT").await.problem(400);

    let both = async |version: &str| {
        server.send("PUT", "/kv/k", &[("if-match", "*"), ("if-none-match", version)], b"w").await
    };
    both("\"4\"").await.problem(412);
    both("\"3\"").await.ok();

    let delete = async |version: &str| server.send("DELETE", "/kv/k", &[("if-match", version)], b"").await;
    delete("\"4\"").await.problem(412);
    delete("\"5\"").await.ok();
    delete("\"5\"").await.problem(412);
    assert_eq!(server.send("DELETE", "/kv/k", &[("if-match", "*")], b"").await.header("etag"), None);
}

#[tokio::test]
async fn reads_keep_their_conditions() {
    let server = Server::start().await;
    server.put("/kv/k", b"v").await.ok();
    for method in ["GET", "HEAD"] {
        let read = async |name: &str, value: &str| server.send(method, "/kv/k", &[(name, value)], b"").await;
        let unchanged = read("If-None-Match", "W/\"1\", \"7\"").await;
        assert_eq!((unchanged.status, unchanged.header("etag")), (304, Some("\"1\"")));
        assert!(unchanged.body.is_empty());
        assert_eq!(unchanged.header("content-length"), None, "{method}");
        assert_eq!(read("If-None-Match", "*").await.status, 304);
        assert_eq!(read("If-None-Match", "\"2\"").await.status, 200);
        assert_eq!(read("If-Match", "\"1\"").await.status, 200);
        let failed = read("If-Match", "\"2\"").await;
        assert_eq!((failed.status, failed.header("etag")), (412, Some("\"1\"")));
        assert_eq!(read("If-Modified-Since", "Fri, 01 Jan 2100 00:00:00 GMT").await.status, 200);
    }
    let absent = server.send("GET", "/kv/other", &[("if-none-match", "*")], b"").await;
    absent.problem(404);
}

#[tokio::test]
async fn an_expired_cell_is_absent() {
    let server = Server::start().await;
    server.put("/kv/k?ttl=500ms", b"v").await.ok();
    server.model.advance_ms(499);
    for known in ["\"0\"", "*"] {
        let read = server.send("GET", "/kv/k", &[("if-none-match", known)], b"").await;
        assert!(read.header("quoring-expires").is_some_and(|left| left.ends_with("ms")), "{read:?}");
    }
    server.model.advance_ms(1);
    assert_eq!(server.get("/kv/k").await.problem(404)["missing"], "table");
    server.send("PUT", "/kv/k", &[("if-none-match", "*")], b"v").await.ok();
    for bad in ["0s", "5", "-1s", "x", "", "1y"] {
        server.put(&format!("/kv/k?ttl={bad}"), b"v").await.problem(400);
    }
}

#[tokio::test]
async fn a_patch_sets_the_ttl_alone() {
    let server = Server::start().await;
    let patch =
        async |target: &str, headers: &[(&str, &str)]| server.send("PATCH", target, headers, b"").await;
    for path in ["/kv/k", "/data/t/r/c"] {
        patch(&format!("{path}?ttl=1h"), &[]).await.problem(404);
        let put = server.put(&format!("{path}?ttl=500ms"), b"v").await.ok();
        let etag = put.header("etag").unwrap().to_owned();
        let touched = patch(&format!("{path}?ttl=1000ms"), &[("if-match", &etag)]).await.ok();
        assert_eq!((touched.text(), touched.header("etag")), ("OK", Some(&*etag)));
        server.model.advance_ms(999);
        assert_eq!(server.get(path).await.ok().header("etag"), Some(&*etag));
        patch(&format!("{path}?ttl=none"), &[]).await.ok();
        server.model.advance_ms(3_600_000);
        let kept = server.get(path).await.ok();
        assert_eq!((kept.text(), kept.header("quoring-expires")), ("v", None));
        patch(&format!("{path}?ttl=1s"), &[("if-match", "\"99\"")]).await.problem(412);
        for bad in ["", "?ttl=", "?ttl=0s", "?ttl=None", "?ttl=1s&ttl=1s"] {
            patch(&format!("{path}{bad}"), &[]).await.problem(400);
        }
        let value = server.send("PATCH", &format!("{path}?ttl=1s"), &[], b"new").await;
        assert!(value.problem(400)["detail"].as_str().unwrap().contains("PUT"));
        let chunked = format!(
            "PATCH {path}?ttl=1s HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\
             Transfer-Encoding: chunked\r\n\r\n1\r\nx\r\n0\r\n\r\n"
        );
        server.raw(chunked.as_bytes()).await.problem(400);
        assert_eq!(server.get(path).await.ok().header("quoring-expires"), None);
    }
}

#[tokio::test]
async fn a_repeat_gives_the_first_answer() {
    let server = Server::start().await;
    let put = async |target: &str, key: &str, body: &str| {
        server.send("PUT", target, &[("Idempotency-Key", key)], body.as_bytes()).await
    };
    put("/kv/k", "one", "a").await.ok();
    server.put("/kv/k", b"b").await.ok();
    assert_eq!(put("/kv/k", "one", "a").await.ok().header("etag"), Some("\"1\""));
    assert_eq!(put("/kv/%6b", "one", "a").await.ok().header("etag"), Some("\"1\""), "the same path");
    assert_eq!(server.get("/kv/k").await.ok().text(), "b");
    put("/kv/k", "one", "c").await.problem(422);
    put("/kv/k?ttl=5s", "one", "a").await.problem(422);
    put("/kv/k", "two", "c").await.ok();

    let delete = async || server.send("DELETE", "/kv/k", &[("Idempotency-Key", "one")], b"").await;
    delete().await.ok();
    server.put("/kv/k", b"d").await.ok();
    delete().await.ok();
    assert_eq!(server.get("/kv/k").await.ok().text(), "d");
    let failing =
        async || server.send("PUT", "/kv/k", &[("Idempotency-Key", "x"), ("if-match", "\"1\"")], b"").await;
    let first = failing().await;
    first.problem(412);
    server.delete("/kv/k").await.ok();
    assert_eq!(failing().await.header("etag"), first.header("etag"));
    put("/kv/k", "", "a").await.problem(400);
}

#[tokio::test]
async fn stale_reads_report_their_age() {
    let server = Server::start().await;
    server.put("/kv/k", b"v").await.ok();
    let stale = server.get("/kv/k?consistency=stale").await.ok();
    stale.tells_its_age();
    let absent = server.get("/kv/none?consistency=stale").await;
    absent.problem(404);
    absent.tells_its_age();
    let known = server.send("GET", "/kv/k?consistency=stale", &[("if-none-match", "*")], b"").await;
    assert_eq!(known.status, 304);
    known.tells_its_age();
    server.get("/kv/k?consistency=eventual").await.problem(400);
}

#[tokio::test]
async fn cluster_errors_map_to_statuses() {
    let server = Server::start().await;
    let group = server.model.locate("k").unwrap().group.0;
    for (error, status, retry) in [
        (Error::Unavailable("no majority".into()), 503, Some("2")),
        (Error::NotLeader { leader: None }, 503, Some("2")),
        (Error::Busy("the queue is full".into()), 429, Some("1")),
        (Error::Unknown("no answer".into()), 504, None),
        (Error::Refused("the first is under way".into()), 409, None),
    ] {
        for (method, body) in [("PUT", "v"), ("GET", ""), ("DELETE", "")] {
            // A served request ends the outage before, whose length would add to the wait.
            server.model.heal();
            server.get("/kv/k").await.problem(404);
            server.model.fail(group, error.clone());
            let response = server.send(method, "/kv/k", &[], body.as_bytes()).await;
            response.problem(status);
            assert_eq!(response.header("retry-after"), retry);
        }
    }
    server.model.heal();
    server.get("/kv/k").await.problem(404);
    server.model.forget_map();
    server.put("/kv/k", b"v").await.problem(503);
}

#[tokio::test]
async fn silent_cluster_gets_a_timeout_response() {
    let server = Server::start().await;
    server.model.set(|settings| settings.request_timeout_ms = 10);
    server.model.fall_silent();
    server.put("/kv/k", b"v").await.problem(504);
    server.get("/kv/k").await.problem(503);
    server.get("/ping?id=a&port=1").await.problem(504);
}

#[tokio::test]
async fn a_touch_may_have_a_chunked_body_if_that_is_empty() {
    let server = Server::start().await;
    server.put("/kv/k", b"v").await.ok();
    let head =
        "PATCH /kv/k?ttl=1m HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nTransfer-Encoding: chunked";
    server.raw(format!("{head}\r\n\r\n1\r\nx\r\n0\r\n\r\n").as_bytes()).await.problem(400);
    assert_eq!(server.get("/kv/k").await.header("quoring-expires"), None);
    server.raw(format!("{head}\r\n\r\n0\r\n\r\n").as_bytes()).await.ok();
    assert!(server.get("/kv/k").await.header("quoring-expires").is_some());
}
