//! Decides whether a token may use the session of another token. Consul's users replace a token by making a
//! new one and reloading their program, which goes on with its session.
//!
//! A token may do so if it has the same permissions as the session's own token, or if it may write every key
//! that the session holds. Neither gives it new power, because it could free those keys by deleting them. The
//! second rule also works after the old token is revoked.

use std::collections::BTreeSet;

use quoring_api::{format::ClusterVersion, names::NameRange};
use quoring_core::{
    auth::DataRight,
    shard::consul::{Access, Answer, Change, Op, Question, Verb, Write},
};

use super::{answers, datacenter::Datacenter, room};
use crate::http::{error::Problem, routing::request::Call};

/// Returns whether the caller may use a session. Anybody may learn that a session has ended.
pub(super) async fn may_use(call: &Call, datacenter: &Datacenter, id: &str) -> Result<bool, Problem> {
    let all = Access::default();
    let owner = match room::read(call, datacenter, &all, &Question::Sessions(NameRange::of_name(id)), 0)
        .await?
        .answer
    {
        Answer::Sessions(_, found) => found.first().and_then(|session| session.spec.owner),
        other => return Err(answers::problem(&other)),
    };
    let (Some(owner), map) = (owner, call.backend().require_map()?) else { return Ok(true) };
    let grants = map.auth.tokens.values().find(|token| token.id == owner).map(|token| token.rights.grants());
    if grants.is_some_and(|grants| call.caller.may(|own| grants.iter().all(|it| own.grants().contains(it)))) {
        return Ok(true);
    }
    if map.settings.version < ClusterVersion::SERVED_TIME {
        return Ok(false);
    }
    let may_write = |key: &String| datacenter.check(&call.caller, DataRight::Write, Some(key)).is_ok();
    match room::read(call, datacenter, &all, &Question::HeldKeys(id.to_owned()), 0).await?.answer {
        Answer::Names(_, held) => Ok(!held.is_empty() && held.iter().all(may_write)),
        other => Err(answers::problem(&other)),
    }
}

/// Returns whether the caller may use a session, which then becomes its own. The session thus stays usable if
/// it releases its last key after the old token is revoked.
pub(super) async fn take_over(call: &Call, datacenter: &Datacenter, id: &str) -> Result<bool, Problem> {
    let may_use = may_use(call, datacenter, id).await?;
    if let Some(token) = call.caller.id().filter(|_| may_use)
        && call.require_version(ClusterVersion::SERVED_TIME).is_ok()
    {
        let write = Write::new(&datacenter.name, Access::default(), Change::HandOver(id.to_owned(), token));
        call.backend().write_consul(write, call.deadline).await?;
    }
    Ok(may_use)
}

/// Returns whether the caller may use all sessions that a transaction names. It takes over those that lock or
/// unlock.
pub(super) async fn may_use_all(call: &Call, datacenter: &Datacenter, ops: &[Op]) -> Result<bool, Problem> {
    let mut checked = BTreeSet::new();
    for op in ops {
        let is_allowed = match &op.verb {
            Verb::Lock(_, id) | Verb::Unlock(_, id) if checked.insert(id) => {
                take_over(call, datacenter, id).await?
            }
            Verb::CheckSession(id) if checked.insert(id) => may_use(call, datacenter, id).await?,
            _ => true,
        };
        if !is_allowed {
            return Ok(false);
        }
    }
    Ok(true)
}
