//! The requests of the rows, in the words of each system. A row of a table is etcd's key `table/row`.

use std::time::Duration;

use futures_util::future::try_join_all;
use prost::Message;
use quoring_api::bodies::leases::{LockAnswer, NewLease};
use quoring_etcd::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, PutRequest,
    ResponseHeader,
};

use super::{
    cluster::{Endpoint, Protocol},
    grpc::Grpc,
    http1::Http,
};
use crate::Error;

/// A request to etcd's service `Lock`, which Quoring does not serve. An unlock names the holder's key.
#[derive(Message)]
struct LockRequest {
    #[prost(bytes = "vec", tag = "1")]
    name: Vec<u8>,
    #[prost(int64, tag = "2")]
    lease: i64,
}

#[derive(Message)]
struct LockResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
    #[prost(bytes = "vec", tag = "2")]
    key: Vec<u8>,
}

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
                let (key, value) = (format!("{table}/{row}").into(), value.to_vec().into());
                let request = PutRequest { key, value, ..Default::default() };
                etcd.call::<()>("/etcdserverpb.KV/Put", request).await?;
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
                let request = LeaseGrantRequest { ttl: seconds.try_into()?, id: 0 };
                let lease: LeaseGrantResponse = etcd.call("/etcdserverpb.Lease/LeaseGrant", request).await?;
                Ok(Lease(lease.id.to_string()))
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
                let request = LeaseKeepAliveRequest { id: id.parse()? };
                let left: LeaseKeepAliveResponse =
                    etcd.call("/etcdserverpb.Lease/LeaseKeepAlive", request).await?;
                Ok(left.ttl > 0)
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
                let request = LockRequest { name: name.into(), lease: id.parse()? };
                let LockResponse { header, key } = etcd.call("/v3lockpb.Lock/Lock", request).await?;
                Ok(Held { token: header.ok_or("a grant has no header")?.revision.try_into()?, key })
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
                etcd.call::<()>("/v3lockpb.Lock/Unlock", LockRequest { name: held.key, lease: 0 }).await?;
            }
            Self::Quoring(node) => {
                node.ask(format_args!("DELETE /locks/{name}?lease={id}"), b"").await?.body_of(200)?;
            }
        }
        Ok(())
    }
}
