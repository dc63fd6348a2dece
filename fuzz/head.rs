//! The fuzz target for request heads: the bytes of a connection, through our streams and hyper or h2.

use std::{
    cell::RefCell,
    sync::{Arc, LazyLock},
};

use futures_util::FutureExt;
use http_body_util::BodyExt;
use hyper::{
    Request,
    body::Incoming,
    header::{AUTHORIZATION, CONNECTION, HeaderValue, ORIGIN},
    http::uri::Scheme,
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::TokioIo;
use quoring_core::config::{Authority, Origin};
use tokio::{
    io::{self, AsyncReadExt, Join, Sink},
    runtime::{Builder, Runtime},
};

use crate::{
    fuzz::{
        Target,
        codec::{self, Parser},
    },
    http::{
        input::{body, head},
        limits::MAX_HTTP2_HEAD_BYTES,
        routing::{access::bearer, response},
        server::{
            connection::{HttpStream, Unread},
            http2::guard::{Findings, Guard},
            signals::Signals,
        },
    },
};

pub(super) const TARGET: Target = ("head", |input| codec::check(PARSERS, input), || codec::seeds(PARSERS));

const PARSERS: &[Parser] = &[(http1, http1_seeds), (http2, http2_seeds)];

static RUNTIME: LazyLock<Runtime> =
    LazyLock::new(|| Builder::new_current_thread().enable_time().build().expect("a runtime"));

fn http1_seeds() -> Vec<Vec<u8>> {
    let requests = [
        "\r\nGET http://[::1]:80/kv?limit=1 HTTP/1.1\r\nHost: [::1]\r\nOrigin: https://a.b:1\r\n\r\n",
        "GET / HTTP/1.0\nConnection: keep-alive\nAuthorization: Bearer  a-0f\n\n",
        "PUT /kv/k HTTP/1.1\r\nHost: a:1\r\nContent-Length: 3\r\nExpect: 100-continue\r\n\r\n#\n#",
        "PUT /kv/k HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n2;x\r\n#\n\r\n0\r\nT: #\r\n\r\n",
        "PUT /kv/k HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n0\r\nT:\n\r\nU: a\r\n\r\n",
    ];
    requests.map(|first| format!("{first}DELETE /data/t/r#2/c HTTP/1.1\r\nHost: a\r\n\r\n").into()).into()
}

/// No request is admitted with a part of its target cut off, whatever precedes it and however it arrives.
///
/// hyper treats `~` like `#`, except that it keeps it in a target. The same input with that replacement
/// therefore shows the targets as they were sent.
fn http1(input: &[u8]) -> bool {
    let replaced: Vec<u8> = input.iter().map(|byte| if *byte == b'#' { b'~' } else { *byte }).collect();
    let admitted = serve(input.split_at(crc32fast::hash(input) as usize % (input.len() + 1)));
    for (target, sent) in admitted.iter().zip(serve((&replaced, &[]))) {
        assert!(target.is_none() || *target == sent, "{sent:?} arrives as {target:?}");
    }
    admitted.iter().any(Option::is_some)
}

impl<R> Unread for Join<R, Sink> {
    fn has_unread(&self) -> bool {
        false
    }
}

/// Serves a connection whose bytes arrive in two reads. Returns the target of each request, if admitted.
fn serve((first, second): (&[u8], &[u8])) -> Vec<Option<String>> {
    let (signals, targets) = (&Arc::new(Signals::default()), RefCell::new(Vec::new()));
    let service = service_fn(|request: Request<Incoming>| {
        signals.request_began();
        targets.borrow_mut().push(is_admitted(&request, signals).then(|| request.uri().to_string()));
        async move {
            request.into_body().collect().await?;
            let mut response = response::text("OK");
            if signals.is_last_request() {
                response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            }
            response.body_mut().signal_end(Arc::clone(signals));
            Ok::<_, hyper::Error>(response)
        }
    });
    let stream = HttpStream::new(io::join(first.chain(second), io::sink()), Arc::clone(signals));
    // Most connections end with an error.
    let _ = RUNTIME
        .block_on(http1::Builder::new().half_close(true).serve_connection(TokioIo::new(stream), service));
    targets.take()
}

fn is_admitted(request: &Request<Incoming>, signals: &Signals) -> bool {
    let Ok(host) = head::check(request, &Scheme::HTTP, signals) else { return false };
    let origin = request.headers().get(ORIGIN).and_then(|origin| Origin::parse(origin.to_str().ok()?));
    for named in host.into_iter().chain(origin.map(|origin| origin.authority)) {
        assert!(!named.host.contains(['/', '@', '#', '?', ' ']), "{named:?} is more than a host");
        assert_eq!(Authority::parse(&format!("{}:{}", named.host, named.port), 0), Some(named));
    }
    if let Some(secret) = bearer(request.headers()) {
        let lines: Vec<_> = request.headers().get_all(AUTHORIZATION).iter().collect();
        let scheme = lines[0].as_bytes().strip_suffix(secret.as_bytes()).expect("the rest of the line");
        assert!(lines.len() == 1 && scheme.trim_ascii_end().eq_ignore_ascii_case(b"bearer"));
    }
    request.method() != "PUT" || body::check_head(request.headers(), 1 << 20).is_ok()
}

/// Types and flags of frames (RFC 9113, section 6).
const HEADERS: [u8; 2] = [1, 5];
const UNFINISHED_HEADERS: [u8; 2] = [1, 1];
const SETTINGS: [u8; 2] = [4, 0];
const CONTINUATION: [u8; 2] = [9, 4];

fn frame(type_and_flags: [u8; 2], stream: u32, payload: &[u8]) -> Vec<u8> {
    [&(payload.len() as u32).to_be_bytes()[1..], &type_and_flags, &stream.to_be_bytes(), payload].concat()
}

/// In HPACK (RFC 7541), `82 87` is a `GET` over TLS, `44` adds a path to the table, `be` is the newest entry,
/// and `3f 45` shrinks the table.
fn http2_seeds() -> Vec<Vec<u8>> {
    let continued = [frame(UNFINISHED_HEADERS, 1, b"\x82\x87\x44\x03/"), frame(CONTINUATION, 1, b"kv")];
    let malformed = frame(HEADERS, 1, b"\x3f\x45\x82\x87\x84\x40\x02te\x01x");
    let before = [continued.concat(), malformed, frame(SETTINGS, 0, b"\0\x01\0\0\0\0")];
    before.map(|frames| [&frames[..], b"|", &frame(HEADERS, 103, b"\x82\x87\xbe")].concat()).into()
}

/// The frames before and after a request with a `#`, separated by `|`: none hide the `#` from the guard, nor
/// does a later request that takes the path from HPACK's table.
fn http2(input: &[u8]) -> bool {
    let Some(at) = input.iter().position(|byte| *byte == b'|') else { return false };
    // The input cannot spell this path itself.
    let hash = crc32fast::hash(input);
    let path = format!("/{hash:08x}");
    let request = frame(HEADERS, 101, &[b"\x82\x87\x44\x0b", path.as_bytes(), b"#c"].concat());
    let preface: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
    let bytes = [preface, &frame(SETTINGS, 0, b""), &input[..at], &request, &input[at + 1..]].concat();
    let (first, second) = bytes.split_at(hash as usize % bytes.len());
    // h2 drops the requests of a connection that has ended.
    let (_client, silence) = io::duplex(1);
    let (findings, mut has_arrived) = (Findings::default(), false);
    let guard = Guard::new(io::join(first.chain(second).chain(silence), io::sink()), &findings);
    let handshake = h2::server::Builder::new()
        .max_header_list_size(MAX_HTTP2_HEAD_BYTES as u32)
        .handshake::<_, &[u8]>(guard);
    let Some(Ok(mut connection)) = handshake.now_or_never() else { return false };
    while let Some(Some(Ok((request, respond)))) = connection.accept().now_or_never() {
        if request.uri().path() == path {
            assert_ne!(findings.has_fragment(respond.stream_id()), Some(false));
            has_arrived = true;
        }
    }
    has_arrived
}
