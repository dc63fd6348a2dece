//! The types of the table of routes. The table itself is in [`crate::http`], and [`super::app`] finds the
//! route of a path.

use quoring_core::auth::DataRight;

use super::request::{Call, HandlerFuture};

/// A path template and the operations on it.
pub(crate) struct Route {
    pub(crate) template: &'static str,
    /// Whether the last name is all the rest of the path, slashes included.
    pub(crate) has_open_end: bool,
    pub(crate) quota: Quota,
    pub(crate) operations: &'static [Operation],
}

/// The limits that a route's requests count against.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Quota {
    /// Requests for data: limited in number.
    Data,
    /// Requests about the cluster: accepted even when there are too many requests for data, so that an
    /// overloaded node can still be inspected.
    Control,
}

/// A method on a route.
pub(crate) struct Operation {
    pub(crate) verb: Verb,
    pub(crate) needs: Needs,
    pub(crate) body_rule: BodyRule,
    pub(crate) run: fn(Call) -> HandlerFuture,
    /// A summary: verb and object.
    pub(crate) summary: &'static str,
    pub(crate) params: &'static [Param],
    /// The statuses specific to this operation; those that any operation may return are not listed.
    pub(crate) statuses: &'static [u16],
}

/// A method. `HEAD` is served as `Get`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verb {
    Get,
    Put,
    Post,
    Patch,
    Delete,
}

/// What the caller of an operation needs if the cluster requires tokens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Needs {
    /// Nothing.
    Open,
    /// Any valid token.
    Token,
    /// A right to the flat key in the path, or to some key.
    Keys(DataRight),
    /// A right to the table and row in the path; to some, where the path names none.
    Rows(DataRight),
    /// The right for each item of the body. The handler checks all of them before it does anything.
    PerItem,
    /// `cluster: read`.
    Observe,
    /// `cluster: read`, or nothing without `metrics_auth`.
    Metrics,
    /// `cluster: operate`.
    Operate,
    /// `cluster: join`.
    Join,
    /// Every right.
    Root,
}

/// The body that an operation needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BodyRule {
    /// No body; one that is sent is not read.
    Nothing,
    /// No body, or an empty one. The response to any other would seem to say that it was stored.
    Empty,
    /// A value, up to the cluster's `max_value`.
    Value,
    /// JSON, whatever its `Content-Type`: up to [`quoring_api::command::MAX_BATCH_BYTES`] of data, and else
    /// up to [`crate::http::limits::MAX_ORDER_BYTES`].
    Json,
    /// A part of a backup, up to [`crate::http::limits::MAX_UPLOAD_BYTES`].
    Upload,
    /// JSON, or no body at all.
    OptionalJson,
}

/// A parameter in the URL or in a header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Param {
    Addr,
    At,
    Check,
    Consistency,
    Cursor,
    DryRun,
    ExpiresAt,
    From,
    Grace,
    Id,
    IfMatch,
    IfNoneMatch,
    Key,
    Limit,
    NewTtl,
    Port,
    Prefix,
    IdempotencyKey,
    Row,
    To,
    Ttl,
    Values,
    Version,
}

/// Wraps a handler for an [`Operation`].
macro_rules! run {
    ($handler:path) => {
        |call| Box::pin($handler(call))
    };
}
pub(crate) use run;

/// Creates a route for data.
pub(crate) const fn data(template: &'static str, operations: &'static [Operation]) -> Route {
    Route { template, has_open_end: false, quota: Quota::Data, operations }
}

/// Creates a route for data whose last name is all the rest of the path, slashes included.
pub(crate) const fn open_ended_data(template: &'static str, operations: &'static [Operation]) -> Route {
    Route { template, has_open_end: true, quota: Quota::Data, operations }
}

/// Creates a route about the cluster.
pub(crate) const fn control(template: &'static str, operations: &'static [Operation]) -> Route {
    Route { template, has_open_end: false, quota: Quota::Control, operations }
}

/// Creates an operation of a route.
pub(crate) const fn op(
    verb: Verb,
    needs: Needs,
    body_rule: BodyRule,
    run: fn(Call) -> HandlerFuture,
    summary: &'static str,
    params: &'static [Param],
    statuses: &'static [u16],
) -> Operation {
    Operation { verb, needs, body_rule, run, summary, params, statuses }
}

impl BodyRule {
    /// Returns whether a request may have a body that says something.
    pub(crate) fn takes_content(self) -> bool {
        !matches!(self, Self::Nothing | Self::Empty)
    }
}

impl Verb {
    /// Returns the method's name.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Verb::Get => "GET",
            Verb::Put => "PUT",
            Verb::Post => "POST",
            Verb::Patch => "PATCH",
            Verb::Delete => "DELETE",
        }
    }
}

impl Route {
    /// Returns the template as axum reads it.
    pub(crate) fn pattern(&self) -> String {
        match self.template.rsplit_once('{') {
            Some((before, name)) if self.has_open_end => format!("{before}{{*{name}"),
            _ => self.template.to_owned(),
        }
    }

    /// Returns the raw parts of a matching path that stand for names, in order.
    pub(crate) fn names<'a>(&self, path: &'a str) -> impl Iterator<Item = &'a str> + use<'a> {
        let patterns = self.template.split('/');
        // Only an open end has more slashes than its template, and keeps them.
        let parts = path.splitn(patterns.clone().count(), '/');
        patterns.zip(parts).filter(|(pattern, _)| is_name(pattern)).map(|(_, name)| name)
    }

    /// Returns whether an operation of this route may change anything.
    pub(crate) fn is_changed_by(&self, operation: &Operation) -> bool {
        match self.template {
            "/ping" => true,
            "/plan" => false,
            _ => operation.verb != Verb::Get,
        }
    }

    /// Returns the methods that the route allows, for `Allow`.
    pub(crate) fn allow(&self) -> String {
        let mut methods: Vec<_> = self.operations.iter().map(|operation| operation.verb.as_str()).collect();
        if methods.contains(&"GET") {
            methods.push("HEAD");
        }
        methods.join(", ")
    }
}

fn is_name(pattern: &str) -> bool {
    pattern.starts_with('{')
}

/// Returns whether a path without a route would have one if its names were not empty. axum matches no route
/// with an empty name, but such a path is not unknown: its name is not allowed.
pub(crate) fn has_empty_name(path: &str) -> bool {
    let has_empty = |names: &str| names.split('/').any(str::is_empty) && names.split('/').count() <= 3;
    path == "/kv/" || path.strip_prefix("/data/").is_some_and(has_empty)
}

/// The result of routing a request.
#[derive(Clone, Copy)]
pub(crate) enum RouteMatch {
    /// The index of the route, and of the operation there.
    Operation(usize, usize),
    /// The route with this index does not have the method.
    MethodNotAllowed(usize),
    /// No route has this path.
    NotFound,
}

#[cfg(test)]
mod tests {
    use super::has_empty_name;

    #[test]
    fn empty_name_differs_from_unknown_path() {
        for path in ["/kv/", "/data/", "/data//", "/data/a/", "/data//b", "/data/..//%00", "/data/a//c"] {
            assert!(has_empty_name(path), "{path}");
        }
        for path in ["", "*", "//", "/cluster/", "/kv", "/data/a/b/c/", "/data/a/b/c/d", "/kva"] {
            assert!(!has_empty_name(path), "{path}");
        }
    }
}
