//! A cluster with a root token, and a token `shop` for the tables `shop*` and the flat keys `shop-*`.

use std::fs;

use serde_json::{Value, json};

use crate::harness::{Call, Cluster, HEAL, Output, Response, Spec, eventually, quoring};

pub(crate) struct Tenant {
    pub(crate) cluster: Cluster,
    pub(crate) secrets: [String; 2],
}

impl Tenant {
    pub(crate) async fn start(name: &str, nodes: usize) -> Self {
        Self::start_as(name, Spec { nodes, shards: nodes as u32, ..Spec::both_roles() }).await
    }

    pub(crate) async fn start_as(name: &str, spec: Spec) -> Self {
        let settings = "ping_interval = \"500ms\"\nsecret_file = \"secret\"\naudit = \"audit.log\"";
        let cluster = Cluster::unstarted(name, Spec { settings, ..spec }).await;
        fs::write(cluster.dir.path().join("secret"), "0123456789abcdef0123456789abcdef\n").unwrap();
        cluster.restart_all().await;
        cluster.until_at_rest().await;
        let root = cluster.any().call("POST", "/auth/enable").await.is(200).json();
        let mut tenant = Self { cluster, secrets: [root["secret"].as_str().unwrap().into(), String::new()] };
        let shop = tenant.cli("create shop --allow read,write,list:shop* --allow write:kv:shop-*").await;
        tenant.secrets[1] = shop.exits(0).stdout.trim().into();
        tenant.until_limited(&json!({})).await;
        tenant
    }

    pub(crate) fn root(&self, call: Call) -> Call {
        call.header("authorization", format!("Bearer {}", self.secrets[0]))
    }

    pub(crate) fn shop(&self, call: Call) -> Call {
        call.header("authorization", format!("Bearer {}", self.secrets[1]))
    }

    /// Runs `quoring auth token …` as root.
    pub(crate) async fn cli(&self, args: &str) -> Output {
        let port = self.cluster.nodes[0].port;
        let line = format!("auth --server http://127.0.0.1:{port} --token {} token {args}", self.secrets[0]);
        quoring(self.cluster.dir.path(), &line.split(' ').collect::<Vec<_>>()).await
    }

    /// Replaces the limits of `shop`.
    pub(crate) async fn limit(&self, limits: Value) {
        self.root(self.cluster.any().call("PUT", "/auth/tokens/shop/limits").json(&limits)).await.is(200);
        self.until_limited(&limits).await;
    }

    /// Waits until every node shows `shop` these limits.
    pub(crate) async fn until_limited(&self, limits: &Value) {
        for node in self.cluster.each() {
            eventually("a node has the limits", HEAL, async || {
                let own = self.shop(node.get("/auth/self")).attempt().await;
                let own = own.map_err(|failure| format!("{failure:?}"))?;
                let has = |(key, value): (&String, &Value)| own.json()["limits"][key] == *value;
                (own.status == 200 && limits.as_object().unwrap().iter().all(has))
                    .then_some(())
                    .ok_or(own.text())
            })
            .await;
        }
    }
}

/// Repeats a call until it has this status.
pub(crate) async fn until_status(call: Call, status: u16) -> Response {
    eventually(&format!("{call:?} is {status}"), HEAL, async || match call.attempt().await {
        Ok(response) if response.status == status => Ok(response),
        other => Err(format!("{other:?}")),
    })
    .await
}
