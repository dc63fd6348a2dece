//! Sends a large command to the followers before it enters the log.
//!
//! A log is replicated in order, so on a slow link every command waits until the large ones before it have
//! crossed. The leader therefore sends a large command *ahead*, beside the appends, and proposes it once a
//! majority has it. Its append then has a [`Gap`] in the command's place, which the follower fills. A command
//! that has not crossed by its deadline is never proposed.
//!
//! Raft does not see any of this:
//!
//! - A command that waits here is not proposed yet, as if its request were still on its way. A follower keeps
//!   it in memory only, and acknowledges the entry after its sync, as always.
//! - A follower passes on the bytes that the leader's log has. The leader leaves out only bytes that equal
//!   those it has sent under a number. A process uses no number twice, and the follower looks a number up
//!   by the connection that it came on, which belongs to one process.
//! - A follower that lacks a command rejects the append. The leader names a number in one append only, so
//!   its next attempt has all bytes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use openraft::EntryPayload;
use parking_lot::Mutex;
use quoring_api::{
    error::Error,
    ids::{GroupId, NodeId},
};
use quoring_core::quorum::is_majority;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, watch},
    task::AbortHandle,
    time::{Instant, sleep, sleep_until, timeout_at},
};

use crate::runtime::deadline::{Deadline as _, HALF};
use crate::{
    cluster::{
        consensus::{
            entry,
            types::{AppendRequest, Entry},
            wire::{self, Answer, Gap, Malformed, method},
        },
        peer::{Conn, ConnectionClass, Links, Peer},
    },
    runtime::{clock::agreement::Voters, memory::budgets::AHEAD_BUDGET, tasks::spawn},
};

/// A command of this size is sent ahead, bytes. A smaller one takes at most a second at 1 Mbit/s.
pub(crate) const AHEAD_FROM_BYTES: usize = 128 << 10;

/// The ordering key of all transfers, which no group has, so that appends overtake them. Transfers that
/// shared a link could all miss their deadlines, and would leave other large frames no turn.
const TRANSFER_ORDER: u64 = u64::MAX;

/// How long a leader remembers a command after both its arrival and its deadline.
const GRACE: Duration = Duration::from_secs(2);

/// How much longer a follower keeps it: its append may wait for other commands, or cross a slow link.
const FOLLOWER_GRACE: Duration = Duration::from_secs(30);

/// The longest that a follower keeps a command, whatever its deadline is.
const MAX_KEEP: Duration = Duration::from_secs(600);

/// An append, and the commands that its entries lack, in their order.
pub(super) struct Append {
    pub(super) request: AppendRequest,
    pub(super) gaps: Vec<Gap>,
}

impl From<AppendRequest> for Append {
    fn from(request: AppendRequest) -> Self {
        Self { request, gaps: Vec::new() }
    }
}

/// The commands that the leaders of a node have sent ahead, and that no append has left out yet.
#[derive(Clone)]
pub(crate) struct Outbox {
    room: Arc<Semaphore>,
    /// By number and receiver.
    sent: Arc<Mutex<BTreeMap<(u64, NodeId), Sent>>>,
}

struct Sent {
    group: GroupId,
    conn: u64,
    command: Bytes,
    /// Becomes true on arrival, and is closed on a failure.
    arrived: watch::Receiver<bool>,
    _room: Arc<OwnedSemaphorePermit>,
}

/// How a transfer ended.
enum Outcome {
    Arrived(NodeId),
    /// The follower cannot be reached, or has no room. The command's append has to carry it.
    Failed,
    /// Earlier transfers took so long that this one was given up.
    Crowded,
}

/// Removes a command from the outbox when it is dropped.
struct Forget(Outbox, (u64, NodeId));

impl Drop for Forget {
    fn drop(&mut self) {
        self.0.sent.lock().remove(&self.1);
    }
}

/// The members that a command is for.
pub(crate) struct Recipients {
    pub(crate) group: GroupId,
    pub(crate) me: NodeId,
    pub(crate) voters: Voters,
    /// The voters that will need the command soon.
    pub(crate) followers: Vec<NodeId>,
}

impl Default for Outbox {
    fn default() -> Self {
        Self { room: Arc::new(Semaphore::new(AHEAD_BUDGET.bytes())), sent: Arc::default() }
    }
}

impl Outbox {
    /// Sends a command ahead. Returns when a majority has it, or when no transfer is left to wait for.
    pub(crate) async fn send(
        &self,
        links: &Arc<Links>,
        to: Recipients,
        command: &Bytes,
        deadline: Instant,
    ) -> Result<(), Error> {
        let bytes = u32::try_from(command.len()).ok().filter(|_| !to.followers.is_empty());
        let Some(room) = bytes.and_then(|bytes| self.room.clone().try_acquire_many_owned(bytes).ok()) else {
            return Ok(());
        };
        let (room, number) = (Arc::new(room), raft_store::random::serial());
        let keep = deadline.saturating_duration_since(Instant::now()) + GRACE + FOLLOWER_GRACE;
        let body = wire::command_ahead(to.group, number, keep, command);
        let command = body.slice(body.len() - command.len()..);
        // The transfers outlive this call, because appends may wait for them.
        let begin = |follower| {
            let (announce, arrived) = watch::channel(false);
            let sent =
                Sent { group: to.group, conn: 0, command: command.clone(), arrived, _room: room.clone() };
            let key = (number, follower);
            spawn(self.clone().transfer(links.clone(), key, sent, body.clone(), announce, deadline))
        };
        let mut transfers: FuturesUnordered<_> = to.followers.into_iter().map(begin).collect();
        let majority = async {
            let (mut holders, mut is_crowded) = (BTreeSet::from([to.me]), false);
            while !to.voters.iter().all(|set| is_majority(set.intersection(&holders).count(), set.len())) {
                match transfers.next().await {
                    Some(Ok(Outcome::Arrived(follower))) => drop(holders.insert(follower)),
                    Some(Ok(Outcome::Crowded)) => is_crowded = true,
                    Some(Ok(Outcome::Failed) | Err(_)) => {}
                    None if is_crowded => {
                        return Err(Error::Busy("large values on their way to the replicas".into()));
                    }
                    None => break,
                }
            }
            Ok(())
        };
        timeout_at(deadline, majority).await.unwrap_or_else(|_| {
            Err(Error::Unavailable(
                "the write did not reach a majority of the replicas in time, and was dropped; on a slow link, \
                 raise request_timeout"
                    .into(),
            ))
        })
    }

    async fn transfer(
        self,
        links: Arc<Links>,
        key @ (_, follower): (u64, NodeId),
        sent: Sent,
        body: Bytes,
        announce: watch::Sender<bool>,
        deadline: Instant,
    ) -> Outcome {
        let halfway = deadline.keeping(HALF);
        let Ok(conn) = links.connection(&Peer::Node(follower), ConnectionClass::Main, deadline).await else {
            return Outcome::Failed;
        };
        let Ok(mut call) = conn.call_in_order(TRANSFER_ORDER, method::COMMAND_AHEAD, body) else {
            return Outcome::Failed;
        };
        self.sent.lock().insert(key, Sent { conn: conn.id(), ..sent });
        drop(conn);
        let forget = Forget(self, key);
        let answer = match timeout_at(halfway, &mut call).await {
            Ok(answer) => answer,
            // On an overloaded link, every transfer would otherwise begin just before its deadline, and none
            // would arrive in time.
            Err(_) if call.is_queued() => return Outcome::Crowded,
            // The call needs no timeout, as a connection that falls silent is closed.
            Err(_) => call.await,
        };
        if !answer.is_ok_and(|body| matches!(wire::read::<Answer<()>>(&body), Ok(Ok(())))) {
            return Outcome::Failed;
        }
        announce.send_replace(true);
        spawn(async move {
            sleep_until(deadline.max(Instant::now()) + GRACE).await;
            drop(forget);
        });
        Outcome::Arrived(follower)
    }

    /// Returns whether an append may have commands to leave out.
    pub(super) fn may_shorten(request: &AppendRequest) -> bool {
        request.entries.iter().any(|entry| large_batch(entry).is_some())
    }

    /// Leaves out the commands that were sent ahead on a connection. Waits for those that are still crossing,
    /// which is sooner than sending them again.
    pub(super) async fn shorten(&self, group: GroupId, conn: u64, mut request: AppendRequest) -> Append {
        let mut gaps = Vec::new();
        for (place, entry) in request.entries.iter_mut().enumerate() {
            let Some(whole) = large_batch(entry).cloned() else { continue };
            let Ok((_, commands)) = entry::decode(&whole) else { continue };
            let (mut rest, mut copied, mut end) = (BytesMut::new(), 0, entry::HEADER_BYTES);
            for command in commands {
                let offset = end + entry::PER_COMMAND_BYTES;
                end = offset + command.len();
                let Some((number, mut sent)) = self.take(group, conn, &command) else { continue };
                if sent.arrived.wait_for(|arrived| *arrived).await.is_ok() {
                    gaps.push(Gap { entry: place, offset, number });
                    rest.extend_from_slice(&whole[copied..offset]);
                    copied = end;
                }
            }
            if copied > 0 {
                rest.extend_from_slice(&whole[copied..]);
                entry.payload = EntryPayload::Normal(raft_store::types::Command(rest.freeze()));
            }
        }
        Append { request, gaps }
    }

    /// Takes the oldest record of these bytes out of the outbox.
    fn take(&self, group: GroupId, conn: u64, command: &Bytes) -> Option<(u64, Sent)> {
        if command.len() < AHEAD_FROM_BYTES {
            return None;
        }
        let mut all = self.sent.lock();
        let is_it = |sent: &Sent| (sent.group, sent.conn) == (group, conn) && sent.command == *command;
        let key = all.iter().filter(|(_, sent)| is_it(sent)).map(|(key, _)| *key).min()?;
        Some((key.0, all.remove(&key)?))
    }
}

fn large_batch(entry: &Entry) -> Option<&Bytes> {
    match &entry.payload {
        EntryPayload::Normal(batch) if batch.0.len() >= AHEAD_FROM_BYTES => Some(&batch.0),
        _ => None,
    }
}

/// The commands that leaders have sent ahead to this node.
#[derive(Clone)]
pub(crate) struct Inbox {
    room: Arc<Semaphore>,
    /// By connection and number.
    kept: Arc<Mutex<BTreeMap<(u64, u64), Kept>>>,
}

struct Kept {
    command: Bytes,
    expiry: AbortHandle,
    _room: OwnedSemaphorePermit,
}

impl Default for Inbox {
    fn default() -> Self {
        Self { room: Arc::new(Semaphore::new(AHEAD_BUDGET.bytes())), kept: Arc::default() }
    }
}

impl Inbox {
    /// Keeps a command until an append needs it, or for as long as its leader asks.
    pub(crate) fn keep(&self, from: &Conn, body: Bytes) -> Answer<()> {
        let (number, keep, command) = wire::read_command_ahead(body)?;
        self.insert((from.id(), number), keep, command)
    }

    fn insert(&self, key: (u64, u64), keep: Duration, command: Bytes) -> Answer<()> {
        let bytes = u32::try_from(command.len().max(AHEAD_FROM_BYTES)).map_err(|_| Malformed)?;
        let room = self.room.clone().try_acquire_many_owned(bytes);
        let room = room.map_err(|_| "this node has no room for more commands".to_owned())?;
        let (kept, mut all) = (self.kept.clone(), self.kept.lock());
        let expiry = spawn(async move {
            sleep(keep.min(MAX_KEEP)).await;
            kept.lock().remove(&key);
        });
        all.insert(key, Kept { command, expiry: expiry.abort_handle(), _room: room });
        Ok(())
    }

    /// Puts the commands that came on a connection into their gaps.
    pub(crate) fn fill(&self, conn: u64, request: &mut AppendRequest, gaps: &[Gap]) -> Answer<()> {
        for gaps in gaps.chunk_by(|a, b| a.entry == b.entry) {
            let entry = request.entries.get_mut(gaps[0].entry).ok_or(Malformed)?;
            let EntryPayload::Normal(batch) = &mut entry.payload else { return Err(Malformed.into()) };
            let commands = gaps.iter().map(|gap| self.take((conn, gap.number))).collect::<Option<Vec<_>>>();
            let commands = commands.ok_or("a command that was sent ahead is no longer here")?;
            let mut rest = &batch.0[..];
            let mut whole =
                BytesMut::with_capacity(rest.len() + commands.iter().map(Bytes::len).sum::<usize>());
            for (gap, command) in gaps.iter().zip(commands) {
                let before = gap.offset.checked_sub(whole.len()).and_then(|bytes| rest.split_off(..bytes));
                whole.extend_from_slice(before.ok_or(Malformed)?);
                whole.extend_from_slice(&command);
            }
            whole.extend_from_slice(rest);
            batch.0 = whole.freeze();
        }
        Ok(())
    }

    fn take(&self, key: (u64, u64)) -> Option<Bytes> {
        let kept = self.kept.lock().remove(&key)?;
        kept.expiry.abort();
        Some(kept.command)
    }
}

#[cfg(test)]
mod tests {
    use quoring_api::command::Timestamp;
    use raft_store::types::{Command, leader_vote};

    use super::*;
    use crate::cluster::consensus::types::LogId;

    const GROUP: GroupId = GroupId(3);
    const CONN: u64 = 7;

    fn large(byte: u8) -> Bytes {
        vec![byte; AHEAD_FROM_BYTES].into()
    }

    fn request(batches: &[&[Bytes]]) -> AppendRequest {
        let vote = leader_vote(1, 1);
        let entry = |(index, commands): (u64, &&[Bytes])| Entry {
            log_id: LogId::new(vote.leader_id, index),
            payload: EntryPayload::Normal(Command(entry::encode(Timestamp(index), commands.iter()))),
        };
        AppendRequest {
            vote,
            prev_log_id: None,
            entries: (1..).zip(batches).map(entry).collect(),
            leader_commit: None,
        }
    }

    fn encoded(request: &AppendRequest) -> Bytes {
        wire::append(GROUP, 1, 0, request)
    }

    /// Records a command as crossing, and returns what announces its arrival.
    fn record(outbox: &Outbox, number: u64, command: &Bytes) -> watch::Sender<bool> {
        let (announce, arrived) = watch::channel(false);
        let room = Arc::new(outbox.room.clone().try_acquire_owned().unwrap());
        let sent = Sent { group: GROUP, conn: CONN, command: command.clone(), arrived, _room: room };
        outbox.sent.lock().insert((number, NodeId(2)), sent);
        announce
    }

    #[tokio::test]
    async fn a_filled_append_is_the_original() {
        let (outbox, inbox, small) = (Outbox::default(), Inbox::default(), Bytes::from_static(b"small"));
        for (number, byte) in [(1, b'a'), (2, b'b'), (3, b'a'), (4, b'c')] {
            record(&outbox, number, &large(byte)).send_replace(true);
            inbox.insert((CONN, number), GRACE, large(byte)).unwrap();
        }
        let original = request(&[
            std::slice::from_ref(&small),
            &[large(b'b'), small.clone(), large(b'x'), large(b'a'), large(b'a')],
            &[small.clone(), large(b'c'), small.clone()],
        ]);
        let Append { mut request, gaps } = outbox.shorten(GROUP, CONN, original.clone()).await;
        assert_eq!(gaps.iter().map(|gap| gap.number).collect::<Vec<_>>(), [2, 1, 3, 4]);
        assert_eq!(encoded(&request).len(), encoded(&original).len() - 4 * AHEAD_FROM_BYTES);
        inbox.fill(CONN, &mut request, &gaps).unwrap();
        assert!(encoded(&request) == encoded(&original));
        assert_eq!(
            [&outbox.room, &inbox.room].map(|room| room.available_permits()),
            [AHEAD_BUDGET.bytes(); 2]
        );
        // A second attempt has all bytes.
        assert_eq!(outbox.shorten(GROUP, CONN, original).await.gaps, []);
    }

    #[tokio::test]
    async fn only_a_command_that_has_arrived_on_the_connection_is_left_out() {
        let (outbox, original) = (Outbox::default(), request(&[&[large(b'a')]]));
        let crossing = record(&outbox, 1, &large(b'a'));
        assert_eq!(outbox.shorten(GROUP, CONN + 1, original.clone()).await.gaps, []);
        assert_eq!(outbox.shorten(GroupId(4), CONN, original.clone()).await.gaps, []);
        let mut waiting = Box::pin(outbox.shorten(GROUP, CONN, original.clone()));
        assert!(futures_util::poll!(&mut waiting).is_pending());
        drop(crossing);
        let append = waiting.await;
        assert!(append.gaps.is_empty() && encoded(&append.request) == encoded(&original));
    }

    #[tokio::test(start_paused = true)]
    async fn a_gap_that_cannot_be_filled_is_an_error() {
        let inbox = Inbox::default();
        let gap = Gap { entry: 0, offset: entry::HEADER_BYTES, number: 1 };
        let fill = |conn, gaps: &[Gap]| inbox.fill(conn, &mut request(&[&[]]), gaps);
        for (conn, gaps) in [
            (CONN + 1, vec![gap]),
            (CONN, vec![Gap { entry: 1, ..gap }]),
            (CONN, vec![Gap { offset: entry::HEADER_BYTES + 1, ..gap }]),
            (CONN, vec![gap, gap]),
            (CONN, vec![gap, Gap { number: 2, ..gap }]),
        ] {
            (1..=2).for_each(|number| inbox.insert((CONN, number), GRACE, large(b'a')).unwrap());
            assert!(fill(conn, &gaps).is_err(), "{conn}, {gaps:?}");
        }
        inbox.insert((CONN, 1), GRACE, large(b'a')).unwrap();
        tokio::task::yield_now().await;
        tokio::time::advance(2 * GRACE).await;
        tokio::task::yield_now().await;
        assert!(fill(CONN, &[gap]).is_err());
    }

    #[tokio::test]
    async fn a_full_inbox_takes_no_more() {
        let (inbox, command) = (Inbox::default(), large(b'a'));
        let taken = (0..).take_while(|number| inbox.insert((CONN, *number), GRACE, command.clone()).is_ok());
        assert_eq!(taken.count(), AHEAD_BUDGET.bytes() / AHEAD_FROM_BYTES);
    }
}
