//! New connections per second at one node: plain, with a full TLS handshake, and with a resumed one. Each
//! connection carries one request. The clients share the processors with the node.

use std::{
    io::{self, Read, Write},
    net::TcpStream,
    path::Path,
    sync::Arc,
    thread,
    time::Instant,
};

use quoring::runtime::tls::{ClientFiles, client_config, server_name};
use rustls::{ClientConfig, ClientConnection, HandshakeKind, StreamOwned, client::Resumption};

use crate::{
    Error, SHARDS,
    summary::Spread,
    systems::{Quoring, Shape},
};

const CLIENTS: u32 = 8;

/// Connections of a client in a round. All together stay below the number of local ports.
const CONNECTIONS: u32 = 500;

/// Prints the median rates.
pub(crate) fn measure(parent: &Path, rounds: u32) -> Result<(), Error> {
    let kinds =
        [("none", None), ("full", Some(HandshakeKind::Full)), ("resumed", Some(HandshakeKind::Resumed))];
    let mut rates = kinds.map(|_| Vec::new());
    for _ in 0..rounds {
        for ((_, kind), rates) in kinds.iter().zip(&mut rates) {
            rates.push(rate(parent, *kind)?);
        }
    }
    println!("| handshake | connections/s | least | most |\n|---|---|---|---|");
    for ((name, _), rates) in kinds.iter().zip(rates) {
        let Spread { median, least, most } = Spread::of(rates).ok_or("nothing was measured")?;
        println!("| {name} | {median:.0} | {least:.0} | {most:.0} |");
    }
    Ok(())
}

fn rate(parent: &Path, kind: Option<HandshakeKind>) -> Result<f64, Error> {
    let dir = tempfile::TempDir::new_in(parent)?;
    let shape =
        Shape { both_roles: true, shards: SHARDS, workers_only: false, secure: kind.is_some(), settings: "" };
    let quoring = Quoring::start(dir.path(), shape)?;
    let addr = format!("127.0.0.1:{}", quoring.nodes()?[0].port);
    let ca = quoring.ca();
    let begun = Instant::now();
    thread::scope(|scope| {
        let clients: Vec<_> = (0..CLIENTS).map(|_| scope.spawn(|| client(&addr, &ca, kind))).collect();
        clients.into_iter().try_for_each(|client| client.join().expect("a client does not panic"))
    })?;
    Ok(f64::from(CLIENTS * CONNECTIONS) / begun.elapsed().as_secs_f64())
}

fn client(addr: &str, ca: &Path, kind: Option<HandshakeKind>) -> io::Result<()> {
    let Some(kind) = kind else { return (0..CONNECTIONS).try_for_each(|_| ask(&mut connect(addr)?)) };
    let mut config = client_config(ClientFiles { ca: Some(ca), identity: None }).map_err(io::Error::other)?;
    if kind == HandshakeKind::Full {
        config.resumption = Resumption::disabled();
    }
    let config: Arc<ClientConfig> = config.into();
    for number in 0..CONNECTIONS {
        let session =
            ClientConnection::new(Arc::clone(&config), server_name(addr)?).map_err(io::Error::other)?;
        let mut stream = StreamOwned::new(session, connect(addr)?);
        ask(&mut stream)?;
        if number > 0 && stream.conn.handshake_kind() != Some(kind) {
            return Err(io::Error::other(format!("a handshake was not {kind:?}")));
        }
    }
    Ok(())
}

fn connect(addr: &str) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(addr)?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

fn ask(stream: &mut (impl Read + Write)) -> io::Result<()> {
    stream.write_all(b"GET /healthz HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    if answer.starts_with("HTTP/1.1 200") { Ok(()) } else { Err(io::Error::other(answer)) }
}
