//! The fuzz target for request heads: the bytes of a connection, through the stream and hyper.

use std::{
    cell::RefCell,
    sync::{Arc, LazyLock},
};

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
use tokio::{
    io::{self, AsyncReadExt, Join, Sink},
    runtime::{Builder, Runtime},
};

use crate::{
    config::{Authority, Origin},
    fuzz::{
        Target,
        codec::{self, Parser},
    },
    http::{
        input::{body, head},
        routing::{access::bearer, response},
        server::{
            connection::{HttpStream, Unread},
            signals::Signals,
        },
    },
};

pub(super) const TARGET: Target = ("head", |input| codec::check(PARSERS, input), || codec::seeds(PARSERS));

const PARSERS: &[Parser] = &[(http1, http1_seeds)];

static RUNTIME: LazyLock<Runtime> =
    LazyLock::new(|| Builder::new_current_thread().enable_time().build().expect("a runtime"));

fn http1_seeds() -> Vec<Vec<u8>> {
    let requests = [
        "\r\nGET http://[::1]:80/kv?limit=1 HTTP/1.1\r\nHost: [::1]\r\nOrigin: https://a.b:1\r\n\r\n",
        "GET / HTTP/1.0\nConnection: keep-alive\nAuthorization: Bearer  a-0f\n\n",
        "PUT /kv/k HTTP/1.1\r\nHost: a:1\r\nContent-Length: 3\r\nExpect: 100-continue\r\n\r\n#\n#",
        "PUT /kv/k HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n2;x\r\n#\n\r\n0\r\nT: #\r\n\r\n",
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
