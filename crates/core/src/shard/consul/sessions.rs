//! Begins, renews and ends sessions on a draft.

use std::ops::ControlFlow;

use quoring_api::{
    command::{Timestamp, Version},
    names::NameRange,
};

use super::{
    draft::Draft,
    layout::{self, Kind, SessionRecord},
    request::{Access, Answer, Limit, MAX_CONSUL_SESSIONS, SessionSpec},
};
use crate::{
    auth::TokenId,
    shard::view::{Fatal, View},
};

/// The longest lock delay that counts, milliseconds.
const MAX_LOCK_DELAY_MS: u64 = 60_000;

fn no_session() -> Answer {
    Answer::Sessions(0, Vec::new())
}

impl<V: View + ?Sized> Draft<'_, V> {
    pub(super) fn create_session(&mut self, id: &str, spec: &SessionSpec) -> Result<Answer, Fatal> {
        let (_, count) = self.row.session_count(&self.cells)?;
        if count >= MAX_CONSUL_SESSIONS {
            return Ok(Answer::Exceeds(Limit::Sessions));
        }
        if self.session(id)?.is_some() {
            return Ok(Answer::Forbidden);
        }
        let record = SessionRecord { spec: spec.clone(), create_index: self.version, held_keys: 0 };
        self.put(Kind::Session, id, &record);
        self.put(Kind::SessionCount, "", &(count + 1));
        Ok(self.renew(id, record))
    }

    pub(super) fn renew_session(&mut self, id: &str, access: &Access) -> Result<Answer, Fatal> {
        Ok(match self.session(id)? {
            None => no_session(),
            Some(record) if access.allows(&record) => self.renew(id, record),
            Some(_) => Answer::Forbidden,
        })
    }

    fn renew(&mut self, id: &str, record: SessionRecord) -> Answer {
        if record.spec.ttl_ms > 0 {
            self.put(Kind::Renewal, id, &record.spec.ttl_ms);
        }
        Answer::Sessions(0, vec![record.into_session(id)])
    }

    pub(super) fn hand_over_session(&mut self, id: &str, token: TokenId) -> Result<Answer, Fatal> {
        if let Some(mut record) = self.session(id)?.filter(|record| record.spec.owner.is_some()) {
            record.spec.owner = Some(token);
            self.put(Kind::Session, id, &record);
            // The lists of both tokens change.
            self.put(Kind::SessionCount, "", &self.row.session_count(&self.cells)?.1);
        }
        Ok(no_session())
    }

    pub(super) fn expire_session(&mut self, id: &str, renewal: Version) -> Result<Answer, Fatal> {
        match self.row.get::<u64>(&self.cells, Kind::Renewal, id)? {
            Some((last, _)) if last == renewal => self.end_session(id, &Access::default()),
            _ => Ok(no_session()),
        }
    }

    pub(super) fn end_session(&mut self, id: &str, access: &Access) -> Result<Answer, Fatal> {
        let Some(record) = self.session(id)? else { return Ok(no_session()) };
        if !access.allows(&record) {
            return Ok(Answer::Forbidden);
        }
        let (_, count) = self.row.session_count(&self.cells)?;
        self.put(Kind::SessionCount, "", &count.saturating_sub(1));
        self.remove(Kind::Session, id);
        self.remove(Kind::Renewal, id);
        let (prefix, mut held) = (layout::holding(id, ""), Vec::new());
        self.row.scan(&self.cells, Kind::Holding, &[NameRange::of_prefix(&prefix)], |name, _, _| {
            held.push(name[prefix.len()..].to_owned());
            Ok(ControlFlow::Continue(()))
        })?;
        let delay_ms = record.spec.lock_delay_ns.div_ceil(1_000_000).min(MAX_LOCK_DELAY_MS);
        for key in &held {
            match self.key(key)? {
                Some((_, held)) if record.spec.deletes => self.delete_key(key, &held)?,
                Some((_, held)) => self.release_key(key, held)?,
                None => return Err(Fatal("a Consul session holds a key that does not exist".into())),
            }
            if delay_ms > 0 {
                self.put_bytes(Kind::Delay, key, &[], Some(Timestamp(self.now.0.saturating_add(delay_ms))));
            }
        }
        Ok(Answer::Sessions(0, vec![record.into_session(id)]))
    }
}
