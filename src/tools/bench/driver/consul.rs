//! A connection to a Consul server: its key-value store, over the same HTTP client as Quoring's.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use quoring_api::error::Outcome;
use quoring_client::Server;

use super::http1::{Effect, Http};
use crate::tools::bench::{
    data::push_key,
    stats::{Cause, Failure, Success},
};

/// Maximum size of a value, and of the body of a transaction, in bytes: Consul's default.
pub(crate) const MAX_CONSUL_BYTES: usize = 512 << 10;

/// Maximum number of operations in a transaction. Recent versions of Consul allow twice as many.
pub(crate) const MAX_CONSUL_TXN_OPS: usize = 64;

/// Maximum bytes of JSON around a value in a transaction.
const TXN_OP_BYTES: usize = 64;

/// Sends requests to one server, and switches to the next when that fails.
pub(super) struct Consul {
    pub(super) http: Http,
    /// The body of a transaction, built before its length is known.
    payload: Vec<u8>,
}

impl Consul {
    /// Creates a client that tries `servers[at]` first.
    pub(super) fn new(servers: Vec<Server>, at: usize) -> Self {
        Self { http: Http::new(servers, at, None, None), payload: Vec::new() }
    }

    /// Fails an operation that this driver lacks, such as reading a range of keys.
    pub(super) fn unsupported() -> Result<Success, Failure> {
        let detail = "the driver for Consul lacks this operation".to_owned();
        Err(Failure { cause: Cause::Status(501), outcome: Outcome::None, detail })
    }

    /// Reads a value. Only a `consistent` read is linearizable, as the leader then asks a quorum.
    pub(super) async fn get(&mut self, key: u64) -> Result<Success, Failure> {
        self.http.get_at(b"GET /v1/kv/", key, b"?consistent&raw").await
    }

    /// Writes a value.
    pub(super) async fn put(&mut self, key: u64, value: &[u8]) -> Result<Success, Failure> {
        self.http.put_at(b"PUT /v1/kv/", key, value).await
    }

    /// Writes several values in one transaction, or in several if Consul's limits require it.
    pub(super) async fn batch<'v>(
        &mut self,
        cells: impl Iterator<Item = (u64, &'v str)>,
    ) -> Result<Success, Failure> {
        self.payload.clear();
        let (mut count, mut ops) = (0, 0);
        for (key, value) in cells {
            count += 1;
            let bytes = TXN_OP_BYTES + value.len().div_ceil(3) * 4;
            if bytes > MAX_CONSUL_BYTES {
                // The value fits only without base64.
                self.put(key, value.as_bytes()).await?;
                continue;
            }
            if ops == MAX_CONSUL_TXN_OPS || self.payload.len() + bytes > MAX_CONSUL_BYTES {
                self.commit().await?;
                ops = 0;
            }
            self.payload.push(if ops == 0 { b'[' } else { b',' });
            self.payload.extend_from_slice(br#"{"KV":{"Verb":"set","Key":""#);
            push_key(&mut self.payload, key);
            for part in [r#"","Value":""#, &STANDARD.encode(value), r#""}}"#] {
                self.payload.extend_from_slice(part.as_bytes());
            }
            ops += 1;
        }
        if ops > 0 {
            self.commit().await?;
        }
        Ok(Success { absent: false, cells: count })
    }

    /// Sends the operations that were gathered. Consul answers 200 only if it has applied all of them.
    async fn commit(&mut self) -> Result<(), Failure> {
        self.payload.push(b']');
        self.http.set_request(b"PUT /v1/txn", &self.payload);
        self.payload.clear();
        self.http.body_of_success(Effect::Writes).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
        net::TcpListener,
        task::JoinHandle,
    };

    use super::*;

    /// Starts a server that answers 200 until the connection ends, and returns each request's line and body.
    async fn serve() -> (Consul, JoinHandle<Vec<(String, Vec<u8>)>>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = listener.local_addr().unwrap().to_string().parse().unwrap();
        let served = tokio::spawn(async move {
            let mut stream = BufReader::new(listener.accept().await.unwrap().0);
            let mut asked = Vec::new();
            loop {
                let mut head = String::new();
                while !head.ends_with("\r\n\r\n") {
                    if stream.read_line(&mut head).await.unwrap() == 0 {
                        return asked;
                    }
                }
                let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
                let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
                stream.read_exact(&mut body).await.unwrap();
                asked.push((head.split(" HTTP").next().unwrap().to_owned(), body));
                stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\ntrue").await.unwrap();
            }
        });
        (Consul::new(vec![server], 0), served)
    }

    #[tokio::test]
    async fn reads_are_consistent_and_values_are_encoded_only_in_transactions() {
        let (mut consul, served) = serve().await;
        consul.get(1).await.unwrap();
        consul.put(2, b"v").await.unwrap();
        consul.batch([(3, "v")].into_iter()).await.unwrap();
        drop(consul);
        let expected = [
            ("GET /v1/kv/k000000000001?consistent&raw", ""),
            ("PUT /v1/kv/k000000000002", "v"),
            ("PUT /v1/txn", r#"[{"KV":{"Verb":"set","Key":"k000000000003","Value":"dg=="}}]"#),
        ];
        assert_eq!(served.await.unwrap(), expected.map(|(line, body)| (line.to_owned(), body.into())));
    }

    #[tokio::test]
    async fn a_batch_is_cut_at_the_limits() {
        let (mut consul, served) = serve().await;
        for (cells, bytes) in [(100, 1), (3, 150 << 10), (1, MAX_CONSUL_BYTES)] {
            let value = "x".repeat(bytes);
            let done = consul.batch((0..cells).map(|key| (key, value.as_str()))).await.unwrap();
            assert_eq!(done.cells, cells);
        }
        drop(consul);
        let asked = served.await.unwrap();
        assert!(asked.iter().all(|(_, body)| body.len() <= MAX_CONSUL_BYTES));
        let ops =
            |body: &[u8]| serde_json::from_slice::<Vec<serde_json::Value>>(body).ok().map(|ops| ops.len());
        let ops: Vec<_> = asked.iter().map(|(_, body)| ops(body)).collect();
        assert_eq!(ops, [Some(64), Some(36), Some(2), Some(1), None]);
    }
}
