//! The fuzz target for what operators send: plans and their ids, settings, backups and recoveries.

use quoring_api::ids::ClusterId;
use quoring_core::{
    config::{ClusterSettings, SettingsDocument},
    coordinator::{backups, command::Operation, recovery::plan::Request},
};
use serde_json::{Value, json};

use super::{
    json::{check_members, plain},
    texts,
};
use crate::{
    cluster::rpc::plans::Approval,
    fuzz::{
        Target,
        codec::{self, Parser},
    },
    http::{
        admin::plans::{body, id},
        input::json::{self, Object},
    },
    runtime::backup::Location,
};

pub(super) const TARGET: Target = ("orders", |input| codec::check(PARSERS, input), || codec::seeds(PARSERS));

const PARSERS: &[Parser] = &[
    (plan, || {
        texts(&[
            r#"{"drain":["a","b"],"undrain":["c"],"remove":["d"],"add_zone":{"zone":"z","workers":2}}"#,
            r#"{"split":[4,{"shard":5,"at":"c000000000000000"}],"merge":[6],"add_zone":"z"}"#,
            r#"{"add_coordinators":["[::1]:7001"],"remove_coordinators":[2,"a.b:1"]}"#,
        ])
    }),
    (plan_id, || {
        codec::samples::<Approval>().iter().map(|plan| [&[id::FORMAT], &plan[..]].concat()).collect()
    }),
    (settings, || {
        texts(&[
            r#"{"replication":5,"max_value":"1MiB","request_timeout":"2s","split_size":null,"auth":true}"#,
            r#"{"allowed_hosts":["a.b"],"allowed_origins":["https://a.b:1"],"verify_interval":"1h"}"#,
        ])
    }),
    (backup, || {
        texts(&[
            r#"{"to":"file://localhost/a/%25b/./c/","incremental_of":"1","key_file":"/k"}"#,
            r#"{"to":"s3://bucket/a/b/","bytes_per_second":1}"#,
        ])
    }),
    (recovery, || {
        texts(&[r#"{"coordinators":true,"to":"a:1","shards":[1],"allow_empty":true,"give_up":[2]}"#])
    }),
];

/// A plan has as many operations of each kind as were sent.
fn plan(input: &[u8]) -> bool {
    let Ok(plan) = body::parse(input) else { return false };
    let mut sent = plain(input);
    let members = sent.as_object_mut().expect("an object");
    assert_eq!(members.remove("add_zone").is_some(), plan.newcomers.is_some());
    for operation in plan.orders.iter().rev() {
        let (member, worker) = match operation {
            Operation::Undrain(worker) => ("undrain", Some(worker)),
            Operation::Remove(worker) => ("remove", Some(worker)),
            Operation::Drain(worker) => ("drain", Some(worker)),
            Operation::Split(..) => ("split", None),
            Operation::Merge(_) => ("merge", None),
            Operation::AddCoordinator(..) => ("add_coordinators", None),
            Operation::RemoveCoordinator(_) => ("remove_coordinators", None),
        };
        let named = members[member].as_array_mut().and_then(Vec::pop).expect("an order that was sent");
        assert!(worker.is_none_or(|worker| named == worker.to_string()));
    }
    assert!(members.values().all(|left| *left == json!([])), "orders were dropped: {members:?}");
    true
}

/// An id with any content and a forged checksum: the plan that it spells is the same when it is passed on.
fn plan_id(input: &[u8]) -> bool {
    let cluster = ClusterId(uuid::Uuid::nil());
    let Ok(approval) = id::decode(&id::seal(input.to_vec(), cluster), cluster) else { return false };
    if let Ok(id) = id::encode(&approval, cluster) {
        assert_eq!(id::decode(&id, cluster), Ok(approval));
    }
    true
}

/// A patch passes through the text of `cluster.toml`, where no value may reach another setting. The
/// response can be sent as a request.
fn settings(input: &[u8]) -> bool {
    let Ok(patch) = json::parse::<SettingsDocument>(input, "") else { return false };
    let before = ClusterSettings::default();
    let Ok(after) = before.patched(&patch) else { return false };
    let shown = after.document();
    for (key, value) in before.document() {
        assert!(patch.contains_key(&key) || shown[&key] == value, "{key} has changed");
    }
    assert_eq!(before.patched(&shown), Ok(after));
    true
}

/// The place of a backup is stored as text, which names the same place.
fn backup(input: &[u8]) -> bool {
    let Ok(Object::<backups::BackupRequest>(request)) = json::parse(input, "") else { return false };
    check_members(&plain(input), &["to", "incremental_of", "key_file", "bytes_per_second"]);
    let Ok(place) = request.to.parse::<Location>() else { return false };
    assert_eq!(place.to_string().parse::<Location>().ok(), Some(place));
    true
}

/// A recovery loses data only if it was asked to.
fn recovery(input: &[u8]) -> bool {
    let Ok(Object::<Request>(request)) = json::parse(input, "") else { return false };
    let sent = plain(input);
    check_members(&sent, &["coordinators", "to", "shards", "allow_empty", "give_up"]);
    assert_eq!(request.allow_empty, sent["allow_empty"] == Value::Bool(true));
    assert_eq!(request.give_up.is_some(), sent["give_up"].is_array());
    true
}
