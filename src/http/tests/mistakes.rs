//! A request does what it says, or nothing: parameters and headers that a write would ignore, and operands of
//! the wrong kind.

use super::{ROUTES, Server};
use crate::http::routing::{
    param::{Meaning, Param},
    route::{Operation, Quota, Route, Verb},
};

const STRICT: (&str, &str) = ("prefer", "timing, handling=strict");

/// Returns every operation of the table, with a path that leads to it.
fn operations() -> impl Iterator<Item = (&'static Route, &'static Operation, String)> {
    ROUTES.iter().flat_map(|route| {
        route
            .operations
            .iter()
            .map(move |operation| (route, operation, route.template.replace(['{', '}'], "")))
    })
}

async fn assert_refused(server: &Server, method: &str, target: &str, headers: &[(&str, &str)], part: &str) {
    let response = server.send(method, target, headers, b"").await;
    let says = response.text();
    assert!(
        says.contains("would have no effect") && says.contains(part),
        "{method} {target} {headers:?}: {says}"
    );
    response.problem(400);
}

#[tokio::test]
async fn a_write_refuses_what_only_another_route_takes() {
    let server = Server::start().await;
    let of_data = || operations().filter(|(route, ..)| route.quota == Quota::Data);
    let mut refused = 0;
    for (_, write, path) in of_data().filter(|(_, operation, _)| operation.changes()) {
        let mut foreign: Vec<&Param> = of_data().flat_map(|(_, operation, _)| operation.params).collect();
        foreign.retain(|param| write.params.iter().all(|own| own.is_header() || own.name() != param.name()));
        foreign.sort_by_key(|param| param.name());
        foreign.dedup_by_key(|param| param.name());
        for param in foreign {
            let is_ignored = match param.meaning() {
                Meaning::Harmless => true,
                Meaning::Page => write.verb != Verb::Delete,
                Meaning::Ttl => write.verb == Verb::Delete,
                _ => false,
            };
            if !is_ignored {
                let target = format!("{path}?{}=1", param.name());
                assert_refused(&server, write.verb.as_str(), &target, &[], param.name()).await;
                refused += 1;
            }
        }
    }
    assert!(refused > 100, "{refused}");
    assert_eq!(server.model.proposals(), 0);
}

#[tokio::test]
async fn a_change_without_conditions_refuses_their_headers() {
    let server = Server::start().await;
    let is_unconditional =
        |operation: &Operation| operation.changes() && !operation.params.contains(&Param::IfMatch);
    for (_, operation, path) in operations().filter(|(_, operation, _)| is_unconditional(operation)) {
        for header in ["if-match", "if-none-match", "if-unmodified-since"] {
            assert_refused(&server, operation.verb.as_str(), &path, &[(header, "\"1\"")], header).await;
        }
    }
    for header in ["ifmatch", "if_match", "if-non-match", "x-if-version", "x-ttl", "x-http-method-override"] {
        assert_refused(&server, "PUT", "/kv/k", &[(header, "1")], header).await;
    }
    for header in ["i-match", "fi-match", "of-none-match", "quoring-expires"] {
        assert_refused(&server, "PUT", "/kv/k", &[(header, "1")], header).await;
    }
    server.send("DELETE", "/kv?from=a", &[], br#"{"to": "b"}"#).await.problem(400);
}

#[tokio::test]
async fn no_write_ignores_one_of_our_words_for_a_condition() {
    let server = Server::start().await;
    let words = "version Version verison if_version ifVersion IF-VERSION if-match if_none_match exists if_exists \
                 digest if_digest ifDigest absent if-absent if if[0] conditions";
    for (route, operation, path) in operations().filter(|(_, operation, _)| operation.changes()) {
        let is_data = route.quota == Quota::Data;
        let form = match route.template {
            _ if !is_data => "",
            "/locks/{name}" => "?token=",
            _ if operation.params.contains(&Param::IfMatch) => "If-Match",
            _ => "POST /txn",
        };
        let of_data = ["cas", "etag", "match"].into_iter().filter(|_| is_data);
        for word in words.split(' ').chain(of_data) {
            if operation.params.iter().all(|own| own.name() != word) {
                assert_refused(&server, operation.verb.as_str(), &format!("{path}?{word}=1"), &[], form)
                    .await;
            }
        }
    }
    for word in ["value", "base64"] {
        assert_refused(&server, "DELETE", &format!("/kv/k?{word}=AA"), &[], "POST /txn").await;
    }
    assert_refused(&server, "DELETE", "/data/t/r?digest=AA", &[], "if_digest").await;
    assert!(
        server
            .send("PATCH", "/kv/k?ttl=1h&min=0", &[], b"")
            .await
            .problem(400)
            .to_string()
            .contains("op=add")
    );
    let consul = server.put("/v1/kv/k?version=1", b"v").await;
    assert!(consul.text().contains("?cas="), "{}", consul.text());
    assert_eq!(server.model.proposals(), 0);
    server.put("/kv/k?v=2&ver=3&api-version=4&iframe=5&IFRAME=6", b"v").await.ok();
    server.get("/kv/k?version=0").await.ok();
}

#[tokio::test]
async fn the_wrong_method_for_a_write_names_the_right_one() {
    let server = Server::start().await;
    for (method, path, advice) in [
        ("PUT", "/data/t/r", "use PATCH with a JSON object"),
        ("POST", "/data/t/r", "use PATCH with a JSON object"),
        ("POST", "/data/t", "PATCH /data/TABLE/ROW"),
        ("POST", "/data/t/r/c", "use PUT"),
        ("POST", "/kv/a/b", "use PUT"),
        ("PUT", "/kv", "PUT /kv/KEY"),
    ] {
        let problem = server.send(method, path, &[], b"{}").await.problem(405).to_string();
        assert!(problem.contains(advice), "{method} {path}: {problem}");
    }
}

#[tokio::test]
async fn a_misspelling_and_the_word_of_another_store_get_the_right_form() {
    let server = Server::start().await;
    for target in ["/kv?from=b&tp=c", "/kv?from=b&amp;to=c", "/kv?from=b&upto=c"] {
        server.delete(target).await.problem(400);
    }
    for (method, target, form) in [
        ("DELETE", "/data/t?prefix=a&column=email", "deletes whole rows"),
        ("DELETE", "/data/t?prefix=a&colum=email", "deletes whole rows"),
        ("DELETE", "/data/t?from=b&range_end=c", "'to'"),
        ("DELETE", "/data/t?from=b&end=c", "'to'"),
        ("DELETE", "/data/t?from=b&To=c", "'to'"),
        ("DELETE", "/data/t?from=b&too=c", "write 'to'"),
        ("DELETE", "/data/t?form=b&to=c", "write 'from'"),
        ("DELETE", "/data/t/r?column=email", "all that its path"),
        ("DELETE", "/kv/app?recurse", "DELETE /kv?prefix="),
        ("PUT", "/kv/k?op=append", "a PATCH of one cell"),
        ("PUT", "/kv/k?lock=report&token=7", "POST /txn"),
        ("DELETE", "/data/t/r?form=b", "all that its path"),
        ("DELETE", "/data/t/r?ot=b", "all that its path"),
        ("PUT", "/kv/k?opp=append", "a PATCH of one cell"),
        ("PATCH", "/kv/k?op=add&by=7", "an operand is the body"),
        ("PUT", "/kv/k?token=%227%22%0D", "POST /txn"),
        ("PUT", "/kv/k?tokn=7", "POST /txn"),
        ("PUT", "/kv/k?tll=5s", "write 'ttl'"),
        ("PUT", "/kv/k?leas=1", "?lease=ID"),
        ("PUT", "/kv/k?idempotency_key=1", "the header Idempotency-Key"),
        ("PATCH", "/kv/k?op=add&mni=0", "write 'min'"),
        ("POST", "/auth/tokens/app/rotate?Grace=1h", "write 'grace'"),
    ] {
        assert_refused(&server, method, target, &[], form).await;
    }
    assert_eq!(server.model.proposals(), 0);
}

#[tokio::test]
async fn other_names_are_ignored_unless_the_request_is_strict() {
    let server = Server::start().await;
    let harmless = "_=1&t=2&ts=3&pretty&trace_id=4&consistency=stale&values=false&wait=1s&token=secret";
    server.put(&format!("/kv/k?{harmless}&limit=1&key=secret"), b"v").await.ok();
    server.get("/kv/k?op=add&column=c&cas=1").await.ok();
    server.delete(&format!("/kv?prefix=k&{harmless}")).await.ok();
    for (_, operation, path) in operations() {
        assert_refused(
            &server,
            operation.verb.as_str(),
            &format!("{path}?_=1"),
            &[STRICT],
            "this request takes",
        )
        .await;
    }
    server.send("PUT", "/kv/k?ttl=1h&", &[STRICT], b"v").await.ok();
    server.send("GET", "/kv?prefix=what?next", &[STRICT], b"").await.ok();
}

#[tokio::test]
async fn a_json_patch_is_no_merge_patch() {
    let server = Server::start().await;
    let patch = r#"[{"op":"replace","path":"/port","value":81}]"#;
    server.put("/kv/k", br#"{"port":80}"#).await.ok();
    for response in [
        server
            .send("PATCH", "/kv/k?op=merge", &[("content-type", "application/json-patch+json")], b"[]")
            .await,
        server.send("PATCH", "/kv/k?op=merge", &[], patch.as_bytes()).await,
        server.post("/batch", &format!(r#"[{{"op":"merge","key":"k","patch":{patch}}}]"#)).await,
        server.post("/txn", &format!(r#"{{"then":[{{"op":"merge","key":"k","patch":{patch}}}]}}"#)).await,
    ] {
        assert!(response.problem(400).to_string().contains("RFC 6902"));
    }
    assert_eq!(server.get("/kv/k").await.text(), r#"{"port":80}"#);
    server.send("PATCH", "/kv/k?op=merge", &[], br#"[{"op":"sell","path":"/"}]"#).await.ok();
}

#[tokio::test]
async fn operands_may_be_saved_as_windows_saves_text() {
    let server = Server::start().await;
    let utf16 = |text: &str| {
        format!("\u{feff}{text}\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>()
    };
    server.send("PATCH", "/kv/k?op=merge", &[], &utf16(r#"{"name":"Zoë"}"#)).await.ok();
    assert_eq!(server.get("/kv/k").await.text(), r#"{"name":"Zoë"}"#);
    assert_eq!(server.send("PATCH", "/kv/n?op=add", &[], &utf16("5")).await.ok().text(), "5");
}

#[tokio::test]
async fn the_id_of_a_lease_with_quotes_or_a_line_end_is_no_ended_lease() {
    let server = Server::start().await;
    let id = "0123456789abcdef01234567";
    for response in [
        server.put(&format!("/kv/k?lease=%22{id}%22"), b"v").await,
        server.send("PATCH", &format!("/leases/{id}%0D?ttl=5s"), &[], b"").await,
        server.post("/txn", &format!(r#"{{"if":[{{"lease":"{id}\r"}}]}}"#)).await,
        server
            .post("/txn", &format!(r#"{{"then":[{{"op":"put","key":"k","value":"","lease":"'{id}'"}}]}}"#))
            .await,
    ] {
        assert!(response.problem(400).to_string().contains("remove any quotes"));
    }
}

#[tokio::test]
async fn a_path_that_a_proxy_has_changed_is_refused() {
    let server = Server::start().await;
    server.put("/data/users/ann/name", b"Ann").await.ok();
    for (sent, arrived) in [
        ("/data/users/ann/%2E", "/data/users/ann"),
        ("/data/users/ann%2Fname", "/data/users/ann/name"),
        ("/kv/%2Fapp", "/kv/app"),
        ("/data/users/%2E%2E/%2E%2E", "/"),
    ] {
        let response = server.send("DELETE", arrived, &[("quoring-path", sent)], b"").await;
        assert!(response.problem(400).to_string().contains("a proxy has changed"), "{sent}");
    }
    server.get("/data/users/ann/name").await.ok();
    server.send("PUT", "/kv/a/b~", &[("quoring-path", "/kv/a%2Fb%7E")], b"v").await.ok();
}

#[tokio::test]
async fn a_watch_of_a_key_sees_no_other_key() {
    let server = Server::start().await;
    let position = server.get("/watch/kv?key=job").await.ok().json()["position"].clone();
    for path in ["/kv/jobs", "/data/kv/job/flags", "/kv/job"] {
        server.put(path, b"v").await.ok();
    }
    let target = format!("/watch/kv?key=job&wait=10s&after={}", position.as_str().unwrap());
    let events = server.get(&target).await.ok().json()["events"].clone();
    let names: Vec<_> =
        events.as_array().unwrap().iter().map(|event| [&event["row"], &event["column"]]).collect();
    assert_eq!(names, [["job", "value"]]);
    for target in
        ["/watch/users?key=a", "/watch/kv?key=a&row=a", "/watch/kv?key=a&prefix=a", "/watch/kv?key="]
    {
        server.get(target).await.problem(400);
    }
}
