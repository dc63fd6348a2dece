//! Tokens in the coordinators' state. They are part of the map. The times of their last use are not, so that
//! a use sends no map.

use std::collections::BTreeMap;

use quoring_api::command::Timestamp;

use super::{
    command::Reply,
    state::{Changed, Record, Refusal, State, bootstrapped, bump_epoch},
};
use crate::auth::{Auth, Change, Credential, Rejected, TokenId};

impl State {
    /// Returns when a token was last used.
    pub fn last_used(&self, id: TokenId) -> Option<Timestamp> {
        self.last_used.get(&id).copied()
    }

    pub(super) fn change_auth(
        &mut self,
        by: Option<Credential>,
        change: &Change,
        at: Timestamp,
        changed: &mut Changed,
    ) -> Result<Reply, Refusal> {
        let map = bootstrapped(&mut self.map)?;
        let id_in = |auth: &Auth| Some(auth.tokens.get(change.name()?)?.id);
        let (before, was_enabled) = (id_in(&map.auth), map.auth.enabled);
        map.auth.apply(by, change, at).map_err(|rejected| match rejected {
            Rejected::NotFound => Refusal::NotFound(rejected.to_string()),
            _ => Refusal::Refused(rejected.to_string()),
        })?;
        if let Some(gone) = before.filter(|_| before != id_in(&map.auth)) {
            self.last_used.remove(&gone);
        }
        if let Some(name) = change.name() {
            changed.add(Record::Token(name.to_owned()));
        }
        map.settings_revision += u64::from(map.auth.enabled != was_enabled);
        bump_epoch(map, changed);
        Ok(Reply::Done { epoch: map.epoch })
    }

    pub(super) fn record_uses(
        &mut self,
        uses: &BTreeMap<TokenId, Timestamp>,
        changed: &mut Changed,
    ) -> Result<Reply, Refusal> {
        let map = bootstrapped(&mut self.map)?;
        for token in map.auth.tokens.values() {
            if let Some(at) = uses.get(&token.id).filter(|at| Some(*at) > self.last_used.get(&token.id)) {
                self.last_used.insert(token.id, *at);
                changed.add(Record::Token(token.name.clone()));
            }
        }
        Ok(Reply::Done { epoch: map.epoch })
    }
}
