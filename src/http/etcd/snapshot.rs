//! Sends a keyspace as a [snapshot file](crate::runtime::etcd_file).
//!
//! The file has its keys in the order of their revisions, and the shard has them by name. Each pass over the
//! names therefore keeps the earliest keys that are not sent yet, as many as fit into a budget. Values are
//! read only once.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use futures_util::FutureExt as _;
use quoring_api::ids::PinId;
use quoring_core::{
    auth::DataRight,
    shard::etcd::{Answer, Entry, Export, Place, Question, Record, Refusal, Revision},
};
use quoring_etcd::internal::SnapshotResponse;
use tokio::time::{Instant, timeout};

use super::{call::Call, inbox::Inbox, message::Message, outbox::Outbox, status::Status};
use crate::{
    cluster::router::{Consistency, etcd::Failure},
    runtime::{
        etcd_file::{Plan, Writer},
        memory::budgets::SNAPSHOT_KEYS_BUDGET,
    },
};

/// The size of a read of keys or values.
const EXPORT_PART_BYTES: usize = 1 << 20;
/// The size of a message.
const BLOB_BYTES: usize = 256 << 10;
/// The memory of a key that waits for its turn, beside its name.
const SORTED_KEY_BYTES: usize = 160;
/// How long a snapshot waits for a shard that does not answer.
const EXPORT_PATIENCE: Duration = Duration::from_secs(30);
const LAST_PLACE: Place = (Revision::MAX, 0);

struct Exporter<'c, 'o> {
    call: &'c Call<'c>,
    outbox: &'c mut Outbox<'o>,
    id: PinId,
    revision: Revision,
    remaining_bytes: u64,
}

pub(super) async fn send(call: &Call<'_>, inbox: Inbox<'_>, outbox: &mut Outbox<'_>) -> Result<(), Status> {
    inbox.first().await?;
    let share = &call.share;
    let _turns = tokio::select! {
        turns = async { (share.own_snapshot.acquire().await, share.node_snapshots.acquire().await) } => turns,
        () = outbox.sink.client_gone() => return Err(Status::GONE),
    };
    // It changes nothing, but it takes a copy of all keys away.
    call.audit.announce(Instant::now() + call.timeout).await?;
    let mut exporter = Exporter { call, outbox, id: PinId(rand::random()), revision: 0, remaining_bytes: 0 };
    let Answer::Origin(revision, leases) = exporter.read(Export::Origin).await? else {
        return Err(Status::unexpected());
    };
    exporter.revision = revision;
    let mut plan = Plan::default();
    let (mut keys, mut until) = exporter.earliest((0, 0), Some(&mut plan)).await?;
    let mut writer = Writer::new(plan, revision, &leases);
    exporter.remaining_bytes = writer.size_bytes();
    loop {
        exporter.write(keys, &mut writer).await?;
        if until == LAST_PLACE {
            break;
        }
        (keys, until) = exporter.earliest(until, None).await?;
    }
    for piece in writer.finish().ok_or_else(Status::unexpected)? {
        exporter.emit(piece.into()).await?;
    }
    Ok(())
}

type Sorted = BTreeMap<Place, (Box<[u8]>, Record)>;

impl Exporter<'_, '_> {
    async fn read(&mut self, part: Export) -> Result<Answer, Status> {
        let (keyspace, until) = (&self.call.share.keyspace, Instant::now() + EXPORT_PATIENCE);
        loop {
            let question = Question::Export(self.id, part.clone());
            let answer =
                keyspace.read(question, EXPORT_PART_BYTES, Consistency::Linearizable, until).boxed().await;
            // An interrupted restore does not end by itself, and etcdctl repeats `UNAVAILABLE` for ever.
            if matches!(answer, Err(Failure::Refused(Refusal::Restoring))) {
                return Err(Status::REFUSED.because("the keyspace's restore or import has not ended"));
            }
            match answer.map_err(Status::from) {
                Err(status) if status.is_passing() && Instant::now() < until => {}
                answer => return answer,
            }
            if timeout(EXPORT_PATIENCE / 100, self.outbox.sink.client_gone()).await.is_ok() {
                return Err(Status::GONE);
            }
        }
    }

    /// Returns all keys from behind a place up to another, and that other place. A plan sees every key.
    async fn earliest(
        &mut self,
        after: Place,
        mut plan: Option<&mut Plan>,
    ) -> Result<(Sorted, Place), Status> {
        let (mut keys, mut bytes, mut last, mut next) = (Sorted::new(), 0, LAST_PLACE, Some(Bytes::new()));
        let (revision, budget) = (self.revision, SNAPSHOT_KEYS_BUDGET.bytes());
        while let Some(from) = next {
            let until = if plan.is_some() { LAST_PLACE } else { last };
            let Answer::Records(entries, further) =
                self.read(Export::Records { revision, from, after, until }).await?
            else {
                return Err(Status::unexpected());
            };
            for entry in entries {
                plan.iter_mut().for_each(|plan| plan.add(&entry));
                if entry.record.place <= last {
                    bytes += SORTED_KEY_BYTES + entry.key.len();
                    keys.insert(entry.record.place, (entry.key[..].into(), entry.record));
                }
                while bytes > budget
                    && let Some((_, (key, _))) = keys.pop_last()
                {
                    bytes -= SORTED_KEY_BYTES + key.len();
                    last = keys.last_key_value().map_or(last, |(place, _)| *place);
                }
            }
            next = further;
        }
        Ok((keys, last))
    }

    async fn write(&mut self, keys: Sorted, writer: &mut Writer) -> Result<(), Status> {
        let mut entries = keys.into_values().map(|(key, record)| Entry::new(key.into(), record)).peekable();
        while entries.peek().is_some() {
            let (mut batch, mut bytes) = (Vec::new(), 0);
            while let Some(entry) = entries.next_if(|entry| {
                bytes += entry.size_bytes() + entry.record.value_bytes as usize;
                batch.is_empty() || bytes <= EXPORT_PART_BYTES
            }) {
                batch.push(entry);
            }
            let places = batch.iter().filter(|it| it.value.is_none()).map(|it| it.record.place).collect();
            let Answer::Values(values) = self.read(Export::Values(places)).await? else {
                return Err(Status::unexpected());
            };
            let mut values = values.into_iter();
            for mut entry in batch {
                let value = entry.value.or_else(|| values.next());
                entry.value = Some(
                    value
                        .filter(|it| it.len() == entry.record.value_bytes as usize)
                        .ok_or_else(Status::unexpected)?,
                );
                writer.add(&entry);
            }
            self.emit(writer.take().into()).await?;
        }
        Ok(())
    }

    async fn emit(&mut self, mut bytes: Bytes) -> Result<(), Status> {
        let account = self.call.authorize(DataRight::Read)?;
        while !bytes.is_empty() {
            let blob = bytes.split_to(bytes.len().min(BLOB_BYTES));
            self.remaining_bytes = self.remaining_bytes.saturating_sub(blob.len() as u64);
            let (header, remaining_bytes) = (Some(self.call.header(self.revision)), self.remaining_bytes);
            let message = Message::plain(&SnapshotResponse { header, remaining_bytes, blob });
            self.outbox.add_paced(message, account.as_deref()).await?;
        }
        self.outbox.flush().await
    }
}
