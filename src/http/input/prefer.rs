//! The header `Prefer` (RFC 7240).

use hyper::{HeaderMap, header::HeaderName};

const PREFER: HeaderName = HeaderName::from_static("prefer");

/// Returns whether a preference with this name and value is among those of a request.
pub(crate) fn has(headers: &HeaderMap, name: &str, value: &str) -> bool {
    let lines = headers.get_all(PREFER).into_iter().filter_map(|line| line.to_str().ok());
    let items = lines.flat_map(|line| line.split(',')).filter_map(|item| item.split(';').next());
    items.map(|item| item.split_once('=').unwrap_or((item, ""))).any(|(given_name, given_value)| {
        given_name.trim().eq_ignore_ascii_case(name)
            && given_value.trim().trim_matches('"').eq_ignore_ascii_case(value)
    })
}
