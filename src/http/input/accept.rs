//! The header `Accept`.

use hyper::{HeaderMap, header::ACCEPT};

/// Returns whether the client names a media type as one that it accepts. A weight of 0 is a no (RFC 9110,
/// section 12.5.1).
pub(crate) fn accepts(headers: &HeaderMap, media_type: &str) -> bool {
    headers.get_all(ACCEPT).iter().filter_map(|line| line.to_str().ok()).flat_map(|line| line.split(',')).any(
        |range| {
            let mut parts = range.split(';').map(str::trim);
            let named = parts.next().is_some_and(|name| name.eq_ignore_ascii_case(media_type));
            let refused = parts.any(|part| {
                let weight = part.strip_prefix("q=").or_else(|| part.strip_prefix("Q="));
                weight.is_some_and(|weight| weight.parse::<f32>() == Ok(0.0))
            });
            named && !refused
        },
    )
}
