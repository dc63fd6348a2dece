//! Decides which web pages may use a node (CORS, as the Fetch standard defines it). Pages that a node has
//! served and pages of `allowed_origins` may use its whole API; all other pages may use nothing.
//!
//! A browser lets any page send requests to any address that its machine can reach, even through an image
//! or a form, so that a page could write into a cluster on `localhost`. With each request the browser
//! says which page sent it: in `Sec-Fetch-Site`, or in `Origin`. A page can also have its own name
//! resolved to a node's address, and then seems to be served by that node (DNS rebinding). For this
//! reason a node answers only to its own names. Clients that are not browsers send neither header, and
//! mostly use an address.

use std::net::Ipv4Addr;

use hyper::{
    HeaderMap, Method, Request, StatusCode,
    header::{
        ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
        ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE, ACCESS_CONTROL_REQUEST_HEADERS,
        ACCESS_CONTROL_REQUEST_METHOD, CONTENT_TYPE, HeaderName, HeaderValue, ORIGIN, VARY,
    },
    http::uri::Scheme,
};
use quoring_core::config::{Authority, Origin};

use super::{
    response::{self, Response},
    upgrade,
};
use crate::http::{
    context::Gateway,
    error::{Kind, Problem},
};

/// The relation of the page to the node: `same-origin`, `same-site`, `cross-site`, or `none` if a person
/// opened the address.
const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
/// The use of the response: `document` if a tab is to show it.
const SEC_FETCH_DEST: HeaderName = HeaderName::from_static("sec-fetch-dest");
/// The origin whose pages get `Server-Timing` in the Performance API, too.
const TIMING_ALLOW_ORIGIN: HeaderName = HeaderName::from_static("timing-allow-origin");

/// Response headers that a page of another origin may read, besides those that it always may.
const EXPOSED_HEADERS: &str = "ETag, Location, Retry-After, Quoring-Expires, Quoring-Staleness-Ms, \
    Quoring-Request-Id, Quoring-Session, Server-Timing, Preference-Applied, Quoring-Lease, \
    Quoring-Lease-Expires, Quoring-Slot, Quoring-Time";

/// How long a browser may cache the response to a preflight request, in seconds.
const PREFLIGHT_MAX_AGE: &str = "600";

/// Checks whether a request may be answered here. `scheme` is that of the connection, and `host` the host
/// that the request names, if any. Returns the origin of the page that sent the request, if it is an allowed
/// one other than the node's own.
pub(crate) fn check_origin<B>(
    gateway: &Gateway,
    request: &Request<B>,
    scheme: &Scheme,
    host: Option<Authority<'_>>,
    is_console_file: bool,
) -> Result<Option<HeaderValue>, Problem> {
    // Peer connections are exempt: no browser can request the peer protocol, and nodes use the names in
    // their own lists of other nodes, which may not be in the map yet.
    if let Some(host) = host
        && !is_own_name(gateway, host.host)
        && !upgrade::is_peer_upgrade(request)
    {
        let detail = format!(
            "no node of this cluster is named {}: use its address, or add the name to 'allowed_hosts' with \
             quoring settings set, or start the node with --allowed-hosts or QUORING_ALLOWED_HOSTS",
            host.host
        );
        return Err(Problem::new(Kind::Misdirected, detail));
    }
    // The console's files are the same for all. A browser sends an `Origin` for scripts, and behind a proxy
    // that replaces `Host` it is not the node's own.
    if is_console_file && request.method().is_safe() && request.method() != Method::OPTIONS {
        return Ok(None);
    }
    let headers = request.headers();
    let mut origins = headers.get_all(ORIGIN).iter();
    let (origin, another) = (origins.next(), origins.next());
    let is_own_page = |origin: &HeaderValue| {
        let origin = origin.to_str().ok().and_then(Origin::parse);
        origin.is_some_and(|origin| {
            (origin.is_secure == (*scheme == Scheme::HTTPS) && Some(origin.authority) == host)
                || Some(origin) == public_origin(gateway)
        })
    };
    let is_own_site = |site: &HeaderValue| matches!(site.as_bytes(), b"same-origin" | b"none");
    if another.is_none()
        && origin.is_none_or(is_own_page)
        && headers.get_all(SEC_FETCH_SITE).iter().all(is_own_site)
    {
        return Ok(None);
    }
    match origin {
        Some(origin) if another.is_none() && is_allowed(gateway, origin) => Ok(Some(origin.clone())),
        _ => {
            let origin = origin.and_then(|origin| origin.to_str().ok()).unwrap_or("the origin");
            let detail = format!(
                "pages of other origins are not allowed; add {origin:.300} to 'allowed_origins' with quoring \
                 settings set or, if it is that of a proxy, have the proxy pass on 'Host'"
            );
            Err(Problem::new(Kind::Forbidden, detail))
        }
    }
}

/// Returns whether the node answers to this name.
fn is_own_name(gateway: &Gateway, host: &str) -> bool {
    // A final dot only keeps the resolver from trying its search domains.
    is_listed(gateway, host) || host.strip_suffix('.').is_some_and(|host| is_listed(gateway, host))
}

fn is_listed(gateway: &Gateway, host: &str) -> bool {
    if host.starts_with('[') || host.parse::<Ipv4Addr>().is_ok() || host.eq_ignore_ascii_case("localhost") {
        return true;
    }
    let is_of = |addr: &str| Authority::parse(addr, 0).is_some_and(|own| own.host.eq_ignore_ascii_case(host));
    is_of(&gateway.node.identity().addr)
        || gateway.node.allowed_hosts().iter().any(|allowed| allowed.eq_ignore_ascii_case(host))
        || public_origin(gateway).is_some_and(|origin| origin.authority.host.eq_ignore_ascii_case(host))
        || gateway.backend.map().is_some_and(|map| {
            map.settings.allowed_hosts.iter().any(|allowed| allowed.eq_ignore_ascii_case(host))
                || map.coordinators.values().any(|coordinator| is_of(&coordinator.addr))
                || map.workers.values().any(|worker| is_of(&worker.addr))
        })
}

fn public_origin(gateway: &Gateway) -> Option<Origin<'_>> {
    gateway.node.public_url().and_then(Origin::parse)
}

fn is_allowed(gateway: &Gateway, origin: &HeaderValue) -> bool {
    let Some(origin) = origin.to_str().ok().and_then(Origin::parse) else { return false };
    let map = gateway.backend.map();
    map.is_some_and(|map| {
        map.all_settings().allowed_origins.iter().any(|allowed| Origin::parse(allowed) == Some(origin))
    })
}

/// Returns the response to a preflight request, in which a browser asks whether a page of an allowed
/// origin may send the actual request; `None` for any other request.
pub(crate) fn preflight<B>(request: &Request<B>) -> Option<Response> {
    if request.method() != Method::OPTIONS || !request.headers().contains_key(ACCESS_CONTROL_REQUEST_METHOD) {
        return None;
    }
    let mut response = response::with_body(StatusCode::NO_CONTENT, "");
    let headers = response.headers_mut();
    let methods = HeaderValue::from_static("GET, HEAD, PUT, POST, PATCH, DELETE");
    headers.insert(ACCESS_CONTROL_ALLOW_METHODS, methods);
    headers.insert(ACCESS_CONTROL_MAX_AGE, HeaderValue::from_static(PREFLIGHT_MAX_AGE));
    // A page that may send a request may send it with any header.
    if let Some(names) = request.headers().get(ACCESS_CONTROL_REQUEST_HEADERS) {
        headers.insert(ACCESS_CONTROL_ALLOW_HEADERS, names.clone());
    }
    Some(response)
}

/// Lets a page of an allowed origin read the response.
pub(crate) fn add_headers(headers: &mut HeaderMap, origin: HeaderValue) {
    headers.insert(TIMING_ALLOW_ORIGIN, origin.clone());
    headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    headers.insert(ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static(EXPOSED_HEADERS));
    headers.append(VARY, HeaderValue::from_static("Origin"));
}

/// Returns the response to a request that was not admitted. A person who has followed a link to the
/// node's page, from a wiki or from another node's page, gets there by a second request, which the
/// browser counts as the node's own; a page of another origin can neither read nor frame it.
pub(crate) fn rejection<B>(request: &Request<B>, problem: Problem) -> Response {
    let is_link = problem.kind == Kind::Forbidden
        && request.method() == Method::GET
        && request.uri().path_and_query().is_some_and(|target| target == "/")
        && request.headers().get(SEC_FETCH_DEST).is_some_and(|dest| dest == "document");
    let mut response = problem.into_response();
    if is_link {
        // The refresh would drop the fragment, which names the console's view. Without the `?`, a change of
        // the fragment makes no request.
        const PAGE: &str = "<!doctype html><meta charset=\"utf-8\"><title>Quoring</title>\
            <script>if (location.hash) location.replace('/?' + location.hash)</script>\
            <meta http-equiv=\"refresh\" content=\"0;url=/\"><a href=\"/\">Open this node's page</a>\n";
        *response.body_mut() = bytes::Bytes::from_static(PAGE.as_bytes()).into();
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/html; charset=utf-8"));
    }
    response
}
