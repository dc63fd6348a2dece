//! A connection to etcd's API: the part of gRPC that calls with one request need, directly over HTTP/2.

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use h2::{PingPong, RecvStream, SendStream, client::SendRequest};
use http::{
    HeaderMap, HeaderValue, Method, Request, Uri, Version, header,
    uri::{Authority, PathAndQuery, Scheme},
};
use prost::Message;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    task::spawn_local,
};
use tokio_rustls::TlsConnector;

use super::cluster::Endpoint;
use crate::Error;

/// HTTP/2 flow-control window of a stream, in bytes.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
/// HTTP/2 flow-control window of a connection, in bytes.
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;

/// Length of the header before a message: a flag for compression (0: none) and the message's length.
const FRAME_BYTES: usize = 5;

pub(crate) struct Grpc {
    sender: SendRequest<Bytes>,
    scheme: Scheme,
    authority: Authority,
    pub(crate) pings: Option<PingPong>,
}

impl Grpc {
    pub(crate) async fn connect(endpoint: Endpoint) -> Result<Self, Error> {
        Self::over(endpoint.connect().await?, Scheme::HTTP, endpoint.port).await
    }

    pub(crate) async fn connect_tls(endpoint: Endpoint, tls: &TlsConnector) -> Result<Self, Error> {
        let socket = tls.connect("127.0.0.1".try_into()?, endpoint.connect().await?).await?;
        Self::over(Box::new(socket), Scheme::HTTPS, endpoint.port).await
    }

    async fn over(
        socket: impl AsyncRead + AsyncWrite + Unpin + 'static,
        scheme: Scheme,
        port: u16,
    ) -> Result<Self, Error> {
        let (sender, mut connection) = h2::client::Builder::new()
            .initial_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .handshake::<_, Bytes>(socket)
            .await?;
        let pings = connection.ping_pong();
        // This task ends with the connection; its users see the error themselves.
        spawn_local(async move {
            let _ = connection.await;
        });
        Ok(Self { sender, scheme, authority: format!("127.0.0.1:{port}").parse()?, pings })
    }

    pub(crate) async fn is_open(&self) -> bool {
        self.sender.clone().ready().await.is_ok()
    }

    /// Makes a call, and returns its only response.
    pub(crate) async fn call<R: Message + Default>(
        &self,
        method: &'static str,
        message: impl Message,
    ) -> Result<R, Error> {
        let mut responses = self.begin(method, message, true).await?;
        while responses.receive().await? {}
        Ok(R::decode(responses.take().ok_or_else(|| format!("{method} has no response"))?)?)
    }

    /// Begins a call. Unless the message `is_last`, the call stays open in both directions.
    pub(crate) async fn begin(
        &self,
        method: &'static str,
        message: impl Message,
        is_last: bool,
    ) -> Result<Responses, Error> {
        let mut request = Request::new(());
        *request.method_mut() = Method::POST;
        *request.version_mut() = Version::HTTP_2;
        *request.uri_mut() = Uri::builder()
            .scheme(self.scheme.clone())
            .authority(self.authority.clone())
            .path_and_query(PathAndQuery::from_static(method))
            .build()?;
        let headers = request.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        headers.insert(header::TE, HeaderValue::from_static("trailers"));
        if !is_last {
            headers.insert("hasleader", HeaderValue::from_static("true"));
        }
        let length = message.encoded_len();
        let mut frame = BytesMut::with_capacity(FRAME_BYTES + length);
        frame.put_u8(0);
        frame.put_u32(u32::try_from(length)?);
        message.encode(&mut frame)?;
        let mut sender = self.sender.clone().ready().await?;
        let (response, mut requests) = sender.send_request(request, false)?;
        requests.send_data(frame.freeze(), is_last)?;
        let (head, body) = response.await?.into_parts();
        // A response without a message has its status in the head.
        check_status(&head.headers)?;
        Ok(Responses { body, unread: BytesMut::new(), _requests: requests })
    }
}

/// The responses of a call.
pub(crate) struct Responses {
    body: RecvStream,
    unread: BytesMut,
    _requests: SendStream<Bytes>,
}

impl Responses {
    /// Waits for more data. Returns false once the call has ended successfully.
    async fn receive(&mut self) -> Result<bool, Error> {
        let Some(data) = self.body.data().await else {
            check_status(&self.body.trailers().await?.unwrap_or_default())?;
            return Ok(false);
        };
        let data = data?;
        if let (true, Some(mut header)) = (self.unread.is_empty(), data.get(1..FRAME_BYTES)) {
            // A buffer that grows step by step would copy a large message again and again.
            self.unread.reserve(FRAME_BYTES + header.get_u32() as usize);
        }
        self.unread.extend_from_slice(&data);
        self.body.flow_control().release_capacity(data.len())?;
        Ok(true)
    }

    /// Waits for the next message of a stream that should not end.
    pub(crate) async fn next<R: Message + Default>(&mut self) -> Result<R, Error> {
        loop {
            if let Some(message) = self.take() {
                return Ok(R::decode(message)?);
            }
            if !self.receive().await? {
                return Err("the stream has ended".into());
            }
        }
    }

    /// Takes the next message, if all of it has arrived.
    fn take(&mut self) -> Option<Bytes> {
        let mut header = self.unread.get(1..FRAME_BYTES)?;
        let length = header.get_u32() as usize;
        if self.unread.len() < FRAME_BYTES + length {
            return None;
        }
        self.unread.advance(FRAME_BYTES);
        Some(self.unread.split_to(length).freeze())
    }
}

fn check_status(headers: &HeaderMap) -> Result<(), Error> {
    let text = |name: &'static str| headers.get(name).and_then(|value| value.to_str().ok());
    match text("grpc-status") {
        None | Some("0") => Ok(()),
        Some(status) => {
            Err(format!("gRPC status {status}: {}", text("grpc-message").unwrap_or_default()).into())
        }
    }
}
