//! The script commands for the coordinator group's own membership.

use quoring_api::ids::{NodeId, StoreId};
use quoring_core::coordinator::{
    command::Command,
    membership::{self, Membership},
    status,
};
use uuid::Uuid;

use super::{Coordinators, Words, nodes};

fn store(words: &mut Words<'_>) -> StoreId {
    StoreId(Uuid::from_u128(words.named_number("store").unwrap_or(1).into()))
}

impl Coordinators {
    pub(super) fn change_membership(&mut self, line: &str, words: &mut Words<'_>) -> String {
        let expected_members = match words.named("among") {
            Some(list) => nodes(list).into_iter().collect(),
            None => {
                self.state.map().map(|map| map.coordinators.keys().copied().collect()).unwrap_or_default()
            }
        };
        let command = if line.starts_with("add") {
            let addr = words.next().to_owned();
            Command::AddCoordinator { addr, store: store(words), expected_members }
        } else if line.starts_with("move") {
            let (node, addr) = (NodeId(words.number()), words.next().to_owned());
            Command::MoveCoordinator { node, store: store(words), addr }
        } else {
            Command::RemoveCoordinator { node: NodeId(words.number()), expected_members }
        };
        self.apply(&command)
    }

    pub(super) fn group(&mut self, words: &mut Words<'_>) -> String {
        let voters = nodes(words.next());
        let list = |words: &mut Words<'_>, name| words.named(name).map(nodes);
        let alive = list(words, "alive").unwrap_or_else(|| voters.clone());
        self.observed.membership = Membership {
            learners: list(words, "learners").unwrap_or_default().into_iter().collect(),
            change_pending: words.named("change_pending") == Some("yes"),
            heard: list(words, "heard").unwrap_or_else(|| alive.clone()).into_iter().collect(),
            alive: alive.into_iter().collect(),
            voters: voters.into_iter().collect(),
        };
        String::new()
    }

    pub(super) fn changes(&self) -> String {
        let changes = status::coordinators(self.map(), &self.observed).changes;
        let shown: Vec<_> = changes.iter().map(|of| format!("{} {:?}", of.node, of.change)).collect();
        if shown.is_empty() { "none".to_owned() } else { shown.join(", ") }
    }

    pub(super) fn may_add_coordinator(&self, words: &mut Words<'_>) -> String {
        let store = store(words);
        match membership::may_add(self.map(), &self.observed.membership, words.next(), store) {
            Ok(None) => "yes".to_owned(),
            Ok(Some(old)) => format!("yes, replacing {old}"),
            Err(sentence) => format!("no: {sentence}"),
        }
    }
}
