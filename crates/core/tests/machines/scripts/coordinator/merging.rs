//! The commands about merges.

use std::collections::BTreeMap;

use quoring_api::ids::{Epoch, GroupId};
use quoring_core::coordinator::{
    command::{Command, MergeEvent},
    verification::runs::{Event, Outcome, Verdict},
};

use super::{Coordinators, Words, position};

impl Coordinators {
    pub(super) fn merge(&mut self, words: &mut Words<'_>) -> String {
        let epoch = words.named_number("epoch").map_or(self.map().epoch, Epoch);
        self.apply(&Command::Merge(match words.next() {
            "begin" => MergeEvent::Begin { epoch, group: GroupId(words.number()) },
            "commit" => MergeEvent::Commit(epoch),
            "abort" => MergeEvent::Abort(epoch),
            other => panic!("no such step: {other}"),
        }))
    }

    pub(super) fn retired(&self) -> String {
        format!("{:?}", Vec::from_iter((0..100).filter(|group| self.state.is_retired(GroupId(*group)))))
    }

    pub(super) fn verdict(&mut self, words: &mut Words<'_>) -> String {
        let start = position(words.next());
        let outcome: Outcome = serde_json::from_value(words.next().into()).unwrap();
        self.apply(&Command::Verify(Event::Judge(
            start,
            Verdict { outcome, ..Verdict::of(1, 1, &BTreeMap::new()) },
        )))
    }
}
