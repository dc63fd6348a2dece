//! The command for workers that join.

use quoring_api::ids::{Incarnation, NodeId, StoreId};
use quoring_core::coordinator::command::Command;
use uuid::Uuid;

use super::{super::Words, Coordinators};

impl Coordinators {
    pub(super) fn join(&mut self, words: &mut Words<'_>) -> String {
        let id = words.next();
        let command = Command::Join {
            id: id.parse().unwrap(),
            store: StoreId(Uuid::from_u128(words.named_number("store").unwrap_or(1).into())),
            addr: words.named("addr").map_or_else(|| format!("{id}:8000"), str::to_owned),
            zone: words.named("zone").map(str::to_owned),
            node: words.named_number("node").map(NodeId),
            replace: (words.named("replace") == Some("yes")).then(|| self.map().epoch),
            incarnation: Incarnation {
                id: words.named_number("incarnation").unwrap_or(1),
                durable_seq: words.named_number("durable_seq").unwrap_or(1),
            },
        };
        self.apply(&command)
    }
}
