//! The slots of a client, by which a shard keeps one answer for each write in flight instead of one for each
//! write. A client uses them once a node has offered them, for the writes whose keys it makes up itself.

use std::sync::{
    Mutex, MutexGuard, PoisonError,
    atomic::{AtomicBool, AtomicU32, Ordering::Relaxed},
};

use http::{HeaderMap, HeaderName, StatusCode};

use super::{Error, home::process_id, message::unique_number};

const SLOT: HeaderName = HeaderName::from_static("quoring-slot");

/// The most slots that are kept for later writes.
const MAX_FREE_SLOTS: usize = 4_096;

/// The writes after which a slot is given up. Nodes allow twice as many.
const MAX_SLOT_WRITES: u32 = 1_000_000_000;

#[derive(Debug, Default)]
pub(super) struct Slots {
    is_offered: AtomicBool,
    /// The process that the free slots belong to.
    process: AtomicU32,
    /// The name of each, and the number of its last write.
    free: Mutex<Vec<(u128, u32)>>,
}

impl Slots {
    fn free(&self) -> MutexGuard<'_, Vec<(u128, u32)>> {
        self.free.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Names a slot in the headers of a write, if slots are offered. Returns its name and the write's number.
    pub(super) fn take(&self, headers: &mut HeaderMap) -> Option<(u128, u32)> {
        if !self.is_offered.load(Relaxed) {
            return None;
        }
        let reused = {
            let (process, mut free) = (process_id(), self.free());
            // After a fork, parent and child would both send write 8 of one slot, and only one would apply.
            if self.process.swap(process, Relaxed) != process {
                free.clear();
            }
            free.pop()
        };
        let (name, last) = reused.unwrap_or_else(|| (unique_number(), 0));
        let value = format!("{name:032x}:{}", last + 1).try_into().expect("digits are a header value");
        headers.insert(SLOT, value);
        Some((name, last + 1))
    }

    /// Notes the end of a write: the headers of its response, or its error.
    pub(super) fn ended(&self, slot: Option<(u128, u32)>, result: Result<&HeaderMap, &Error>) {
        // After any other end, an attempt may still be on its way, and the slot is not used again.
        let is_answered = match result {
            Ok(headers) => {
                self.is_offered.fetch_or(headers.contains_key(SLOT), Relaxed);
                true
            }
            // The cluster may have been replaced by one without slots.
            Err(error) if error.status() == Some(StatusCode::SERVICE_UNAVAILABLE) => {
                self.is_offered.store(false, Relaxed);
                false
            }
            Err(error) => error.is_not_found() || error.is_precondition_failed(),
        };
        if let Some(slot) = slot.filter(|(_, number)| is_answered && *number < MAX_SLOT_WRITES) {
            let mut free = self.free();
            if free.len() < MAX_FREE_SLOTS {
                free.push(slot);
            }
        }
    }
}
