//! Reads Server-Sent Events as they are sent. A client that reconnects by itself would hide what is checked.

use std::time::Duration;

use bytes::Bytes;
use http::{Request, StatusCode, header};
use http_body_util::{BodyExt as _, Empty};
use hyper::body::Incoming;
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::{
    client::legacy::{self, connect::HttpConnector},
    rt::TokioExecutor,
};
use quoring_client::{
    Server,
    tls::{ClientFiles, client_config},
};
use quoring_core::auth::Secret;
use rustls::ClientConfig;

const EVENT_STREAM: &str = "text/event-stream";

/// Time limit for opening a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Opens streams.
#[derive(Debug, Clone)]
pub(super) struct Streams {
    http: legacy::Client<HttpsConnector<HttpConnector>, Empty<Bytes>>,
    token: Option<Secret>,
}

/// Why there is no stream.
#[derive(Debug)]
pub(super) struct OpenError {
    pub reason: String,
    /// Whether a fault explains it.
    pub is_transient: bool,
}

/// An open stream.
#[derive(Debug)]
pub(super) struct Stream {
    body: Incoming,
    unread: Vec<u8>,
}

/// An event of a stream.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Event {
    pub name: String,
    pub id: Option<String>,
    pub data: String,
}

impl Streams {
    pub(super) fn new(tls: Option<ClientConfig>, token: Option<Secret>) -> Self {
        let mut connector = HttpConnector::new();
        connector.enforce_http(false);
        connector.set_connect_timeout(Some(CONNECT_TIMEOUT));
        let no_files = || client_config(ClientFiles::default()).expect("there is no file to fail");
        let connector = HttpsConnectorBuilder::new()
            .with_tls_config(tls.unwrap_or_else(no_files))
            .https_or_http()
            .enable_http1()
            .wrap_connector(connector);
        let http = legacy::Client::builder(TokioExecutor::new()).pool_max_idle_per_host(0).build(connector);
        Self { http, token }
    }

    /// Asks for a stream. `token` replaces the usual one.
    pub(super) async fn open(
        &self,
        server: &Server,
        path: &str,
        token: Option<Secret>,
    ) -> Result<Stream, OpenError> {
        let (scheme, host) = (if server.is_secure() { "https" } else { "http" }, server.host_port());
        let unopened =
            |is_transient, what: String| OpenError { reason: format!("{host}: {what}"), is_transient };
        let mut request =
            Request::get(format!("{scheme}://{host}{path}")).header(header::ACCEPT, EVENT_STREAM);
        if let Some(token) = token.as_ref().or(self.token.as_ref()) {
            request = request.header(header::AUTHORIZATION, format!("Bearer {}", token.expose()));
        }
        let request = request.body(Empty::new()).map_err(|error| unopened(false, error.to_string()))?;
        let response = self.http.request(request).await.map_err(|error| unopened(true, error.to_string()))?;
        let (status, kind) = (response.status(), response.headers().get(header::CONTENT_TYPE));
        if status == StatusCode::OK
            && kind.is_some_and(|it| it.as_bytes().starts_with(EVENT_STREAM.as_bytes()))
        {
            return Ok(Stream { body: response.into_body(), unread: Vec::new() });
        }
        // A restart replaces a node's local token, and a proxy answers 502 for a node that is down.
        let is_transient = matches!(status.as_u16(), 401 | 429 | 502..=504);
        Err(unopened(is_transient, format!("the answer is {status}, and no stream")))
    }
}

impl Stream {
    /// Returns the next whole event, or `None` once the stream has ended or broken.
    pub(super) async fn next(&mut self) -> Option<Event> {
        loop {
            if let Some(event) = take_event(&mut self.unread) {
                return Some(event);
            }
            if let Ok(data) = self.body.frame().await?.ok()?.into_data() {
                self.unread.extend_from_slice(&data);
            }
        }
    }
}

fn take_event(unread: &mut Vec<u8>) -> Option<Event> {
    let end = memchr::memmem::find(unread, b"\n\n")?;
    let mut event = Event::default();
    for line in String::from_utf8_lossy(&unread[..end]).lines() {
        let (field, text) = line.split_once(':').unwrap_or((line, ""));
        let text = text.trim_start().to_owned();
        match field {
            "event" => event.name = text,
            "id" => event.id = Some(text),
            "data" => event.data = text,
            _ => {}
        }
    }
    unread.drain(..end + 2);
    Some(event)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_event_is_taken() {
        let mut unread = b"event: reset\nid: \ndata: {}\n\nevent: synced\nid: BQ".to_vec();
        let reset = Event { name: "reset".into(), id: Some(String::new()), data: "{}".into() };
        assert_eq!(take_event(&mut unread), Some(reset));
        assert_eq!(take_event(&mut unread), None);
        unread.extend(b"x\ndata: {}\n\n");
        assert_eq!(take_event(&mut unread).unwrap().id.as_deref(), Some("BQx"));
    }
}
