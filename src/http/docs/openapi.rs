//! `GET /openapi.json`: the API as OpenAPI 3.1, generated from the route table, so that it cannot
//! describe a route that does not exist.

use std::{collections::BTreeMap, sync::OnceLock};

use bytes::Bytes;
use quoring_api::{
    bodies::{plans::ChangePlan, shapes, watch},
    command::MAX_NAME_BYTES,
    ids::WorkerId,
    lease::MAX_LEASE_TTL_MS,
    schema::{
        Components, Describe,
        forms::{Address, AnyPosition, Name, NewTtl, ShardId, Ttl, UtcTime},
        of, patterns,
    },
};
use serde_json::{Value, json};

use crate::cluster::events;
use crate::http::{
    console::{SCRIPT_TYPE, STYLE_TYPE},
    error::{Kind, Problem},
    input::operand::MERGE_PATCH,
    input::slot::MAX_SLOT_NAME_BYTES,
    limits::{MAX_IDEMPOTENCY_KEY_BYTES, MAX_PAGE_ROWS, MAX_PROGRESS, MAX_SESSION_TOKEN_BYTES, MAX_WAIT},
    routing::{
        response::{self, Response},
        route::{About, Answer, BodyRule, Effect, Needs, Operation, Param, Quota, Route, Tag, Verb},
    },
};

impl Tag {
    const ALL: [Tag; 9] = [
        Tag::Keys,
        Tag::Tables,
        Tag::Batches,
        Tag::Watches,
        Tag::Leases,
        Tag::Cluster,
        Tag::Backups,
        Tag::Tokens,
        Tag::Node,
    ];

    fn describe(self) -> Value {
        let (name, description) = match self {
            Tag::Keys => ("keys", "Flat keys."),
            Tag::Tables => ("tables", "Tables, their rows and their cells."),
            Tag::Batches => ("batches", "Many operations in one request: batches and transactions."),
            Tag::Watches => ("watches", "The changes of tables."),
            Tag::Leases => ("leases", "Leases, locks and elections."),
            Tag::Cluster => ("cluster", "Nodes, shards, settings and plans."),
            Tag::Backups => ("backups", "Backups of the running cluster."),
            Tag::Tokens => ("tokens", "Tokens, their permissions and their limits."),
            Tag::Node => ("node", "The node that answers: its health, metrics and pages."),
        };
        json!({ "name": name, "description": description })
    }
}

/// `GET /openapi.json`.
pub(crate) async fn get(routes: &[Route]) -> Result<Response, Problem> {
    static DOCUMENT: OnceLock<Bytes> = OnceLock::new();
    let document = DOCUMENT.get_or_init(|| Bytes::from(document(routes).to_string()));
    Ok(response::with_content_type("application/json", document.clone()))
}

/// Returns the document for these routes.
fn document(routes: &[Route]) -> Value {
    let (mut paths, mut components) = (BTreeMap::new(), Components::default());
    for route in routes {
        let mut item = serde_json::Map::new();
        for operation in route.operations {
            let described = describe(route, operation, &mut components);
            if operation.verb == Verb::Get {
                item.insert("head".into(), describe_head(described.clone()));
            }
            item.insert(operation.verb.as_str().to_lowercase(), described);
        }
        paths.insert(route.template, Value::Object(item));
    }
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Quoring",
            "version": env!("CARGO_PKG_VERSION"),
            "description": "A distributed key-value store. Any node can answer any request. Every response \
                has the header Quoring-Request-Id. Every request takes 'traceparent', and 'Prefer: timing', which \
                adds Server-Timing to its response. With 'Prefer: handling=strict', an unknown parameter \
                gets status 400. 'Prefer: random-key' saves a batch, a transaction, a lock or a write with a \
                lease a round of consensus if its Idempotency-Key is random.",
        },
        "tags": Tag::ALL.map(Tag::describe),
        "paths": paths,
        "components": {
            "schemas": components.into_schemas(),
            "securitySchemes": { "token": { "type": "http", "scheme": "bearer" } },
        },
    })
}

fn describe(route: &Route, operation: &Operation, components: &mut Components) -> Value {
    let mut parameters = names(route, components);
    parameters.extend(operation.params.iter().map(|param| param.describe(components)));
    if route.quota == Quota::Data {
        let description = "'new', or the token of the previous response. The response has the next token.";
        parameters.push(json!({
            "name": "Quoring-Session", "in": "header", "required": false, "schema": session_token(),
            "description": description,
        }));
    }
    for condition in parameters.iter_mut().filter(|param| param["name"] == "If-Match") {
        condition["required"] = operation.statuses.contains(&428).into();
    }
    let mut responses = serde_json::Map::new();
    for status in statuses(route, operation) {
        responses.insert(status.to_string(), response(route, operation, status, components));
    }
    if operation.params.contains(&Param::DryRun) && !matches!(operation.answer, Answer::Planned(_)) {
        let response =
            responses.entry("200").or_insert_with(|| json!({ "description": "The plan of a dry run" }));
        add_plan(response, components.response(of::<ChangePlan>));
    }
    let mut described = json!({
        "summary": operation.summary,
        "operationId": operation_id(route, operation),
        "tags": [route.tag.describe()["name"]],
        "parameters": parameters,
        "responses": responses,
    });
    if operation.needs != Needs::Open {
        // The empty requirement stands for a cluster without `auth`.
        described["security"] = json!([{ "token": [] }, {}]);
    }
    let mut json = |body| json_of(components.request(body));
    described["requestBody"] = match operation.body_rule {
        BodyRule::Nothing => return described,
        BodyRule::Operand => {
            let description = format!(
                "The operand of an update: a decimal integer, bytes, or a JSON merge patch. The Content-Type \
                 {MERGE_PATCH} implies op=merge. Without an update there is no body."
            );
            json!({ "required": false, "content": bytes(), "description": description })
        }
        BodyRule::Value => {
            let description = "Any bytes. Any Content-Type is stored with them.";
            json!({ "required": true, "content": bytes(), "description": description })
        }
        BodyRule::Text => {
            let description =
                "The text that observers see while the lease holds the lock: up to 4 KiB of UTF-8.";
            json!({ "required": false, "content": bytes(), "description": description })
        }
        BodyRule::Upload | BodyRule::Consul(_) => json!({ "required": true, "content": bytes() }),
        BodyRule::Json(body) => json!({ "required": true, "content": json(body) }),
        BodyRule::OptionalJson(body) => json!({ "required": false, "content": json(body) }),
    };
    described
}

/// Returns the content of any bytes. Generators of clients know them by this type and this format.
fn bytes() -> Value {
    json!({ "application/octet-stream": { "schema": { "type": "string", "format": "binary" } } })
}

fn session_token() -> Value {
    json!({ "type": "string", "pattern": "^[A-Za-z0-9_-]+$", "maxLength": MAX_SESSION_TOKEN_BYTES })
}

/// Lets a response be a plan, too.
fn add_plan(response: &mut Value, plan: Value) {
    let schema = &mut response["content"]["application/json"]["schema"];
    *schema = if schema.is_null() || *schema == plan { plan } else { json!({ "anyOf": [schema, plan] }) };
    response["headers"]["ETag"] =
        json!({ "schema": { "type": "string" }, "description": "The epoch of a plan's map, in quotes." });
}

/// Returns the parameters for the names in a path.
fn names(route: &Route, components: &mut Components) -> Vec<Value> {
    let (schema, description): (Describe, _) = match route.about {
        About::Worker | About::Pinger => (of::<WorkerId>, "The worker's id."),
        About::Shard => (of::<ShardId>, "The shard's id."),
        About::Coordinator => (of::<Name>, "The coordinator's number, or its HOST:PORT."),
        About::Plan => (of::<Name>, "The 'id' of the plan."),
        About::Keyspace => (of::<Name>, "The keyspace's name."),
        About::Lease => (of::<Name>, "The lease's id."),
        About::Key | About::Lock | About::ConsulKey => {
            (of::<Name>, "UTF-8, 1 to 1024 bytes, percent-encoded; slashes need no encoding.")
        }
        About::Table
        | About::ConsulSession
        | About::Cluster
        | About::Backup
        | About::Token
        | About::Readiness
        | About::Diagnosis
        | About::Console
        | About::ConsoleFile
        | About::Nothing => (of::<Name>, "UTF-8, 1 to 1024 bytes, percent-encoded."),
    };
    let schema = components.request(schema);
    let names = route.names(route.template).map(|name| name.trim_matches(['{', '}']));
    let describe = |name| json!({ "name": name, "in": "path", "required": true, "schema": schema, "description": description });
    names.map(describe).collect()
}

/// Describes `HEAD`, which is answered as `GET`, without the body.
fn describe_head(mut described: Value) -> Value {
    let summary = |key: &str| described[key].as_str().unwrap_or_default().to_owned();
    let (what, id) = (summary("summary"), summary("operationId"));
    described["summary"] = format!("{what}: headers only").into();
    described["operationId"] = id.replacen("get", "head", 1).into();
    for response in described["responses"].as_object_mut().into_iter().flat_map(|all| all.values_mut()) {
        response.as_object_mut().map(|response| response.remove("content"));
    }
    described
}

fn operation_id(route: &Route, operation: &Operation) -> String {
    let words = route.template.split(['/', '{', '}', '.']).filter(|word| !word.is_empty());
    std::iter::once(operation.verb.as_str().to_lowercase().as_str())
        .chain(words)
        .collect::<Vec<_>>()
        .join("_")
}

/// Returns the statuses of an operation: its own, and those that any of its kind may have.
fn statuses(route: &Route, operation: &Operation) -> Vec<u16> {
    let mut statuses = operation.statuses.to_vec();
    statuses.extend([400, 403, 414, 421, 431, 503]);
    if operation.needs != Needs::Open {
        statuses.extend([401, 429]);
    }
    if route.quota == Quota::Data && operation.verb != Verb::Get {
        statuses.push(507);
    }
    if operation.body_rule.takes_content() {
        statuses.extend([408, 411, 413, 415, 501]);
    }
    if operation.params.contains(&Param::IdempotencyKey) {
        statuses.extend([409, 422]);
    }
    if route.quota == Quota::Data {
        // A session needs a cluster version, and does not outlast a restore. Nor does a cursor.
        statuses.extend([409, 410]);
    }
    if operation.effect != Effect::ReadsLocally {
        statuses.extend([429, 504]);
    }
    statuses.sort_unstable();
    statuses.dedup();
    statuses
}

fn json_of(schema: Value) -> Value {
    json!({ "application/json": { "schema": schema } })
}

fn response(route: &Route, operation: &Operation, status: u16, components: &mut Components) -> Value {
    let problems = Kind::ALL.map(Kind::problem_type).into_iter().filter(|problem| problem.status == status);
    let titles: Vec<_> = problems.map(|problem| problem.title).collect();
    let mut described = match status {
        _ if !titles.is_empty() => json!({
            "description": titles.join(" / "),
            "content": { "application/problem+json": { "schema": components.response(of::<shapes::Problem>) } },
        }),
        304 => json!({ "description": "The version matches If-None-Match" }),
        _ => json!({
            "description": match (status, route.quota) {
                (202, Quota::Control) => "Accepted; /cluster shows the progress",
                (202, Quota::Data) => "Accepted, and not finished yet",
                _ => "Done",
            },
            "content": content(operation.answer, components),
        }),
    };
    let headers = headers(route, operation, status);
    if !headers.is_empty() {
        described["headers"] = Value::Object(headers);
    }
    described
}

/// Returns the content of a successful response, by its media types.
fn content(answer: Answer, components: &mut Components) -> Value {
    let text = json!({ "schema": { "type": "string" } });
    match answer {
        Answer::Text | Answer::Written => json!({ "text/plain; charset=utf-8": text }),
        Answer::Stored => {
            // A value has the type that it was stored with.
            let mut content = bytes();
            content["*/*"] = json!({});
            content
        }
        Answer::File => bytes(),
        Answer::Shows(body) | Answer::Tagged(body) | Answer::Begun(body) | Answer::Planned(body) => {
            json_of(components.response(body))
        }
        Answer::Pages(page, items) => {
            let mut content = json_of(components.response(page));
            let ends: [Describe; 2] = [of::<shapes::End>, of::<shapes::Failure>];
            let lines: Vec<_> = items.iter().chain(&ends).map(|line| components.response(*line)).collect();
            // OpenAPI 3.1 cannot describe the content of each line.
            content["application/x-ndjson"] =
                json!({ "schema": { "type": "string" }, "x-item-schema": { "anyOf": lines } });
            content
        }
        Answer::Events => {
            let mut content = json_of(components.response(of::<watch::Events>));
            let data: [Describe; 2] = [of::<watch::CellChange>, of::<shapes::Problem>];
            let mut data = data.map(|data| components.response(data)).to_vec();
            data.push(json!({ "type": "object", "maxProperties": 0 }));
            // OpenAPI 3.1 cannot describe the data of each event either.
            content["text/event-stream"] =
                json!({ "schema": { "type": "string" }, "x-item-schema": { "anyOf": data } });
            content
        }
        Answer::Html => json!({ "text/html; charset=utf-8": text }),
        Answer::Asset => json!({ SCRIPT_TYPE: text, STYLE_TYPE: text }),
        Answer::Exposition => json!({ "text/plain; version=0.0.4; charset=utf-8": text }),
    }
}

/// Returns the headers with information for a client, besides those that every response has.
fn headers(route: &Route, operation: &Operation, status: u16) -> serde_json::Map<String, Value> {
    let header = |required: bool, schema: Value, description: &str| json!({ "required": required, "schema": schema, "description": description });
    let etag = |required| {
        let schema = json!({ "type": "string", "pattern": "^\"[0-9]+\"$" });
        header(
            required,
            schema,
            "The version of the cell or the settings, or the lock's fencing token, in quotes.",
        )
    };
    let mut headers = serde_json::Map::new();
    match (status, operation.answer) {
        (200, Answer::Written) | (200 | 202, Answer::Tagged(_)) => {
            headers.insert("ETag".into(), etag(true));
        }
        (304, _) if route.about == About::Lock => {
            headers.insert("ETag".into(), etag(true));
        }
        (200, Answer::Stored) | (304, _) => {
            let date = json!({ "type": "string" });
            headers.insert("ETag".into(), etag(true));
            headers.insert("Last-Modified".into(), header(false, date, "When the value was written."));
            let left = json!({ "type": "string", "pattern": "^[0-9]+ms$" });
            let description = "The value's remaining TTL, in milliseconds. '?ttl=' accepts it.";
            headers.insert("Quoring-Expires".into(), header(false, left.clone(), description));
            let description = "For a value with a lease: its id, or 'hidden' if the caller may not use it.";
            headers.insert("Quoring-Lease".into(), header(false, json!({ "type": "string" }), description));
            let description = "The lease's remaining time, if the lease's shard answers.";
            headers.insert("Quoring-Lease-Expires".into(), header(false, left, description));
        }
        (201 | 202, Answer::Begun(_)) => {
            headers.insert(
                "Location".into(),
                header(true, json!({ "type": "string" }), "The job, or the lease."),
            );
        }
        (401, _) => {
            headers
                .insert("WWW-Authenticate".into(), header(true, json!({ "const": "Bearer" }), "The scheme."));
        }
        (412, _) => {
            headers.insert("ETag".into(), etag(false));
        }
        (429 | 503, _) => {
            let seconds = json!({ "type": "integer", "minimum": 0 });
            headers.insert("Retry-After".into(), header(true, seconds, "Seconds to wait before retrying."));
        }
        _ => {}
    }
    if operation.params.contains(&Param::Consistency) && matches!(status, 200 | 304 | 404 | 412) {
        let age = json!({ "type": "integer", "minimum": 0 });
        let description = "For a read at any replica, if known: the response includes every write \
            acknowledged at least this many milliseconds ago.";
        headers.insert("Quoring-Staleness-Ms".into(), header(false, age, description));
    }
    if route.quota == Quota::Data
        && matches!(status, 200..=202 | 304 | 404 | 409 | 410 | 412 | 413 | 422 | 423 | 507)
    {
        let description =
            "The next session token, if the request had this header and a shard has processed it.";
        headers.insert("Quoring-Session".into(), header(false, session_token(), description));
    }
    headers
}

impl Param {
    fn describe(self, components: &mut Components) -> Value {
        let cursor = || json!({ "type": "string", "pattern": "^[A-Za-z0-9_-]+$" });
        // An empty value counts as not given.
        let bound = || json!({ "type": "string", "maxLength": MAX_NAME_BYTES });
        let flag = || json!({ "type": "boolean" });
        let number = || json!({ "type": "integer", "minimum": i64::MIN, "maximum": i64::MAX });
        let tags = || json!({ "type": "string", "pattern": patterns::entity_tags() });
        let (required, schema, description) = match self {
            Param::At => (
                false,
                components.request(of::<AnyPosition>),
                "Where the new shard begins; by default the middle of the shard's range, or of its data \
                 under the ordered partitioner.",
            ),
            Param::Addr => {
                (true, components.request(of::<Address>), "HOST:PORT of the worker, or coordinator.")
            }
            Param::EventKind => (
                false,
                json!({ "type": "string", "enum": events::Kind::NAMES }),
                "Only events of this kind. Admin actions have the kind 'order'.",
            ),
            Param::Member => (
                false,
                components.request(of::<Address>),
                "HOST:PORT of a node of the cluster; by default the one that is asked.",
            ),
            Param::Check => (
                false,
                components.request(of::<shapes::ReadinessCheck>),
                "Check 'safe-to-stop' before you restart a node, and 'caught-up' afterwards. 'connected' \
                 needs the leaders that other nodes reach, and 'linearizable' needs a leader with a majority \
                 for every shard.",
            ),
            Param::Consistency => (
                false,
                components.request(of::<shapes::Consistency>),
                "'stale' allows any replica to answer, even without a majority. 'bounded' allows a replica \
                 that lags by at most 'max_stale'. 'session' allows a replica that has caught up with \
                 the Quoring-Session header.",
            ),
            Param::MaxStale => (
                false,
                json!({ "type": "string", "pattern": "^(0|[0-9]+(ms|s|m|h|d|w))$" }),
                "With 'consistency=bounded': the response shows every write acknowledged this long ago.",
            ),
            Param::After => (false, cursor(), "The position to resume from."),
            Param::AfterName => (
                false,
                bound(),
                "Only the items that follow this name, or this id of a lease. The list then goes by name, and \
                 with 'reverse' has the names below this one. A group in 'prefixes' counts as one item.",
            ),
            Param::LastEventId => {
                (false, json!({ "type": "string" }), "The same as 'after', which it overrides.")
            }
            Param::Column => (false, components.request(of::<Name>), "Only this column."),
            Param::WatchedKey => {
                (false, components.request(of::<Name>), "Only this flat key, in the table 'kv'.")
            }
            Param::WatchedRow => (false, components.request(of::<Name>), "Only this row; not with 'prefix'."),
            Param::Start => (
                false,
                components.request(of::<shapes::WatchStart>),
                "'snapshot' makes a stream begin with every existing cell.",
            ),
            Param::Wait => (
                false,
                json!({ "type": "string", "pattern": format!("^(0|0+(ms|s|m|h|d|w))$|{}", patterns::duration_up_to(MAX_WAIT.as_millis() as u64)) }),
                "How long to wait for a change, or for the lock.",
            ),
            Param::Lease | Param::Contender => {
                let description =
                    "The id of a lease. A PUT of a cell also takes 'keep', which keeps the cell's lease.";
                (self == Param::Contender, components.request(of::<Name>), description)
            }
            Param::Progress => (
                false,
                json!({ "type": "string", "pattern": patterns::duration_up_to(MAX_PROGRESS.as_millis() as u64) }),
                "The longest time between two events of a stream: 1s to 5m, and 10s by default.",
            ),
            Param::LeaseTtl => (
                true,
                json!({ "type": "string", "pattern": patterns::duration_up_to(MAX_LEASE_TTL_MS) }),
                "Time from now until the lease ends: 1s to 24h.",
            ),
            Param::LockToken => (
                false,
                json!({ "type": "integer", "minimum": 0, "maximum": u64::MAX }),
                "The holder's fencing token, to break the lock; specify either this or 'lease'.",
            ),
            Param::All => (false, flag(), "Whether to remove everything, without a bound."),
            Param::Count => (
                false,
                flag(),
                "Whether to return only the number of names. Not with 'delimiter', 'limit' or a stream.",
            ),
            Param::Delimiter => {
                (false, bound(), "Groups names into 'prefixes', up to the first delimiter after the prefix.")
            }
            Param::Order => (
                false,
                components.request(of::<shapes::ListOrder>),
                "'name' sorts by the bytes of names, as 'after', 'reverse', 'delimiter' and 'count' imply. \
                 The default is 'ring'.",
            ),
            Param::Reverse => (false, flag(), "Whether to list by descending names."),
            Param::KeyValues => (false, flag(), "Whether keys have the fields of a cell, such as 'value'."),
            Param::Op => (
                false,
                components.request(of::<shapes::UpdateKind>),
                "The update, whose operand is the body. Without one, only the TTL is set.",
            ),
            Param::Min => (false, number(), "With 'op=add': the lowest result allowed."),
            Param::Max => (false, number(), "With 'op=add': the highest result allowed."),
            Param::Cursor => (false, cursor(), "The 'next' of the previous page, unchanged."),
            Param::DryRun => (
                false,
                json!({ "type": "boolean", "default": false }),
                "Whether to change nothing, and answer 200 with what would happen.",
            ),
            Param::Confirm => (
                false,
                json!({ "type": "string", "enum": crate::runtime::backup::scheduled::Concern::NAMES }),
                "Ends the finding about a changed key, a gap, or foreign backups.",
            ),
            Param::Forget => {
                (false, flag(), "Whether to remove a backup that has ended from the list. Its files stay.")
            }
            Param::Prepare => (
                false,
                flag(),
                "Whether a split first prepares the name index of its new shard. The response is 503 until then.",
            ),
            Param::From => {
                (false, bound(), "The first name, inclusive. Any name may have a zero byte added.")
            }
            Param::Grace => (
                false,
                json!({ "type": "string", "pattern": "^(0|[0-9]+(ms|s|m|h|d|w))$", "default": "0s" }),
                "How long the previous secret stays valid.",
            ),
            Param::Id => (true, components.request(of::<WorkerId>), "The worker's id."),
            Param::IfMatch => (false, tags(), "'*', or a list of ETags."),
            Param::IfNoneMatch => (false, tags(), "'*', or a list of ETags."),
            Param::Key => {
                (false, components.request(of::<Name>), "A flat key; specify either this or 'row'.")
            }
            Param::Limit => (
                false,
                json!({ "type": "integer", "minimum": 1, "maximum": MAX_PAGE_ROWS }),
                "Maximum number of items in a page.",
            ),
            Param::NewTtl => (
                false,
                components.request(of::<NewTtl>),
                "The time from now until the value expires, or 'none'. It is required without an update. \
                 With an update, it applies only if the update creates the cell.",
            ),
            Param::Port => {
                (true, json!({ "type": "integer", "minimum": 1, "maximum": 65_535 }), "The worker's port.")
            }
            Param::Prefix => (false, bound(), "Only names with this prefix."),
            Param::IdempotencyKey => (
                false,
                json!({ "type": "string", "minLength": 1, "maxLength": MAX_IDEMPOTENCY_KEY_BYTES }),
                "A repeated request with the same key returns the first response and changes nothing.",
            ),
            Param::Row => (false, components.request(of::<Name>), "A row; specify either this or 'key'."),
            Param::Birth => (
                false,
                json!({ "type": "string", "pattern": "^[0-9]{13}$" }),
                "When the write was first sent, in milliseconds since 1970, beside an Idempotency-Key. A retry \
                 whose idempotency record may be gone then gets 504, and is not applied again.",
            ),
            Param::Slot => (
                false,
                json!({ "type": "string", "pattern": format!("^.{{1,{MAX_SLOT_NAME_BYTES}}}:[0-9]+$") }),
                "NAME:NUMBER, beside an Idempotency-Key. The write's idempotency record replaces that of \
                 the slot's last write, which must have a lower number.",
            ),
            Param::To => (false, bound(), "The end of the range of names, exclusive."),
            Param::ExpiresAt => (
                false,
                components.request(of::<UtcTime>),
                "When the value expires, in UTC. A repeated request does not prolong this.",
            ),
            Param::Ttl => (
                false,
                components.request(of::<Ttl>),
                "Time until the written values expire, such as 30s or 7d.",
            ),
            Param::Version => (
                false,
                json!({ "type": "integer", "minimum": 0, "maximum": u32::MAX }),
                "The new version, in place of a body; by default the newest.",
            ),
            Param::Values => (
                false,
                json!({ "type": "boolean", "default": true }),
                "Whether columns include their values, or only their metadata.",
            ),
        };
        let (name, location) = (self.name(), if self.is_header() { "header" } else { "query" });
        json!({ "name": name, "in": location, "required": required, "schema": schema, "description": description })
    }
}

#[cfg(test)]
mod tests {
    //! Tests of [`super`]: the document and the table of routes agree.

    use super::*;
    use crate::http::ROUTES;

    #[test]
    fn document_matches_the_routes() {
        let document = document(ROUTES);
        let paths = document["paths"].as_object().unwrap();
        assert_eq!(paths.len(), ROUTES.len());
        let mut ids = std::collections::BTreeSet::new();
        for (template, item) in paths {
            let route = ROUTES.iter().find(|route| route.template == template).unwrap();
            for (method, described) in item.as_object().unwrap() {
                let get = if method == "head" { "get" } else { method };
                let serves = |op: &&Operation| op.verb.as_str() == get.to_uppercase();
                let operation = route.operations.iter().find(serves).unwrap();
                assert!(described["summary"].as_str().unwrap().starts_with(operation.summary));
                assert!(ids.insert(described["operationId"].as_str().unwrap().to_owned()), "{described}");
                let named =
                    described["parameters"].as_array().unwrap().iter().filter(|p| p["in"] == "path").count();
                assert_eq!(named, template.matches('{').count());
                assert_eq!(described.get("requestBody").is_some(), operation.body_rule.takes_content());
                for status in operation.statuses {
                    assert!(described["responses"].get(status.to_string()).is_some(), "{template} {status}");
                }
            }
            assert_eq!(item.as_object().unwrap().len(), route.allow().split(", ").count());
        }
    }

    #[test]
    fn every_referenced_schema_exists() {
        let document = document(ROUTES);
        let (text, schemas) = (document.to_string(), &document["components"]["schemas"]);
        let mut meant: Vec<_> = text.split("#/components/schemas/").skip(1).collect();
        meant.iter_mut().for_each(|rest| *rest = rest.split('"').next().unwrap());
        assert!(meant.iter().all(|name| schemas.get(name).is_some()), "{meant:?}");
        assert!(schemas.as_object().unwrap().keys().all(|name| meant.contains(&name.as_str())), "{meant:?}");
    }

    /// The second of two types with the same name would be published with a number.
    #[test]
    fn no_two_types_share_a_name() {
        for name in document(ROUTES)["components"]["schemas"].as_object().unwrap().keys() {
            assert!(!name.ends_with(|last: char| last.is_ascii_digit()), "{name}");
        }
    }

    /// A generator of clients would give such a type a number.
    #[test]
    fn every_optional_object_has_a_name() {
        assert!(!document(ROUTES).to_string().contains(r#""type":["object","null"]"#));
    }

    #[test]
    fn every_documented_status_is_used() {
        for route in ROUTES {
            for operation in route.operations {
                for status in statuses(route, operation) {
                    let known = Kind::ALL.iter().any(|kind| kind.problem_type().status.as_u16() == status);
                    assert!(known || [200, 201, 202, 304].contains(&status), "{} {status}", route.template);
                }
            }
        }
    }
}
