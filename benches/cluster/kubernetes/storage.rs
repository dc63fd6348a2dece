//! The calls that kube-apiserver makes for one resource.

use std::cell::Cell;

use futures_util::future::try_join_all;
use quoring_etcd::{
    Compare, Event, Operand, RangeRequest, RangeResponse, Request, RequestOp, Response, ResponseHeader,
    TxnRequest, TxnResponse, WatchCreateRequest, WatchOrder, WatchRequest, WatchResponse,
};

use super::objects::{Object, PODS, bounds};
use crate::{
    Error,
    watches::{
        cluster::Cluster,
        grpc::{Grpc, Responses},
    },
};

const RANGE: &str = "/etcdserverpb.KV/Range";
const TXN: &str = "/etcdserverpb.KV/Txn";

/// The target of a comparison that is the revision of a key's last change.
const TARGET_MOD: i32 = 2;

/// The puts in each transaction that fills a store.
const FILL_PUTS: usize = 100;

/// A connection to each node. Calls use them in turn.
pub(super) struct Storage {
    pub(super) connections: Vec<Grpc>,
    calls: Cell<usize>,
}

impl Storage {
    pub(super) fn new(connections: Vec<Grpc>) -> Self {
        Self { connections, calls: Cell::new(0) }
    }

    pub(super) async fn connect(cluster: &Cluster) -> Result<Self, Error> {
        let connections = (0..cluster.nodes.len()).map(|node| Grpc::connect(cluster.endpoint(node)));
        Ok(Self::new(try_join_all(connections).await?))
    }

    pub(super) fn pick(&self) -> &Grpc {
        &self.connections[self.calls.replace(self.calls.get() + 1) % self.connections.len()]
    }

    /// Writes pods before a measurement. Unlike Kubernetes, it saves time by batches.
    pub(super) async fn fill(&self, count: usize) -> Result<Vec<Object>, Error> {
        let objects = Object::many(PODS, count);
        for batch in objects.chunks(FILL_PUTS) {
            let request =
                TxnRequest { success: batch.iter().map(Object::change).collect(), ..Default::default() };
            let written = revision(self.pick().call::<TxnResponse>(TXN, request).await?.header)?;
            batch.iter().for_each(|object| object.revision.set(written));
        }
        Ok(objects)
    }

    /// Writes an object that nobody else writes.
    pub(super) async fn update(&self, object: &Object) -> Result<(), Error> {
        if settle(object, self.send_update(object).await?)? {
            return Ok(());
        }
        Err(format!("{:?} has changed without a write", object.key).into())
    }

    /// Sends a conditional update, whose response belongs to [`settle`].
    pub(super) async fn send_update(&self, object: &Object) -> Result<TxnResponse, Error> {
        let (key, operand) = (object.key.clone(), Some(Operand::ModRevision(object.revision.get())));
        let request = TxnRequest {
            compare: vec![Compare { target: TARGET_MOD, key, operand, ..Default::default() }],
            success: vec![object.change()],
            failure: vec![RequestOp { request: Some(Request::Range(object.range())) }],
        };
        self.pick().call(TXN, request).await
    }

    pub(super) async fn get(&self, object: &Object) -> Result<(), Error> {
        object.check(self.pick().call::<RangeResponse>(RANGE, object.range()).await?.kvs.first())
    }

    /// Lists the pods in pages, and fails unless they are exactly these objects.
    pub(super) async fn list(&self, objects: &[Object], limit: usize) -> Result<(), Error> {
        let ((key, range_end), mut left) = (bounds(PODS), objects.len());
        let mut request = RangeRequest { key, range_end, limit: limit.try_into()?, ..Default::default() };
        for page in objects.chunks(limit) {
            let RangeResponse { header, kvs, more, count } = self.pick().call(RANGE, request.clone()).await?;
            if (kvs.len(), more, usize::try_from(count)?) != (page.len(), left > limit, left) {
                return Err(format!(
                    "{left} are left, but a page has {} of {count}, more: {more}",
                    kvs.len()
                )
                .into());
            }
            page.iter().zip(&kvs).try_for_each(|(object, found)| object.check(Some(found)))?;
            left -= page.len();
            request.key = [&page[page.len() - 1].key[..], b"\0"].concat().into();
            if request.revision == 0 {
                request.revision = revision(header)?;
            }
        }
        Ok(())
    }
}

/// Notes an object's revision after an update, and returns whether the update was applied. The revision must
/// have grown either way, or the store has lost a write.
pub(super) fn settle(object: &Object, mut response: TxnResponse) -> Result<bool, Error> {
    let now = match (response.succeeded, response.responses.pop().and_then(|op| op.response)) {
        (true, Some(Response::Put(_))) => revision(response.header)?,
        (false, Some(Response::Range(range))) => range.kvs.first().map_or(0, |found| found.mod_revision),
        other => return Err(format!("an update is answered by {other:?}").into()),
    };
    match object.revision.replace(now) {
        before if before < now => Ok(response.succeeded),
        before => Err(format!("{:?} went from revision {before} to {now}", object.key).into()),
    }
}

fn revision(header: Option<ResponseHeader>) -> Result<i64, Error> {
    Ok(header.ok_or("a response has no header")?.revision)
}

/// The watch of a resource.
pub(super) struct Watch(Responses);

impl Watch {
    /// Watches the changes after a revision.
    pub(super) async fn open(connection: &Grpc, resource: &str, after: i64) -> Result<Self, Error> {
        let (key, range_end) = bounds(resource);
        let create = WatchCreateRequest {
            key,
            range_end,
            start_revision: after + 1,
            prev_kv: true,
            progress_notify: true,
            ..Default::default()
        };
        let request = WatchRequest { order: Some(WatchOrder::Create(create)) };
        let mut responses = connection.begin("/etcdserverpb.Watch/Watch", request, false).await?;
        match responses.next().await? {
            WatchResponse { created: true, canceled: false, .. } => Ok(Self(responses)),
            other => Err(format!("a watch begins with {other:?}").into()),
        }
    }

    /// Waits for the event of the only update that is under way.
    pub(super) async fn event(&mut self) -> Result<Event, Error> {
        loop {
            let response: WatchResponse = self.0.next().await?;
            match (response.canceled, &response.events[..]) {
                (false, []) => {}
                (false, [event]) if event.prev_kv.is_some() => return Ok(event.clone()),
                _ => return Err(format!("one update is reported as {response:?}").into()),
            }
        }
    }
}
