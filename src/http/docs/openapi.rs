//! `GET /openapi.json`: the API as OpenAPI 3.1, generated from the route table, so that it cannot
//! describe a route that does not exist.

use std::{collections::BTreeMap, sync::OnceLock};

use bytes::Bytes;
use quoring_api::command::MAX_NAME_BYTES;
use serde_json::{Value, json};

use super::{
    patterns,
    schemas::{self, ResponseBody},
};
use crate::http::{
    console::{SCRIPT_TYPE, STYLE_TYPE},
    error::{Kind, Problem},
    limits::{MAX_IDEMPOTENCY_KEY_BYTES, MAX_PAGE_ROWS},
    routing::{
        response::{self, Response},
        route::{BodyRule, Needs, Operation, Param, Quota, Route, Verb},
    },
};

/// The groups of operations, which become the modules or classes of a generated client: name, description,
/// and the first segments of their paths. The last one has all other paths.
const TAGS: [(&str, &str, &[&str]); 7] = [
    ("keys", "Flat keys.", &["kv", "message"]),
    ("tables", "Tables, their rows and their cells.", &["data"]),
    ("batches", "Many operations in one request.", &["batch"]),
    ("cluster", "Members, shards, settings and plans.", &["cluster", "ping", "plan", "ring", "workers"]),
    ("backups", "Backups of the running cluster.", &["backup", "backups"]),
    ("tokens", "Tokens, their rights and their limits.", &["auth"]),
    ("node", "The node that answers: its health, metrics and pages.", &[]),
];

/// `GET /openapi.json`.
pub(crate) async fn get(routes: &[Route]) -> Result<Response, Problem> {
    static DOCUMENT: OnceLock<Bytes> = OnceLock::new();
    let document = DOCUMENT.get_or_init(|| Bytes::from(document(routes).to_string()));
    Ok(response::with_content_type("application/json", document.clone()))
}

/// Returns the document for these routes.
fn document(routes: &[Route]) -> Value {
    let mut paths = BTreeMap::new();
    for route in routes {
        let mut item = serde_json::Map::new();
        for operation in route.operations {
            item.insert(operation.verb.as_str().to_lowercase(), describe(route, operation));
            if operation.verb == Verb::Get {
                item.insert("head".into(), describe_head(describe(route, operation)));
            }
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
                adds Server-Timing to its response.",
        },
        "tags": TAGS.map(|(name, description, _)| json!({ "name": name, "description": description })),
        "paths": paths,
        "components": {
            "schemas": schemas::all(),
            "securitySchemes": { "token": { "type": "http", "scheme": "bearer" } },
        },
    })
}

fn describe(route: &Route, operation: &Operation) -> Value {
    let mut parameters = names(route.template);
    parameters.extend(operation.params.iter().map(|param| param.describe()));
    for condition in parameters.iter_mut().filter(|param| param["name"] == "If-Match") {
        condition["required"] = operation.statuses.contains(&428).into();
    }
    let mut responses = serde_json::Map::new();
    for status in statuses(route, operation) {
        responses.insert(status.to_string(), response(route, operation, status));
    }
    // A recovery has a plan of its own kind.
    if operation.params.contains(&Param::DryRun) && route.template != "/cluster/recover" {
        add_plan(responses.entry("200").or_insert_with(|| json!({ "description": "The plan of a dry run" })));
    }
    let mut described = json!({
        "summary": operation.summary,
        "operationId": operation_id(route, operation),
        "tags": [tag(route)],
        "parameters": parameters,
        "responses": responses,
    });
    if operation.needs != Needs::Open {
        // The empty requirement stands for a cluster without `auth`.
        described["security"] = json!([{ "token": [] }, {}]);
    }
    let content = match operation.body_rule {
        BodyRule::Nothing | BodyRule::Empty => return described,
        BodyRule::Value | BodyRule::Upload => bytes(),
        BodyRule::Json | BodyRule::OptionalJson => match schemas::request_schema(route.template) {
            Some(schema) => json_of(schema),
            None => json!({ "application/json": {} }),
        },
    };
    described["requestBody"] =
        json!({ "required": operation.body_rule != BodyRule::OptionalJson, "content": content });
    if operation.body_rule == BodyRule::Value {
        described["requestBody"]["description"] = "Any bytes. Any Content-Type is stored with them.".into();
    }
    described
}

fn tag(route: &Route) -> &'static str {
    let first = route.template.split('/').nth(1).unwrap_or_default();
    let [named @ .., others] = &TAGS;
    named.iter().find(|(.., segments)| segments.contains(&first)).unwrap_or(others).0
}

/// Returns the content of any bytes. Generators of clients know them by this type and this format.
fn bytes() -> Value {
    json!({ "application/octet-stream": { "schema": { "type": "string", "format": "binary" } } })
}

/// Lets a response be a plan, too.
fn add_plan(response: &mut Value) {
    let plan = json!({ "$ref": "#/components/schemas/Plan" });
    let schema = &mut response["content"]["application/json"]["schema"];
    *schema = if schema.is_null() || *schema == plan { plan } else { json!({ "anyOf": [schema, plan] }) };
    response["headers"]["ETag"] =
        json!({ "schema": { "type": "string" }, "description": "The epoch of a plan's map, in quotes." });
}

/// Returns the parameters for the names in a path.
fn names(template: &str) -> Vec<Value> {
    let mut names = Vec::new();
    let mut before = "";
    for part in template.split('/') {
        if let Some(name) = part.strip_prefix('{').and_then(|part| part.strip_suffix('}')) {
            let (schema, description) = match before {
                "workers" => (schemas::worker_id(), "The worker's id."),
                "shards" => (schemas::shard_id(), "The shard's id."),
                "coordinators" => (schemas::name(), "The coordinator's number, or its HOST:PORT."),
                "plan" => (schemas::name(), "The 'id' of the plan."),
                "kv" => (schemas::name(), "UTF-8, 1 to 1024 bytes, percent-encoded; slashes need not be."),
                _ => (schemas::name(), "UTF-8, 1 to 1024 bytes, percent-encoded."),
            };
            names.push(json!({
                "name": name, "in": "path", "required": true, "schema": schema, "description": description,
            }));
        }
        before = part;
    }
    names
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
    if operation.params.contains(&Param::Cursor) {
        statuses.push(410);
    }
    // These routes do not depend on another node, so they never fail because one is overloaded or late.
    if operation.needs != Needs::Open
        && !matches!(route.template, "/" | "/metrics" | "/metrics/targets" | "/openapi.json" | "/ring")
    {
        statuses.extend([429, 504]);
    }
    statuses.sort_unstable();
    statuses.dedup();
    statuses
}

fn json_of(schema: &str) -> Value {
    json!({ "application/json": { "schema": { "$ref": format!("#/components/schemas/{schema}") } } })
}

fn response(route: &Route, operation: &Operation, status: u16) -> Value {
    let problems = Kind::ALL.map(Kind::problem_type).into_iter().filter(|problem| problem.status == status);
    let titles: Vec<_> = problems.map(|problem| problem.title).collect();
    let kind = Kind::ALL.into_iter().find(|kind| kind.problem_type().status.as_u16() == status);
    let response_body = schemas::response_body(route.template, operation.verb);
    let mut described = match (kind, status, response_body) {
        (Some(_), ..) => json!({
            "description": titles.join(" / "),
            "content": { "application/problem+json": { "schema": { "$ref": "#/components/schemas/Problem" } } },
        }),
        (None, 304, _) => json!({ "description": "The version matches If-None-Match" }),
        (None, _, response_body) => json!({
            "description": if status == 202 { "Accepted; /cluster shows the progress" } else { "Done" },
            "content": match response_body {
                ResponseBody::Text | ResponseBody::OkWithEtag => json!({ "text/plain; charset=utf-8": { "schema": { "type": "string" } } }),
                ResponseBody::Value => {
                    // A value has the type that it was stored with.
                    let mut content = bytes();
                    content["*/*"] = json!({});
                    content
                }
                ResponseBody::File => bytes(),
                ResponseBody::Json(schema) => json_of(schema),
                ResponseBody::Pages(page, line) => {
                    let mut content = json_of(page);
                    let schema = |name| json!({ "$ref": format!("#/components/schemas/{name}") });
                    let lines = [line, "End", "Failure"].map(schema);
                    // OpenAPI 3.1 cannot describe the content of each line.
                    content["application/x-ndjson"] = json!({
                        "schema": { "type": "string" },
                        "x-item-schema": { "anyOf": lines },
                    });
                    content
                }
                ResponseBody::Html => json!({ "text/html; charset=utf-8": { "schema": { "type": "string" } } }),
                ResponseBody::Asset => {
                    let text = json!({ "schema": { "type": "string" } });
                    json!({ SCRIPT_TYPE: text, STYLE_TYPE: text })
                }
                ResponseBody::Metrics => {
                    json!({ "text/plain; version=0.0.4; charset=utf-8": { "schema": { "type": "string" } } })
                }
            },
        }),
    };
    let headers = headers(operation, status, response_body);
    if !headers.is_empty() {
        described["headers"] = Value::Object(headers);
    }
    described
}

/// Returns the headers with information for a client, besides those that every response has.
fn headers(
    operation: &Operation,
    status: u16,
    response_body: ResponseBody,
) -> serde_json::Map<String, Value> {
    let header = |required: bool, schema: Value, description: &str| json!({ "required": required, "schema": schema, "description": description });
    let etag = |required| {
        let schema = json!({ "type": "string", "pattern": "^\"[0-9]+\"$" });
        header(required, schema, "The version of the cell or the settings, in quotes.")
    };
    let mut headers = serde_json::Map::new();
    match (status, response_body) {
        (200, ResponseBody::OkWithEtag) | (200 | 202, ResponseBody::Json("Settings" | "SettingsChanged")) => {
            headers.insert("ETag".into(), etag(true));
        }
        (200, ResponseBody::Value) | (304, _) => {
            let date = json!({ "type": "string" });
            headers.insert("ETag".into(), etag(true));
            headers.insert("Last-Modified".into(), header(false, date, "When the value was written."));
            let left = json!({ "type": "string", "pattern": "^[0-9]+ms$" });
            let description =
                "For a value with a TTL: what is left of it, in milliseconds. '?ttl=' accepts it.";
            headers.insert("Quoring-Expires".into(), header(false, left, description));
        }
        (202, ResponseBody::Json("Backup")) => {
            headers.insert("Location".into(), header(true, json!({ "type": "string" }), "The job."));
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
        let description = "With 'consistency=stale', if known: the response includes every write \
            acknowledged at least this many milliseconds ago.";
        headers.insert("Quoring-Staleness-Ms".into(), header(false, age, description));
    }
    headers
}

impl Param {
    fn describe(self) -> Value {
        let cursor = || json!({ "type": "string", "pattern": "^[A-Za-z0-9_-]+$" });
        // An empty value counts as not given.
        let bound = || json!({ "type": "string", "maxLength": MAX_NAME_BYTES });
        let tags = || json!({ "type": "string", "pattern": patterns::entity_tags() });
        let (name, location, required, schema, description) = match self {
            Param::At => (
                "at",
                "query",
                false,
                json!({ "type": "string", "pattern": patterns::POSITION }),
                "Where the new shard begins; by default the middle of the arc, or of the data if rows are \
                 ordered.",
            ),
            Param::Addr => (
                "addr",
                "query",
                true,
                json!({ "type": "string", "pattern": patterns::host_and_port() }),
                "HOST:PORT of the worker, or coordinator.",
            ),
            Param::Check => (
                "check",
                "query",
                false,
                schemas::reference("ReadinessCheck"),
                "For rolling restarts: 'safe-to-stop' before a node's, and 'caught-up' after it.",
            ),
            Param::Consistency => (
                "consistency",
                "query",
                false,
                schemas::reference("Consistency"),
                "'stale' allows any replica to answer, even without a majority.",
            ),
            Param::Cursor => {
                ("cursor", "query", false, cursor(), "The 'next' of the previous page, unchanged.")
            }
            Param::DryRun => (
                "dry_run",
                "query",
                false,
                json!({ "type": "boolean", "default": false }),
                "Whether to change nothing, and answer 200 with what would happen.",
            ),
            Param::From => ("from", "query", false, bound(), "The first name, inclusive."),
            Param::Grace => (
                "grace",
                "query",
                false,
                json!({ "type": "string", "pattern": "^(0|[0-9]+(ms|s|m|h))$", "default": "0s" }),
                "How long the previous secret stays valid.",
            ),
            Param::Id => ("id", "query", true, schemas::worker_id(), "The worker's id."),
            Param::IfMatch => ("If-Match", "header", false, tags(), "'*', or a list of ETags."),
            Param::IfNoneMatch => ("If-None-Match", "header", false, tags(), "'*', or a list of ETags."),
            Param::Key => {
                ("key", "query", false, schemas::name(), "A flat key; specify either this or 'row'.")
            }
            Param::Limit => (
                "limit",
                "query",
                false,
                json!({ "type": "integer", "minimum": 1, "maximum": MAX_PAGE_ROWS }),
                "Maximum number of items in a page.",
            ),
            Param::NewTtl => (
                "ttl",
                "query",
                true,
                json!({ "type": "string", "pattern": patterns::new_ttl() }),
                "Time from now until the value expires, or 'none'.",
            ),
            Param::Port => (
                "port",
                "query",
                true,
                json!({ "type": "integer", "minimum": 1, "maximum": 65_535 }),
                "The worker's port.",
            ),
            Param::Prefix => ("prefix", "query", false, bound(), "Only names with this prefix."),
            Param::IdempotencyKey => (
                "Idempotency-Key",
                "header",
                false,
                json!({ "type": "string", "minLength": 1, "maxLength": MAX_IDEMPOTENCY_KEY_BYTES }),
                "A repeated request with the same key returns the first response and changes nothing.",
            ),
            Param::Row => ("row", "query", false, schemas::name(), "A row; specify either this or 'key'."),
            Param::To => ("to", "query", false, bound(), "The end of the range of names, exclusive."),
            Param::ExpiresAt => (
                "expires_at",
                "query",
                false,
                json!({ "type": "string", "format": "date-time", "pattern": patterns::UTC_TIME }),
                "When the value expires, in UTC. A repeated request does not prolong this.",
            ),
            Param::Ttl => (
                "ttl",
                "query",
                false,
                json!({ "type": "string", "pattern": patterns::ttl() }),
                "Time until the written values expire.",
            ),
            Param::Version => (
                "version",
                "query",
                false,
                json!({ "type": "integer", "minimum": 0, "maximum": u32::MAX }),
                "The new version, in place of a body; by default the newest.",
            ),
            Param::Values => (
                "values",
                "query",
                false,
                json!({ "type": "boolean", "default": true }),
                "Whether columns include their values, or only their metadata.",
            ),
        };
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
        let text = document(ROUTES).to_string();
        let schemas = schemas::all();
        let mut meant: Vec<_> = text.split("#/components/schemas/").skip(1).collect();
        meant.iter_mut().for_each(|rest| *rest = rest.split('"').next().unwrap());
        assert!(meant.iter().all(|name| schemas.get(name).is_some()), "{meant:?}");
        assert!(schemas.as_object().unwrap().keys().all(|name| meant.contains(&name.as_str())), "{meant:?}");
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
