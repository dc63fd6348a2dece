//! The body of `/cluster/verify`.

use serde_json::{Value, json};

use super::parts::{array, flag, number, object, or_null, shard_id, text};

pub(super) fn report() -> Value {
    let result = ("result", json!({ "enum": ["consistent", "incomplete", "damaged", "conflict"] }));
    let workers = |member| (member, array(text()));
    let finding =
        [("shard", shard_id()), ("index", number()), result, workers("damaged"), workers("missing")];
    let mut report = vec![("done", flag()), ("ok", flag()), ("findings", array(object(&finding, &[])))];
    report.extend(["run", "shards", "checked", "bytes"].map(|member| (member, number())));
    report.extend(["started_at", "finished_at"].map(|member| (member, or_null("string"))));
    object(&report, &[])
}
