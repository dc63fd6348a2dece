//! The paths of the calls in JSON, and the names of their fields. The numbers are those of [`quoring_etcd`].

use self::Kind::{Binary, Choice, Flag, Nested, Signed, Text, Unsigned};
use crate::http::etcd::method::Method;

/// The fields of a message.
pub(in crate::http::etcd) struct Schema(pub(super) &'static [Field]);

pub(super) struct Field {
    pub(super) tag: u32,
    pub(super) name: &'static str,
    pub(super) kind: Kind,
    pub(super) is_list: bool,
}

#[derive(Clone, Copy)]
pub(super) enum Kind {
    Signed,
    Unsigned,
    Flag,
    Choice(&'static [&'static str]),
    Binary,
    Text,
    Nested(&'static Schema),
}

const fn one(tag: u32, name: &'static str, kind: Kind) -> Field {
    Field { tag, name, kind, is_list: false }
}

const fn list(tag: u32, name: &'static str, kind: Kind) -> Field {
    Field { tag, name, kind, is_list: true }
}

/// Returns the method at a path below `/v3/`, with its request and its answer.
pub(in crate::http::etcd) fn route(path: &str) -> Option<(Method, &'static Schema, &'static Schema)> {
    Some(match path.strip_prefix("kv/").filter(|rest| rest.starts_with("lease/")).unwrap_or(path) {
        "kv/range" => (Method::Range, &RANGE, &RANGE_ANSWER),
        "kv/put" => (Method::Put, &PUT, &PUT_ANSWER),
        "kv/deleterange" => (Method::DeleteRange, &DELETE, &DELETE_ANSWER),
        "kv/txn" => (Method::Txn, &TXN, &TXN_ANSWER),
        "kv/compaction" => (Method::Compact, &COMPACT, &DONE),
        "watch" => (Method::Watch, &WATCH, &NOTICE),
        "lease/grant" => (Method::Grant, &GRANT, &LEASE_ANSWER),
        "lease/keepalive" => (Method::KeepAlive, &LEASE, &LEASE_ANSWER),
        "lease/revoke" => (Method::Revoke, &LEASE, &DONE),
        "lease/timetolive" => (Method::TimeToLive, &LEASE, &LEASE_ANSWER),
        "lease/leases" => (Method::Leases, &NOTHING, &LEASES),
        "cluster/member/list" => (Method::MemberList, &NOTHING, &MEMBERS),
        "maintenance/status" => (Method::Status, &NOTHING, &STATUS),
        "maintenance/alarm" => (Method::Alarm, &ALARM, &DONE),
        "maintenance/defragment" => (Method::Defragment, &NOTHING, &DONE),
        "maintenance/snapshot" => (Method::Snapshot, &NOTHING, &BLOB),
        "auth/authenticate" => (Method::Authenticate, &LOGIN, &TOKEN),
        "auth/status" => (Method::AuthStatus, &NOTHING, &AUTH),
        "lock/lock" => (Method::Lock, &CAMPAIGN, &LOCKED),
        "lock/unlock" => (Method::Unlock, &UNLOCK, &DONE),
        "election/campaign" => (Method::Campaign, &CAMPAIGN, &ELECTED),
        "election/proclaim" => (Method::Proclaim, &PROCLAIM, &DONE),
        "election/resign" => (Method::Resign, &PROCLAIM, &DONE),
        "election/leader" => (Method::Leader, &NAME, &LEADER),
        "election/observe" => (Method::Observe, &NAME, &LEADER),
        _ => return None,
    })
}

const HEAD: Field = one(1, "header", Nested(&HEADER));

static NOTHING: Schema = Schema(&[]);
static HEADER: Schema = Schema(&[
    one(1, "cluster_id", Unsigned),
    one(2, "member_id", Unsigned),
    one(3, "revision", Signed),
    one(4, "raft_term", Unsigned),
]);
static DONE: Schema = Schema(&[HEAD]);
static KEY_VALUE: Schema = Schema(&[
    one(1, "key", Binary),
    one(2, "create_revision", Signed),
    one(3, "mod_revision", Signed),
    one(4, "version", Signed),
    one(5, "value", Binary),
    one(6, "lease", Signed),
]);
static RANGE: Schema = Schema(&[
    one(1, "key", Binary),
    one(2, "range_end", Binary),
    one(3, "limit", Signed),
    one(4, "revision", Signed),
    one(5, "sort_order", Choice(&["NONE", "ASCEND", "DESCEND"])),
    one(6, "sort_target", Choice(&["KEY", "VERSION", "CREATE", "MOD", "VALUE"])),
    one(7, "serializable", Flag),
    one(8, "keys_only", Flag),
    one(9, "count_only", Flag),
    one(10, "min_mod_revision", Signed),
    one(11, "max_mod_revision", Signed),
    one(12, "min_create_revision", Signed),
    one(13, "max_create_revision", Signed),
]);
static RANGE_ANSWER: Schema =
    Schema(&[HEAD, list(2, "kvs", Nested(&KEY_VALUE)), one(3, "more", Flag), one(4, "count", Signed)]);
static PUT: Schema = Schema(&[
    one(1, "key", Binary),
    one(2, "value", Binary),
    one(3, "lease", Signed),
    one(4, "prev_kv", Flag),
    one(5, "ignore_value", Flag),
    one(6, "ignore_lease", Flag),
]);
static PUT_ANSWER: Schema = Schema(&[HEAD, one(2, "prev_kv", Nested(&KEY_VALUE))]);
static DELETE: Schema =
    Schema(&[one(1, "key", Binary), one(2, "range_end", Binary), one(3, "prev_kv", Flag)]);
static DELETE_ANSWER: Schema =
    Schema(&[HEAD, one(2, "deleted", Signed), list(3, "prev_kvs", Nested(&KEY_VALUE))]);
static COMPARE: Schema = Schema(&[
    one(1, "result", Choice(&["EQUAL", "GREATER", "LESS", "NOT_EQUAL"])),
    one(2, "target", Choice(&["VERSION", "CREATE", "MOD", "VALUE", "LEASE"])),
    one(3, "key", Binary),
    one(4, "version", Signed),
    one(5, "create_revision", Signed),
    one(6, "mod_revision", Signed),
    one(7, "value", Binary),
    one(8, "lease", Signed),
    one(64, "range_end", Binary),
]);
static OP: Schema = Schema(&[
    one(1, "request_range", Nested(&RANGE)),
    one(2, "request_put", Nested(&PUT)),
    one(3, "request_delete_range", Nested(&DELETE)),
    one(4, "request_txn", Nested(&TXN)),
]);
static OP_ANSWER: Schema = Schema(&[
    one(1, "response_range", Nested(&RANGE_ANSWER)),
    one(2, "response_put", Nested(&PUT_ANSWER)),
    one(3, "response_delete_range", Nested(&DELETE_ANSWER)),
    one(4, "response_txn", Nested(&TXN_ANSWER)),
]);
static TXN: Schema = Schema(&[
    list(1, "compare", Nested(&COMPARE)),
    list(2, "success", Nested(&OP)),
    list(3, "failure", Nested(&OP)),
]);
static TXN_ANSWER: Schema =
    Schema(&[HEAD, one(2, "succeeded", Flag), list(3, "responses", Nested(&OP_ANSWER))]);
static COMPACT: Schema = Schema(&[one(1, "revision", Signed), one(2, "physical", Flag)]);
static CREATE: Schema = Schema(&[
    one(1, "key", Binary),
    one(2, "range_end", Binary),
    one(3, "start_revision", Signed),
    one(4, "progress_notify", Flag),
    list(5, "filters", Choice(&["NOPUT", "NODELETE"])),
    one(6, "prev_kv", Flag),
    one(7, "watch_id", Signed),
    one(8, "fragment", Flag),
]);
static CANCEL: Schema = Schema(&[one(1, "watch_id", Signed)]);
static WATCH: Schema = Schema(&[
    one(1, "create_request", Nested(&CREATE)),
    one(2, "cancel_request", Nested(&CANCEL)),
    one(3, "progress_request", Nested(&NOTHING)),
]);
static EVENT: Schema = Schema(&[
    one(1, "type", Choice(&["PUT", "DELETE"])),
    one(2, "kv", Nested(&KEY_VALUE)),
    one(3, "prev_kv", Nested(&KEY_VALUE)),
]);
static NOTICE: Schema = Schema(&[
    HEAD,
    one(2, "watch_id", Signed),
    one(3, "created", Flag),
    one(4, "canceled", Flag),
    one(5, "compact_revision", Signed),
    one(6, "cancel_reason", Text),
    one(7, "fragment", Flag),
    list(11, "events", Nested(&EVENT)),
]);
static GRANT: Schema = Schema(&[one(1, "TTL", Signed), one(2, "ID", Signed)]);
static LEASE: Schema = Schema(&[one(1, "ID", Signed), one(2, "keys", Flag)]);
static LEASE_ANSWER: Schema = Schema(&[
    HEAD,
    one(2, "ID", Signed),
    one(3, "TTL", Signed),
    one(4, "grantedTTL", Signed),
    list(5, "keys", Binary),
]);
static LEASES: Schema = Schema(&[HEAD, list(2, "leases", Nested(&LEASE))]);
static STATUS: Schema = Schema(&[
    HEAD,
    one(2, "version", Text),
    one(3, "dbSize", Signed),
    one(4, "leader", Unsigned),
    one(5, "raftIndex", Unsigned),
    one(6, "raftTerm", Unsigned),
    one(7, "raftAppliedIndex", Unsigned),
    one(9, "dbSizeInUse", Signed),
]);
static ALARM: Schema = Schema(&[one(1, "action", Choice(&["GET", "ACTIVATE", "DEACTIVATE"]))]);
static MEMBER: Schema = Schema(&[
    one(1, "ID", Unsigned),
    one(2, "name", Text),
    list(3, "peerURLs", Text),
    list(4, "clientURLs", Text),
]);
static MEMBERS: Schema = Schema(&[HEAD, list(2, "members", Nested(&MEMBER))]);
static BLOB: Schema = Schema(&[HEAD, one(2, "remaining_bytes", Unsigned), one(3, "blob", Binary)]);
static LOGIN: Schema = Schema(&[one(1, "name", Text), one(2, "password", Text)]);
static TOKEN: Schema = Schema(&[HEAD, one(2, "token", Text)]);
static AUTH: Schema = Schema(&[HEAD, one(2, "enabled", Flag), one(3, "authRevision", Unsigned)]);
static CAMPAIGN: Schema = Schema(&[one(1, "name", Binary), one(2, "lease", Signed), one(3, "value", Binary)]);
static NAME: Schema = Schema(&[one(1, "name", Binary)]);
static UNLOCK: Schema = Schema(&[one(1, "key", Binary)]);
static LOCKED: Schema = Schema(&[HEAD, one(2, "key", Binary)]);
static LEADER_KEY: Schema =
    Schema(&[one(1, "name", Binary), one(2, "key", Binary), one(3, "rev", Signed), one(4, "lease", Signed)]);
static ELECTED: Schema = Schema(&[HEAD, one(2, "leader", Nested(&LEADER_KEY))]);
static PROCLAIM: Schema = Schema(&[one(1, "leader", Nested(&LEADER_KEY)), one(2, "value", Binary)]);
static LEADER: Schema = Schema(&[HEAD, one(2, "kv", Nested(&KEY_VALUE))]);
