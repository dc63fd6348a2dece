//! The requests of the rows, in the words of each system. A row of a table is etcd's key `table/row`.

use std::time::Duration;

use futures_util::future::try_join_all;
use quoring_api::bodies::leases::{LockAnswer, NewLease};

use super::{
    cluster::{Endpoint, Protocol},
    grpc::Grpc,
    http1::Http,
    protobuf::{
        GRANT_RESPONSE_ID, GRANT_TTL, HEADER_REVISION, KEEP_ALIVE_ID, KEEP_ALIVE_RESPONSE_TTL, LOCK_LEASE,
        LOCK_NAME, LOCK_RESPONSE_HEADER, LOCK_RESPONSE_KEY, Message, PUT_KEY, PUT_VALUE, UNLOCK_KEY, field,
        number,
    },
};
use crate::Error;

/// The id of a lease. That of etcd is a decimal number.
pub(super) struct Lease(String);

/// A lock that is held.
pub(super) struct Held {
    /// A number that grows with each holder: Quoring's token, or etcd's revision at the grant.
    pub(super) token: u64,
    /// The holder's key in etcd.
    key: Vec<u8>,
}

/// A connection with one request at a time. It is unusable after an error.
pub(super) enum Client {
    Etcd(Grpc),
    Quoring(Http),
}

impl Client {
    pub(super) async fn connect(endpoint: Endpoint) -> Result<Self, Error> {
        Ok(match endpoint.protocol {
            Protocol::Etcd => Self::Etcd(Grpc::connect(endpoint).await?),
            Protocol::Quoring => Self::Quoring(Http::connect(endpoint).await?),
        })
    }

    /// Opens `count` connections, each to the endpoint for its number.
    pub(super) async fn many(count: usize, endpoint: impl Fn(usize) -> Endpoint) -> Result<Vec<Self>, Error> {
        try_join_all((0..count).map(endpoint).map(Self::connect)).await
    }

    pub(super) async fn put(&mut self, table: &str, row: u64, value: &[u8]) -> Result<(), Error> {
        match self {
            Self::Etcd(etcd) => {
                let key = format!("{table}/{row}");
                let request = Message::default().bytes(PUT_KEY, key.as_bytes()).bytes(PUT_VALUE, value);
                etcd.call("/etcdserverpb.KV/Put", request).await?;
            }
            Self::Quoring(node) => {
                node.ask(format_args!("PUT /data/{table}/{row}/value"), value).await?.body_of(200)?;
            }
        }
        Ok(())
    }

    pub(super) async fn grant(&mut self, ttl: Duration) -> Result<Lease, Error> {
        let seconds = ttl.as_secs();
        match self {
            Self::Etcd(etcd) => {
                let request = Message::default().number(GRANT_TTL, seconds);
                let response = etcd.call("/etcdserverpb.Lease/LeaseGrant", request).await?;
                Ok(Lease(number(&response, GRANT_RESPONSE_ID).ok_or("a new lease has no id")?.to_string()))
            }
            Self::Quoring(node) => {
                let response = node.ask(format_args!("POST /leases?ttl={seconds}s"), b"").await?;
                let lease: NewLease = serde_json::from_slice(response.body_of(201)?)?;
                Ok(Lease(lease.id))
            }
        }
    }

    /// Renews a lease for the `ttl` of its grant. Returns false if it has ended.
    pub(super) async fn renew(&mut self, lease: &Lease, ttl: Duration) -> Result<bool, Error> {
        let (id, seconds) = (&lease.0, ttl.as_secs());
        match self {
            Self::Etcd(etcd) => {
                let request = Message::default().number(KEEP_ALIVE_ID, id.parse()?);
                let response = etcd.call("/etcdserverpb.Lease/LeaseKeepAlive", request).await?;
                Ok(number(&response, KEEP_ALIVE_RESPONSE_TTL).is_some_and(|left| left.cast_signed() > 0))
            }
            Self::Quoring(node) => {
                let response = node.ask(format_args!("PATCH /leases/{id}?ttl={seconds}s"), b"").await?;
                if response.status == 404 { Ok(false) } else { response.body_of(200).map(|_| true) }
            }
        }
    }

    /// Waits in the queue of a lock until the lease holds it.
    pub(super) async fn lock(&mut self, name: &str, lease: &Lease) -> Result<Held, Error> {
        let id = &lease.0;
        match self {
            Self::Etcd(etcd) => {
                let request =
                    Message::default().bytes(LOCK_NAME, name.as_bytes()).number(LOCK_LEASE, id.parse()?);
                let response = etcd.call("/v3lockpb.Lock/Lock", request).await?;
                let header = field(&response, LOCK_RESPONSE_HEADER).ok_or("a grant has no header")?;
                let token = number(header, HEADER_REVISION).ok_or("a grant has no revision")?;
                let key = field(&response, LOCK_RESPONSE_KEY).ok_or("a grant has no key")?.to_vec();
                Ok(Held { token, key })
            }
            Self::Quoring(node) => {
                let response = node.ask(format_args!("PUT /locks/{name}?lease={id}&wait=30s"), b"").await?;
                let answer: LockAnswer = serde_json::from_slice(response.body_of(200)?)?;
                let LockAnswer::Granted { token } = answer else { return Err("a grant has no token".into()) };
                Ok(Held { token, key: Vec::new() })
            }
        }
    }

    pub(super) async fn unlock(&mut self, name: &str, lease: &Lease, held: Held) -> Result<(), Error> {
        let id = &lease.0;
        match self {
            Self::Etcd(etcd) => {
                etcd.call("/v3lockpb.Lock/Unlock", Message::default().bytes(UNLOCK_KEY, &held.key)).await?;
            }
            Self::Quoring(node) => {
                node.ask(format_args!("DELETE /locks/{name}?lease={id}"), b"").await?.body_of(200)?;
            }
        }
        Ok(())
    }
}
