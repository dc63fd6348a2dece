//! Tells a request with the wrong method how to write what its path names.

use hyper::Method;

use crate::http::{
    error::{Kind, Problem},
    routing::route::{About, Operation, Route},
};

/// Returns the problem of a method that a route does not have.
pub(in crate::http::routing) fn not_allowed(method: &Method, route: &Route) -> Problem {
    let allow = route.allow();
    let is_write = [Method::PUT, Method::POST, Method::PATCH].contains(method)
        && route.operations.iter().any(Operation::changes);
    let advice = is_write.then(|| how_to_write(route)).flatten().map(|how| format!("; {how}"));
    let detail = format!("{method} is not allowed here; allowed: {allow}{}", advice.unwrap_or_default());
    Problem { allow: Some(allow), ..Problem::new(Kind::MethodNotAllowed, detail) }
}

fn how_to_write(route: &Route) -> Option<&'static str> {
    Some(match (route.about, route.names(route.template).count()) {
        (About::Table, 1) => {
            "a table begins with its first row, which PATCH /data/TABLE/ROW writes from a JSON object of columns"
        }
        (About::Table, 2) => {
            "to write a row, use PATCH with a JSON object of columns, such as {\"name\": \"Ann\"}; its other columns \
             stay. PUT /data/TABLE/ROW/COLUMN writes one cell"
        }
        (About::Table, _) | (About::Key, 1) => "to write a value, use PUT",
        (About::Key, _) => "PUT /kv/KEY writes a key, and POST /batch writes many",
        _ => return None,
    })
}
