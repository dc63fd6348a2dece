//! Connections to nodes, over TLS where a node wants it.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use quoring_client::tls::{ClientFiles, client_config};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
};
use tokio_rustls::TlsConnector;

use super::ports::host_of;

/// A connection with or without TLS.
pub(crate) type Boxed = Box<dyn Duplex>;

pub(crate) trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// The authorities of the nodes that answer over TLS only, by port.
static AUTHORITIES: Mutex<BTreeMap<u16, PathBuf>> = Mutex::new(BTreeMap::new());

/// Records whether the node at this port answers over TLS only, with a certificate of this authority.
pub(crate) fn set_authority(port: u16, ca: Option<&Path>) {
    let mut authorities = AUTHORITIES.lock().unwrap();
    match ca {
        Some(ca) => authorities.insert(port, ca.to_owned()),
        None => authorities.remove(&port),
    };
}

/// Connects to a node for requests.
pub(super) async fn connect(port: u16) -> io::Result<Boxed> {
    let host = host_of(port);
    let socket = TcpStream::connect((host, port)).await?;
    let _ = socket.set_nodelay(true);
    let ca = AUTHORITIES.lock().unwrap().get(&port).cloned();
    let Some(ca) = ca else { return Ok(Box::new(socket)) };
    let config = client_config(ClientFiles { ca: Some(&ca), identity: None }).map_err(io::Error::other)?;
    Ok(Box::new(TlsConnector::from(Arc::new(config)).connect(host.into(), socket).await?))
}
