//! A command whose puts expire at a point in time.
//!
//! A shard knows only TTLs, and counts them from its own entry. Each attempt therefore carries the time that
//! is left then. For example, a put expires in 10 s, and waits 2 s for an election. The new leader gets a TTL
//! of 8 s.

use bytes::Bytes;
use quoring_api::command::{Action, Command, Timestamp};
use quoring_core::shard::request::encode_command;

pub(super) struct Expiring {
    pub(super) command: Command,
    pub(super) birth: Option<Timestamp>,
    pub(super) expires_at: Timestamp,
}

impl Expiring {
    /// Encodes the command for an attempt at this time.
    pub(super) fn encode(&self, now: Timestamp) -> Bytes {
        let left_ms = self.expires_at.0.saturating_sub(now.0);
        let mut command = self.command.clone();
        for op in command.writes.iter_mut().flat_map(|write| &mut write.ops) {
            if let Action::Put { value, .. } = &mut op.action {
                value.ttl_ms = Some(value.ttl_ms.map_or(left_ms, |ttl_ms| ttl_ms.min(left_ms)));
            }
        }
        encode_command(&command, self.birth)
    }
}
