//! The keys and sessions that a release has stored through Consul's API.

use serde::Deserialize;
use serde_json::Value;

use crate::harness::{HEAL, Http, Response, eventually};

/// What the release answered about one datacenter.
#[derive(Deserialize)]
pub(super) struct Datacenter {
    name: String,
    keys: Value,
    /// The `X-Consul-Index` of `keys`.
    index: String,
    /// Each session holds the key `held/NAME`.
    sessions: [Value; 5],
}

impl Datacenter {
    /// Asserts that the keys, indexes and sessions are unchanged, and that a session's end frees its key.
    pub(super) async fn check(&self, node: Http) {
        let keys = self.ask(node, "GET", "kv/?recurse").await.is(200);
        assert_eq!((&keys.json(), keys.header("x-consul-index")), (&self.keys, Some(&*self.index)));
        let sessions = self.ask(node, "GET", "session/list").await.is(200).json();
        assert_eq!(sessions.as_array().unwrap(), &self.sessions);
        for session in &self.sessions {
            let [id, name] = ["ID", "Name"].map(|field| session[field].as_str().unwrap());
            self.ask(node, "PUT", &format!("session/renew/{id}")).await.is(200);
            self.ask(node, "PUT", &format!("session/destroy/{id}")).await.says("true");
            let held = self.ask(node, "GET", &format!("kv/held/{name}")).await;
            if session["Behavior"] == "delete" {
                held.is(404);
            } else {
                let entry = held.is(200).json()[0].take();
                assert_eq!(entry.get("Session"), None);
                assert!(entry["ModifyIndex"].as_u64().unwrap() > self.index.parse::<u64>().unwrap());
            }
        }
    }

    /// Repeats a request while it gets 500, which stands for every temporary failure in this API.
    async fn ask(&self, node: Http, method: &'static str, path: &str) -> Response {
        eventually("Consul's API answers", HEAL, async || {
            let response = node.call(method, format!("/v1/{path}")).query(&format!("dc={}", self.name)).await;
            if response.status == 500 { Err(response.text()) } else { Ok(response) }
        })
        .await
    }
}
