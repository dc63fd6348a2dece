//! The bodies of `POST /cluster/recover`.

use serde_json::{Value, json};

use super::parts::named;
use crate::http::docs::patterns;

pub(super) fn request() -> Value {
    let numbers = json!({ "type": "integer", "minimum": 0, "maximum": u64::MAX });
    json!({
        "type": "object",
        "properties": {
            "coordinators": { "type": "boolean", "description": "Recover the coordinator group, not shards." },
            "to": {
                "type": ["string", "null"],
                "pattern": patterns::host_and_port(),
                "description": "HOST:PORT of an empty coordinator.",
            },
            "shards": { "type": "array", "items": numbers, "description": "Without any: all that are lost." },
            "allow_empty": { "type": "boolean", "description": "Accept the loss of a shard or of a merge." },
            "give_up": {
                "type": ["array", "null"],
                "items": numbers,
                "description": "The nodes that the plan gives up. Without this, nothing is changed.",
            },
        },
        "additionalProperties": false,
    })
}

pub(super) fn plan() -> Value {
    let (number, text) = (json!({ "type": "integer" }), json!({ "type": "string" }));
    let known = json!({ "type": ["integer", "null"] });
    let nodes = json!({ "type": "object", "additionalProperties": text });
    let list = |members| json!({ "type": "array", "items": { "type": "object", "properties": members } });
    let copies = list(json!({
        "node": number, "worker": { "type": ["string", "null"] }, "addr": text,
        "state": { "enum": ["voter", "learner", "empty", "lost"] },
        "term": known, "last": known, "commit": known, "version": known, "time_ms": known,
    }));
    let arc = named("Arc", json!({ "type": "object", "properties": { "start": text, "end": text } }));
    let range = json!({ "anyOf": [arc, { "type": "null" }] });
    let groups =
        list(json!({ "id": number, "range": range, "keep": known, "may_be_lost": text, "copies": copies }));
    json!({
        "type": "object",
        "properties": {
            "done": { "type": "boolean" }, "epoch": number, "groups": groups, "give_up": nodes, "silent": nodes,
            "also_lost": { "type": "array", "items": number }, "refused": { "type": ["string", "null"] },
        },
    })
}
