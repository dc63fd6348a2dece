//! Reads a node's map, of which HTTP shows only a part.
//!
//! The harness does not link the server, so it sends this one call as docs/internals/formats.md describes it.
//! Every later release must still answer these bytes.

use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Result, ensure};
use quoring_api::{
    error::Error,
    format::SUPPORTED,
    ids::{Incarnation, StoreId},
};
use quoring_core::ring::map::ClusterMap;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};

use super::{HEAL, eventually, host_of};

const UPGRADE: &str =
    "GET /peer HTTP/1.1\r\nhost: localhost\r\nconnection: Upgrade\r\nupgrade: quoring-peer/1\r\n\r\n";
const HANDSHAKE_VERSION: u32 = 9;
const ABSENT: Option<()> = None;
const MAIN_CLASS: u8 = 0;
const REQUEST: u8 = 0;
const RESPONSE: u8 = 1;
const CALL_ID: [u8; 8] = 1_u64.to_le_bytes();
const GET_MAP: u8 = 20;

/// Returns an incarnation that is higher than all before it, like every incarnation of an honest store.
pub(crate) fn incarnation() -> Incarnation {
    static DURABLE_SEQ: AtomicU64 = AtomicU64::new(1);
    let durable_seq = DURABLE_SEQ.fetch_add(1, Ordering::Relaxed);
    Incarnation { id: durable_seq, durable_seq }
}

pub(crate) async fn map_of(port: u16) -> ClusterMap {
    // A node may close a connection, and its peers then make another.
    let read = async || read_map(port).await.map_err(|error| error.to_string());
    eventually("the node answers with its map", HEAL, read).await.expect("it has a map")
}

/// Returns the map of a node, or `None` if the node has none yet.
pub(super) async fn read_map(port: u16) -> Result<Option<ClusterMap>> {
    timeout(HEAL, async {
        let mut socket = greet(port).await?;
        let deadline_ms = u32::try_from(HEAL.as_millis())?.to_le_bytes();
        send(&mut socket, &[&[REQUEST][..], &CALL_ID, &[GET_MAP], &deadline_ms].concat()).await?;
        loop {
            let frame = receive(&mut socket).await?;
            // The other frames concern the connection. Those have no body, and may have any id.
            if let Some(body) = frame[1..].strip_prefix(&CALL_ID).filter(|body| !body.is_empty()) {
                ensure!(frame[0] == RESPONSE, "the map does not fit into one frame");
                return Ok(postcard::from_bytes::<Result<_, Error>>(body)??);
            }
        }
    })
    .await?
}

/// Connects as a node that belongs to no cluster yet.
async fn greet(port: u16) -> Result<TcpStream> {
    let mut socket = TcpStream::connect((host_of(port), port)).await?;
    socket.write_all(UPGRADE.as_bytes()).await?;
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(socket.read_u8().await?.into());
    }
    ensure!(head.starts_with("HTTP/1.1 101"), "the node refuses peers: {head}");
    let identity = (ABSENT, ABSENT, StoreId::default(), incarnation());
    let hello = (HANDSHAKE_VERSION, identity, "", ABSENT, MAIN_CLASS, ABSENT, SUPPORTED, ABSENT);
    send(&mut socket, &postcard::to_stdvec(&hello)?).await?;
    let welcome = receive(&mut socket).await?;
    ensure!(welcome[0] == 0, "the node refuses the hello: {}", welcome.escape_ascii());
    Ok(socket)
}

async fn send(socket: &mut TcpStream, message: &[u8]) -> Result<()> {
    let length = u32::try_from(message.len())?.to_le_bytes();
    Ok(socket.write_all(&[&length, message].concat()).await?)
}

async fn receive(socket: &mut TcpStream) -> Result<Vec<u8>> {
    let mut message = vec![0; socket.read_u32_le().await?.try_into()?];
    socket.read_exact(&mut message).await?;
    Ok(message)
}
