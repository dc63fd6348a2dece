//! Early answers: a follower that has forwarded a write answers it after one round trip, and not two.
//!
//! Of three voters, the leader and that follower are a majority. The follower can therefore know of the
//! commit half a round trip before the leader does.
//!
//! 1. The leader proposes the write as always. Its [`Announcer`] keeps the call that has brought the write.
//! 2. After its own sync, the leader sends a [`Notice`] back on the connection of that call.
//! 3. The follower waits until it has accepted and synced the entry under that leader's vote.
//! 4. It commits the entry by an empty append to itself, applies it, and answers its own call.
//!
//! The leader still replies, and the first answer wins. A lost notice thus costs only the gain.
//!
//! **The entry is committed.** It is of the leader's own term, and a majority has synced it in that term.
//! That is Raft's rule, and only the observer is new. The state machine is deterministic, so both replies are
//! equal. The majority is one of the members that the leader has applied, because no later change precedes
//! the entry. A change that follows the entry is harmless: a replica with that change has the entry too.
//!
//! **A later read sees the write.** The leader may not have applied the entry when the client has its answer.
//! It therefore counts the entry, and all before it, as *announced* before it sends a notice. A read waits
//! for each announced entry that has one of its rows. Without such an entry, the rows are as they would be
//! after the last announced one, except for expiry. The read therefore judges TTLs by that entry's time or a
//! later one. A later leader has every committed entry, and applies one of its own before it reads.
//!
//! ```text
//! ms  leader                                  follower
//!  0                                          forwards "put ann 70"
//! 10  appends and sends entry 8
//! 11  syncs; announces 8; sends the notice
//! 21                                          syncs 8; acknowledges; commits; answers the client
//! 22  gets a read of ann, which waits for 8
//! 23  gets a read of bob, which passes
//! 31  commits and applies 8; ann has 70
//! ```
//!
//! Without the wait, the read at 22 ms would find the old value of an acknowledged write.
//!
//! **Only writes of rows are announced.** The leader sends no notice while any other entry before it is not
//! applied, such as a split, a backup's mark, a keyspace's write or a change of members. No read has to wait
//! for those, and the leader knows their effects before anybody answers behind them. For example, a mark has
//! begun its hold by then, and [`Rules::allows_early_answers`] keeps the notices back with all other answers.
//!
//! No step relies on a clock. `tests/models/early_answers.rs` is the model.
//!
//! [`Rules::allows_early_answers`]: super::machine::Rules::allows_early_answers

mod announcer;
mod notice;

pub(super) use self::announcer::{Announced, Announcer};
pub(crate) use self::{
    announcer::{Caller, Offer},
    notice::{NOTICE, NOTICE_PATIENCE, Notice},
};
