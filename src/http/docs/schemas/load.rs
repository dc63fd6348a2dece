//! The body of `/cluster/load`.

use serde_json::Value;

use super::parts::{array, number, object, or_null, shard_id};

pub(super) fn histories() -> Value {
    let rates = ["reads_per_second", "writes_per_second", "written_bytes_per_second"];
    let mut shard = vec![("id", shard_id()), ("lag", array(or_null("integer")))];
    shard.extend(rates.map(|member| (member, array(or_null("number")))));
    let shards = ("shards", array(object(&shard, &[])));
    object(&[("at", or_null("string")), ("interval_ms", number()), shards], &[])
}
