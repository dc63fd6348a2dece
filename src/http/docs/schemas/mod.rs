//! The bodies of requests and responses: which operation has which, and each as JSON Schema (2020-12, as
//! OpenAPI 3.1 uses it). The schemas are the `components` that `openapi` refers to by name.

mod load;
mod messages;
mod parts;
mod plans;
mod recovery;
mod settings;
mod verify;

use quoring_core::auth::{MAX_GRANTS, MAX_TABLE_QUOTAS};
use serde_json::{Value, json};

use self::parts::{array, extract_named, flag, named, number, object, or_null, position, text};
pub(crate) use self::parts::{name, reference, shard_id, worker_id};
use super::patterns;
use crate::http::routing::route::Verb;

/// The body of an operation's successful response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ResponseBody {
    /// Text, most often `OK`.
    Text,
    /// `OK`, and the version that was written as the `ETag`.
    OkWithEtag,
    /// A value with its validators.
    Value,
    /// JSON of this schema.
    Json(&'static str),
    /// A page in JSON of the first schema, or the whole list in lines of the second.
    Pages(&'static str, &'static str),
    /// Bytes to be saved.
    File,
    /// A page for a person.
    Html,
    /// A script or a style of that page.
    Asset,
    /// Metrics for Prometheus.
    Metrics,
}

/// Returns the body of an operation's response; a route that is not named here returns text.
pub(crate) fn response_body(template: &str, verb: Verb) -> ResponseBody {
    match (template, verb) {
        ("/kv/{key}" | "/data/{table}/{row}/{column}", Verb::Get) => ResponseBody::Value,
        ("/kv/{key}" | "/data/{table}/{row}/{column}", Verb::Put | Verb::Patch) => ResponseBody::OkWithEtag,
        ("/data/{table}/{row}", Verb::Get) => ResponseBody::Json("Row"),
        ("/data/{table}/{row}", Verb::Patch) => ResponseBody::Json("Version"),
        ("/data/{table}", _) => ResponseBody::Pages("Rows", "Listed"),
        ("/kv", _) => ResponseBody::Pages("Keys", "Key"),
        ("/data", _) => ResponseBody::Pages("Tables", "Table"),
        ("/batch", _) => ResponseBody::Json("Results"),
        ("/message", _) => ResponseBody::Json("Answer"),
        ("/cluster", _) => ResponseBody::Json("Cluster"),
        ("/backup", _) => ResponseBody::File,
        ("/backups", Verb::Get) => ResponseBody::Json("Backups"),
        ("/backups" | "/backups/{id}", _) => ResponseBody::Json("Backup"),
        ("/cluster/restore", _) => ResponseBody::Json("Restoring"),
        ("/cluster/settings", Verb::Get) => ResponseBody::Json("Settings"),
        ("/cluster/settings", _) => ResponseBody::Json("SettingsChanged"),
        ("/cluster/version", _) => ResponseBody::Json("Versions"),
        ("/cluster/load", _) => ResponseBody::Json("Load"),
        ("/cluster/verify", _) => ResponseBody::Json("Verification"),
        ("/plan" | "/plan/{id}/apply", _) => ResponseBody::Json("Plan"),
        ("/ring", _) => ResponseBody::Json("Located"),
        ("/cluster/coordinators", Verb::Get) => ResponseBody::Json("Coordinators"),
        ("/cluster/coordinators" | "/cluster/coordinators/{id}", _) => ResponseBody::Json("Seated"),
        ("/cluster/workers/{id}/drain", _) => ResponseBody::Json("Draining"),
        ("/cluster/recover", _) => ResponseBody::Json("Recovery"),
        ("/cluster/shards/{id}/split", _) => ResponseBody::Json("Splitting"),
        ("/cluster/shards/{id}/merge", _) => ResponseBody::Json("Merged"),
        ("/cluster/shards/{id}/time", _) => ResponseBody::Json("MendedTime"),
        ("/auth/tokens", Verb::Get) => ResponseBody::Json("Tokens"),
        ("/auth/tokens" | "/auth/enable" | "/auth/tokens/{name}/rotate", _) => ResponseBody::Json("Issued"),
        ("/auth/self" | "/auth/tokens/{name}", Verb::Get | Verb::Patch) => ResponseBody::Json("Token"),
        ("/auth/tokens/{name}/limits", _) => ResponseBody::Json("Limits"),
        ("/auth/tokens/{name}/usage", _) => ResponseBody::Json("Usage"),
        ("/openapi.json", _) => ResponseBody::Json("Document"),
        ("/", _) => ResponseBody::Html,
        ("/console/{folder}/{name}", _) => ResponseBody::Asset,
        ("/metrics/targets", _) => ResponseBody::Json("Targets"),
        ("/metrics", _) => ResponseBody::Metrics,
        _ => ResponseBody::Text,
    }
}

/// Returns the schema of the JSON that an operation accepts.
pub(crate) fn request_schema(template: &str) -> Option<&'static str> {
    match template {
        "/data/{table}/{row}" => Some("Changes"),
        "/backups" => Some("NewBackup"),
        "/cluster/settings" => Some("SettingsPatch"),
        "/cluster/version" => Some("Raise"),
        "/plan" => Some("Orders"),
        "/batch" => Some("Operations"),
        "/cluster/recover" => Some("Recover"),
        "/message" => Some("Message"),
        "/auth/tokens" => Some("NewToken"),
        "/auth/tokens/{name}" => Some("TokenPatch"),
        "/auth/tokens/{name}/limits" => Some("Limits"),
        _ => None,
    }
}

/// Returns all schemas by name.
pub(crate) fn all() -> Value {
    let bytes = || json!({ "type": "string", "contentEncoding": "base64" });
    let moment = || json!({ "type": "string", "format": "date-time" });
    let cursor =
        || json!({ "type": ["string", "null"], "description": "Where to continue; null at the end." });
    let cell = [
        ("value", text()),
        ("base64", bytes()),
        ("version", number()),
        ("content_type", text()),
        ("expires_at", moment()),
    ];
    let cell_optional = ["value", "base64", "content_type", "expires_at"];
    let result_members: Vec<_> =
        [("status", json!({ "const": 200 }))].into_iter().chain(cell.clone()).collect();
    let mut all = json!({
        "Problem": problem(),
        "Cell": object(&cell, &cell_optional),
        "Row": object(
            &[
                ("row", name()),
                ("columns", json!({ "type": "object", "additionalProperties": reference("Cell") })),
                ("next", cursor()),
            ],
            &["next"],
        ),
        "Listed": { "anyOf": [
            reference("Row"),
            named("LargeRow", object(&[("row", name()), ("too_large", json!({ "const": true }))], &[])),
        ] },
        "Rows": object(&[("rows", array(reference("Listed"))), ("next", cursor())], &[]),
        "End": object(&[("end", object(&[("count", number()), ("next", cursor())], &[]))], &[]),
        "Failure": object(&[("error", reference("Problem"))], &[]),
        "Key": object(&[("key", name()), ("version", number())], &[]),
        "Keys": object(&[("keys", array(reference("Key"))), ("next", cursor())], &[]),
        "Table": name(),
        "Tables": object(&[("tables", array(name())), ("next", cursor())], &["next"]),
        "Version": object(&[("version", number())], &[]),
        "Changes": messages::changes(),
        "Operations": messages::operations(),
        "Results": array(json!({ "anyOf": [named("Success", object(&result_members, &cell_optional)), reference("Problem")] })),
        "Message": messages::message(),
        "Answer": object(
            &[
                ("type", json!({ "const": "RESPONSE" })),
                ("key", name()),
                ("value", or_null("string")),
                ("timestamp", moment()),
                ("status", json!({ "enum": ["SUCCESS", "ERROR"] })),
                ("error", or_null("string")),
            ],
            &[],
        ),
        "Located": object(
            &[
                ("position", position()),
                ("shard", number()),
                ("leader", or_null("string")),
                ("replicas", array(worker_id())),
            ],
            &[],
        ),
        "Draining": object(&[("id", worker_id()), ("draining", flag())], &[]),
        "Splitting": object(&[("id", shard_id()), ("into", shard_id()), ("at", position())], &[]),
        "Merged": object(
            &[("id", shard_id()), ("with", shard_id()), ("into", shard_id()), ("bytes", number()), ("frozen_ms", number())],
            &[],
        ),
        "Restoring": { "type": "object", "properties": { "loaded": number(), "done": flag() } },
        "MendedTime": object(&[("id", shard_id()), ("set_back_ms", number())], &[]),
        "Recover": recovery::request(),
        "Recovery": recovery::plan(),
        "Cluster": cluster(),
        "Coordinators": coordinators(),
        "Load": load::histories(),
        "Verification": verify::report(),
        "Seated": object(
            &[
                ("node", number()),
                ("addr", json!({ "type": "string" })),
                ("replaces", or_null("integer")),
                ("done", flag()),
            ],
            &[],
        ),
        "Targets": targets(),
        "Consistency": { "type": "string", "enum": ["linearizable", "stale"], "default": "linearizable" },
        "ReadinessCheck": { "type": "string", "enum": ["ready", "caught-up", "safe-to-stop"], "default": "ready" },
        "Document": { "type": "object", "required": ["openapi", "info", "paths"] },
    });
    tokens()
        .into_iter()
        .chain(limits())
        .chain(plans::all())
        .chain(backups())
        .chain(settings::all())
        .for_each(|(name, schema)| all[name] = schema);
    let mut inner = serde_json::Map::new();
    extract_named(&mut all, &mut inner);
    inner.into_iter().for_each(|(name, schema)| all[name] = schema);
    all
}

/// `GET /metrics/targets`.
fn targets() -> Value {
    let role = json!({ "enum": ["coordinator", "worker", "node"] });
    let labels = object(&[("role", role), ("zone", text())], &["zone"]);
    array(named("Target", object(&[("targets", array(text())), ("labels", labels)], &[])))
}

/// The bodies of `/auth/…`.
fn tokens() -> [(&'static str, Value); 6] {
    let pattern = || json!({ "type": "string", "minLength": 1, "pattern": "^[^*]*[*]?$" });
    let words = |words: [&str; 3]| array(json!({ "enum": words }));
    let data = [("table", pattern()), ("rows", pattern()), ("can", words(["read", "write", "list"]))];
    let cluster = object(&[("cluster", words(["read", "operate", "join"]))], &[]);
    let grants = [named("DataGrant", object(&data, &["rows"])), named("ClusterGrant", cluster)];
    let rights = || ("rights", reference("Rights"));
    let ttl = |pattern| ("ttl", json!({ "type": ["string", "null"], "pattern": pattern }));
    let name = ("name", json!({ "type": "string", "pattern": "^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$" }));
    let moment = |member| (member, json!({ "type": ["string", "null"], "format": "date-time" }));
    let limits = ("limits", reference("Limits"));
    let token =
        [("name", text()), rights(), limits, moment("created"), moment("expires"), moment("last_used")];
    let issued = [&token[..], &[("secret", text()), ("warnings", array(text()))]].concat();
    [
        ("Rights", json!({ "type": "array", "maxItems": MAX_GRANTS, "items": { "anyOf": grants } })),
        ("NewToken", object(&[name, rights(), ttl(patterns::ttl())], &["ttl"])),
        ("TokenPatch", object(&[rights(), ttl(patterns::new_ttl())], &["rights", "ttl"])),
        ("Token", object(&token, &[])),
        ("Tokens", object(&[("tokens", array(reference("Token")))], &[])),
        ("Issued", object(&issued, &["warnings"])),
    ]
}

/// The limits of a token, and its stored bytes.
fn limits() -> [(&'static str, Value); 2] {
    let number = |least: u8| json!({ "type": "integer", "minimum": least });
    let size = |least| {
        let digits = if least == 0 { "[0-9]+" } else { "0*[1-9][0-9]*" };
        json!({ "anyOf": [number(least), { "type": "string", "pattern": format!("^{digits}(B|KiB|MiB|GiB)$") }] })
    };
    let or_null = |schema: Value| json!({ "anyOf": [schema, { "type": "null" }] });
    let tables = |bytes: Value| json!({ "type": "object", "maxProperties": MAX_TABLE_QUOTAS, "additionalProperties": bytes });
    let limits = [
        ("requests_per_second", or_null(number(1))),
        ("bytes_per_second", or_null(size(1))),
        ("stored_bytes", or_null(size(0))),
        ("tables", tables(size(0))),
    ];
    [
        ("Limits", object(&limits, &limits.each_ref().map(|(name, _)| *name))),
        ("Usage", object(&[("stored_bytes", number(0)), ("tables", tables(number(0)))], &[])),
    ]
}

/// The bodies of `/backups`.
fn backups() -> [(&'static str, Value); 3] {
    let optional = |name| (name, or_null("string"));
    let rate = ("bytes_per_second", json!({ "type": ["integer", "null"], "minimum": 1 }));
    let to = ("to", json!({ "type": "string", "pattern": "^(file|s3)://" }));
    let order = [to, optional("incremental_of"), optional("key_file"), rate];
    let progress = ["shards", "shards_done", "bytes_read", "bytes"].map(|name| (name, number()));
    let mut job = order.to_vec();
    job.push(("state", json!({ "enum": ["running", "done", "failed", "cancelled"] })));
    job.extend(["id", "node", "started", "updated"].map(|name| (name, text())));
    job.extend(["base", "moment", "error"].map(optional));
    job.extend([
        ("attempt", number()),
        ("held_ms", or_null("integer")),
        ("progress", object(&progress, &[])),
    ]);
    [
        ("NewBackup", object(&order, &["incremental_of", "key_file", "bytes_per_second"])),
        ("Backup", object(&job, &[])),
        ("Backups", object(&[("backups", array(reference("Backup")))], &[])),
    ]
}

/// The coordinator group.
fn coordinators() -> Value {
    let change = [
        ("node", number()),
        ("addr", or_null("string")),
        ("change", json!({ "enum": ["adding", "removing"] })),
        ("behind", or_null("integer")),
    ];
    let group = [
        ("leader", or_null("integer")),
        ("term", number()),
        ("members", json!({ "type": "object", "additionalProperties": text() })),
        ("learners", array(number())),
        ("silent", array(number())),
        ("changes", array(object(&change, &[]))),
        ("settled", flag()),
    ];
    json!({
        "type": "object",
        "required": group.each_ref().map(|(name, _)| *name),
        "properties": group.into_iter().collect::<std::collections::BTreeMap<_, _>>(),
    })
}

/// `GET /cluster`.
fn cluster() -> Value {
    let open = |members: &[(&str, Value)], required: &[&str]| {
        let mut open = object(members, &[]);
        open["required"] = json!(required);
        open["additionalProperties"] = json!(true);
        open
    };
    let worker = [
        ("id", worker_id()),
        ("node", or_null("integer")),
        ("addr", text()),
        ("zone", or_null("string")),
        ("active", flag()),
        ("joined", flag()),
        ("draining", flag()),
        ("last_ping", or_null("string")),
        ("clock_off_ms", or_null("integer")),
        ("leads", number()),
        ("holds", number()),
        ("ranges", array(object(&[("start", position()), ("end", position())], &[]))),
    ];
    let members = || json!({ "type": ["array", "null"], "items": worker_id() });
    let shard = [
        ("id", number()),
        ("start", position()),
        ("end", position()),
        ("replicas", array(worker_id())),
        ("voters", members()),
        ("learners", members()),
        ("leaving", members()),
        ("spread", flag()),
        ("leader", or_null("string")),
        ("term", or_null("integer")),
        ("commit", or_null("integer")),
        ("applied", or_null("integer")),
        ("bytes", or_null("integer")),
        ("reads_per_second", or_null("number")),
        ("writes_per_second", or_null("number")),
        ("written_bytes_per_second", or_null("number")),
        ("lag", or_null("integer")),
    ];
    let moving = [
        ("shard", number()),
        ("adding", array(worker_id())),
        ("removing", array(worker_id())),
        ("behind", or_null("integer")),
        ("into", or_null("integer")),
        ("sent_bytes", or_null("integer")),
    ];
    let names = |members: &[(&'static str, Value)]| members.iter().map(|(name, _)| *name).collect::<Vec<_>>();
    let all = [
        ("epoch", number()),
        ("cluster", text()),
        ("name", text()),
        ("version", number()),
        ("pending", object(&[("shards", number()), ("workers", number())], &[])),
        ("coordinators", reference("Coordinators")),
        ("workers", array(named("Worker", open(&worker, &names(&worker))))),
        ("shards", array(named("Shard", open(&shard, &names(&shard))))),
        ("backups", array(reference("Backup"))),
        ("moves", array(named("Move", open(&moving, &names(&moving))))),
    ];
    let urls = ("urls", json!({ "type": "object", "additionalProperties": text() }));
    let warning = named("ClusterWarning", object(&[("detail", text()), ("remedy", text())], &[]));
    open(&[&all[..], &[urls, ("warnings", array(warning))]].concat(), &names(&all))
}

fn problem() -> Value {
    json!({
        "type": "object",
        "description": "RFC 9457. 'outcome' says whether a failed write may have been applied.",
        "required": ["type", "title", "status", "detail", "outcome"],
        "properties": {
            "type": { "type": "string", "format": "uri" },
            "title": { "type": "string" },
            "status": { "type": "integer", "minimum": 400, "maximum": 599 },
            "detail": { "type": "string" },
            "request_id": { "type": "string", "description": "As in the header Quoring-Request-Id." },
            "outcome": { "enum": ["none", "unknown"] },
            "missing": { "enum": ["table", "row", "column"] },
            "version": { "type": "integer", "description": "The version of the cell, for a 412 in a batch." },
        },
    })
}
