//! JSON in other forms than the documented ones.

use super::*;

#[tokio::test]
async fn only_documented_json_is_accepted() {
    let server = Server::start().await;
    for (method, target, body) in [
        ("POST", "/message", r#"["SET","k","v"]"#),
        ("POST", "/message", r#"{"type":{"SET":null},"key":"k","value":"v"}"#),
        ("POST", "/message", r#"["DELETE","k",null]"#),
        ("POST", "/message", r#"["GET","k"]"#),
        ("POST", "/message", r#"{"type":"SET","key":"k","value":"v","ttl":"1s"}"#),
        ("POST", "/message", r#"{"type":"SET","type":"SET","key":"k","value":"v"}"#),
        ("POST", "/message", r#"{"type":"SET","key":"k","value":null}"#),
        ("POST", "/message", r#"{"type":"SET","key":["k"],"value":"v"}"#),
        ("POST", "/message", r#"{"type":"SET","key":"k","value":"v"}{}"#),
        ("POST", "/batch", r#"[["put","k",null,null,null,"v",null,null,null,null]]"#),
        ("POST", "/batch", r#"[{"op":{"delete":null},"key":"k"}]"#),
        ("POST", "/batch", r#"[{"op":["delete"],"key":"k"}]"#),
        ("POST", "/batch", r#"{"0":{"op":"delete","key":"k"}}"#),
        ("POST", "/batch", r#"[{"op":"put","key":"k","value":"v","table":null}]"#),
        ("POST", "/batch", r#"[{"op":"put","key":"k","value":"v","base64":null}]"#),
        ("POST", "/batch", r#"[{"op":"put","key":"k","value":"v","other":1}]"#),
        ("PATCH", "/data/t/r", r#"{"c":["text",null,null]}"#),
        ("PATCH", "/data/t/r", r#"{"c":[null,"aGk=","text/plain"]}"#),
        ("PATCH", "/data/t/r", r#"{"c":["a",null]}"#),
        ("PATCH", "/data/t/r", r#"{"c":{"value":"a","base64":null}}"#),
        ("PATCH", "/data/t/r", r#"{"c":{"value":"a","ttl":"1s"}}"#),
        ("PATCH", "/data/t/r", r#"[["c","v"]]"#),
    ] {
        let response = server.send(method, target, &[], body.as_bytes()).await;
        assert_eq!(response.status, 400, "{method} {target} {body}: {response:?}");
    }
    assert_eq!(server.model.proposals(), 0);
    for body in [r#"{"type":"GET","key":"k","value":null}"#, r#"{"value":"v","key":"k","type":"SET"}"#] {
        server.post("/message", body).await.ok();
    }
    server.post("/batch", r#"[{"op":"put","key":"k","value":"v","if_version":null,"ttl":null}]"#).await.ok();
}

#[tokio::test]
async fn a_member_of_a_wrong_type_is_named_with_its_item_and_its_form() {
    let server = Server::start().await;
    let detail = async |target, body: String| server.post(target, &body).await.problem(400)["detail"].take();
    for (member, value, form) in [
        ("ttl", "60", r#"such as "60s""#),
        ("expires_at", "1767225600", r#"such as "2030-01-31T12:00:00Z""#),
        ("op", "1", "a string"),
        ("key", "[]", "a string"),
        ("column", "null", "a string"),
        ("value", "{}", "a string"),
        ("content_type", "true", "a string"),
        ("by", r#""1""#, "a signed integer"),
        ("if_version", "-1", "a non-negative integer"),
        ("if_exists", "1", "a boolean"),
        ("exists", r#""yes""#, "a boolean"),
        ("version", r#""7""#, "a non-negative integer"),
        ("digest", "7", "a string"),
    ] {
        let (bad, get) = (format!(r#"{{"{member}":{value}}}"#), r#"{"op":"get","key":"k"}"#);
        let details = if ["exists", "version", "digest"].contains(&member) {
            vec![("condition 0 of 'if'", detail("/txn", format!(r#"{{"if":[{bad}]}}"#)).await)]
        } else {
            vec![
                ("operation 1 of 'then'", detail("/txn", format!(r#"{{"then":[{get},{bad}]}}"#)).await),
                ("operation 1", detail("/batch", format!("[{get},{bad}]")).await),
            ]
        };
        for (item, detail) in details {
            let detail = detail.as_str().unwrap();
            assert!(detail.contains(&format!("{item}: '{member}': ")) && detail.contains(form), "{detail}");
        }
    }
}

#[tokio::test]
async fn an_error_names_the_cause_and_quotes_little() {
    let server = Server::start().await;
    let long = "\u{7f}".repeat(1 << 20);
    for (method, target, body, status, cause) in [
        ("PATCH", "/data/t/r", br#"{"age":42}"#.to_vec(), 400, "a string in quotes"),
        ("PATCH", "/data/t/r", b"{\"name\":\"Zo\xeb\"}".to_vec(), 400, "Windows-1252"),
        ("PATCH", "/data/t/r", format!(r#"{{"c":{{"{long}":1}}}}"#).into(), 400, "unknown field"),
        ("PATCH", "/data/t/r", format!(r#""{long}""#).into(), 400, "invalid type: string,"),
        ("POST", "/batch", format!(r#"[{{"op":"{long}"}}]"#).into(), 400, "unknown variant"),
        ("POST", "/batch", format!(r#"[{{"if_version":"{long}"}}]"#).into(), 400, "invalid type: string,"),
        ("POST", "/message", format!(r#"{{"{long}":1}}"#).into(), 400, "unknown field"),
        (
            "POST",
            "/auth/tokens",
            format!(r#"{{"rights":[{}{{}}]}}"#, "{},".repeat(100_000)).into(),
            413,
            "256 KiB",
        ),
    ] {
        let problem = server.send(method, target, &[], &body).await.problem(status);
        let detail = problem["detail"].as_str().unwrap();
        assert!(detail.contains(cause) && detail.len() < 1_000, "{target}: {detail:.500}");
    }
    server.post("/batch", "\u{feff}[]").await.ok();
}
