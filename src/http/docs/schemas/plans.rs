//! The bodies of `/plan`, and of dry runs.

use quoring_core::coordinator::orders::forecast::MAX_NEWCOMERS;
use serde_json::{Value, json};

use super::parts::{array, name, named, number, object, or_null, shard_id, text, worker_id};
use crate::http::docs::patterns;

/// Returns the schemas by name.
pub(super) fn all() -> [(&'static str, Value); 2] {
    let either = |one: Value, other: Value| json!({ "anyOf": [one, other] });
    let workers = |member| (member, array(worker_id()));
    let at = json!({ "type": ["string", "null"], "pattern": patterns::POSITION });
    let count = json!({ "type": "integer", "minimum": 1, "maximum": MAX_NEWCOMERS });
    let orders = [
        workers("drain"),
        workers("undrain"),
        workers("remove"),
        (
            "split",
            array(either(
                shard_id(),
                named("SplitAt", object(&[("shard", shard_id()), ("at", at)], &["at"])),
            )),
        ),
        ("merge", array(shard_id())),
        ("add_coordinators", array(json!({ "type": "string", "pattern": patterns::host_and_port() }))),
        ("remove_coordinators", array(either(number(), text()))),
        ("add_zone", either(name(), named("NewZone", object(&[("zone", name()), ("workers", count)], &[])))),
    ];
    let stored = |member| (member, object(&[("holds", number()), ("bytes", number())], &[]));
    let worker = [("id", worker_id()), ("zone", or_null("string")), stored("before"), stored("after")];
    let moved = [("shard", shard_id()), workers("from"), workers("to"), ("bytes", number())];
    let plan = [
        ("id", or_null("string")),
        ("apply", or_null("string")),
        ("etag", text()),
        ("orders", array(text())),
        ("epoch", number()),
        ("verdict", json!({ "enum": ["safe", "risky", "refused"] })),
        ("reason", text()),
        ("risks", array(text())),
        ("moves", array(object(&moved, &[]))),
        ("moves_total", number()),
        ("bytes", number()),
        ("seconds", object(&[("min", number()), ("max", number())], &[])),
        ("workers", array(object(&worker, &[]))),
    ];
    [("Orders", object(&orders, &orders.each_ref().map(|(name, _)| *name))), ("Plan", object(&plan, &[]))]
}
