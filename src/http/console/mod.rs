//! The console: the scripts and styles of the page, and the document that loads them
//! (docs/operations/monitoring.md).
//!
//! The scripts are ES modules, served as they are written. They use only the public API. `app/` imports from
//! `cluster/` and `data/`, and all import from `base/`. `client/` is the JavaScript client of `clients/js`.

use bytes::Bytes;
use hyper::{
    Method, Request, Response, StatusCode,
    header::{ACCEPT, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HeaderValue, X_CONTENT_TYPE_OPTIONS},
};
use maud::{DOCTYPE, Html, html};

macro_rules! embed {
    ($($path:literal)*) => { &[$(($path, include_str!($path))),*] };
}

macro_rules! embed_client {
    ($($name:literal)*) => {
        &[$((concat!("client/", $name), include_str!(concat!("../../../clients/js/src/", $name)))),*]
    };
}

/// Paths below `/console/` and their texts, in the order of the cascade.
static STYLES: &[(&str, &str)] = embed! {
    "style/theme.css" "style/parts.css" "style/views.css" "style/served.css"
};

/// Paths below `/console/` and their texts.
static SCRIPTS: &[(&str, &str)] = embed! {
    "app/frame.js" "app/main.js"
    "base/api.js" "base/dialog.js" "base/dom.js" "base/format.js" "base/parts.js" "base/route.js"
    "cluster/backups.js" "cluster/charts.js" "cluster/findings.js" "cluster/keyspaces.js" "cluster/live.js"
    "cluster/machines.js" "cluster/nodes.js" "cluster/overview.js" "cluster/plan.js" "cluster/reading.js"
    "cluster/ring.js" "cluster/shards.js" "cluster/sparkline.js" "cluster/tokens.js" "cluster/zones.js"
    "data/browser.js" "data/bytes.js" "data/changes.js" "data/consul.js" "data/editor.js" "data/folders.js"
    "data/leases.js" "data/reads.js" "data/row.js" "data/store.js" "data/value.js"
};

/// The modules of the client, except those for Node.
static CLIENT: &[(&str, &str)] = embed_client! {
    "births.js" "calls.js" "cells.js" "checks.js" "client.js" "connection.js" "errors.js" "failures.js" "flights.js"
    "gate.js" "index.js" "leaders.js" "lease.js" "lists.js" "lock.js" "merge.js" "mirror.js" "nodes.js" "ops.js"
    "outside.js" "pages.js" "positions.js" "ranges.js" "reads.js" "registration.js" "rivalry.js" "rows.js" "run.js"
    "slots.js" "source.js" "time.js" "token.js" "transact.js" "transactions.js" "turns.js" "values.js" "view.js"
    "waiting.js" "watch.js" "writes.js" "xxh3.js" "zone.js"
};

pub(super) const STYLE_TYPE: &str = "text/css; charset=utf-8";
pub(super) const SCRIPT_TYPE: &str = "text/javascript; charset=utf-8";
const PAGE_TYPE: &str = "text/html; charset=utf-8";

/// Returns the content type and the text of a file.
pub(super) fn file(path: &str) -> Option<(&'static str, &'static str)> {
    [(STYLE_TYPE, STYLES), (SCRIPT_TYPE, SCRIPTS), (SCRIPT_TYPE, CLIENT)].into_iter().find_map(
        |(content_type, files)| {
            files.iter().find(|(name, _)| *name == path).map(|(_, text)| (content_type, *text))
        },
    )
}

/// Returns whether a request for the page comes from a browser that opens it.
pub(super) fn is_opened_by<B>(request: &Request<B>) -> bool {
    request.method() == Method::GET
        && request.headers().get(ACCEPT).is_some_and(|types| types.as_bytes().starts_with(b"text/html"))
}

/// Makes the console the body of a 401 or 403, so that the user can sign in. It tells nothing of the cluster.
pub(super) fn offer_sign_in<B: From<Bytes>>(response: &mut Response<B>) {
    if !matches!(response.status(), StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) {
        return;
    }
    let content = html! {
        h1 { (response.status().to_string()) }
        p { "This page needs the permission 'cluster: read'. To sign in, allow scripts and reload." }
    };
    set_page(response, "Console", &content);
}

/// Makes the console the body of a response. Browsers without scripts show `content` instead.
pub(super) fn set_page<B: From<Bytes>>(response: &mut Response<B>, title: &str, content: &Html) {
    // This origin serves stored values with any content type, so `'self'` would allow them as scripts.
    let nonce = format!("{:032x}", rand::random::<u128>());
    let policy = format!(
        "default-src 'none'; script-src 'nonce-{nonce}'; style-src 'nonce-{nonce}'; img-src data:; \
         connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
         require-trusted-types-for 'script'; trusted-types 'none'"
    );
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta name="color-scheme" content="light dark";
                link rel="icon" href="data:,";
                title { (title) " · Quoring" }
                @if response.status().is_success() { noscript { meta http-equiv="refresh" content="5"; } }
                @for (path, _) in STYLES { link rel="stylesheet" href={ "/console/" (path) } nonce=(nonce); }
                script type="module" src="/console/app/main.js" nonce=(nonce) {}
            }
            body {
                p.unloaded role="alert" {
                    "The console's scripts did not load. A proxy must pass /console/ on to the node, and serve \
                     the node at the root of its address."
                }
                main.served { (content) }
            }
        }
    };
    *response.body_mut() = Bytes::from(page.into_string()).into();
    let policy = HeaderValue::try_from(policy).unwrap_or(HeaderValue::from_static("default-src 'none'"));
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(PAGE_TYPE));
    headers.insert(CONTENT_SECURITY_POLICY, policy);
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
}
