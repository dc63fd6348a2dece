//! Decides whether a token may use the session of another token. Consul's users replace a token by making a
//! new one and reloading their program, which goes on with its session.
//!
//! A token may do so if it has the same permissions as the session's own token, or if it may write every key
//! that the session holds. Neither gives it new power, because it could free those keys by deleting them. The
//! second rule also works after the old token is revoked.
//!
//! The session becomes the caller's own only if its token has equal permissions or is revoked, so a valid
//! token never loses its session. The new token can then go on after the session has released its last key.

use std::collections::BTreeSet;

use quoring_api::{format::ClusterVersion, names::NameRange};
use quoring_core::{
    auth::{DataRight, Rights},
    shard::consul::{Access, Answer, Change, Op, Question, Verb, Write},
};

use super::{answers, datacenter::Datacenter, room};
use crate::http::{error::Problem, routing::request::Call};

/// What the caller may do with a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Claim {
    Nothing,
    Use,
    Own,
}

/// Returns whether the caller may use a session. Anybody may learn that a session has ended.
pub(super) async fn may_use(call: &Call, datacenter: &Datacenter, id: &str) -> Result<bool, Problem> {
    Ok(claim(call, datacenter, id).await? != Claim::Nothing)
}

async fn claim(call: &Call, datacenter: &Datacenter, id: &str) -> Result<Claim, Problem> {
    let all = Access::default();
    let owner = match room::read(call, datacenter, &all, &Question::Sessions(NameRange::of_name(id)), 0)
        .await?
        .answer
    {
        Answer::Sessions(_, found) => found.first().and_then(|session| session.spec.owner),
        other => return Err(answers::problem(&other)),
    };
    let (Some(owner), Some(caller)) = (owner, call.caller.token()) else { return Ok(Claim::Use) };
    let map = call.backend().require_map()?;
    let owner = map.auth.tokens.values().find(|token| token.id == owner);
    let includes = |one: &Rights, other: &Rights| other.grants().iter().all(|it| one.grants().contains(it));
    let claim = if owner.is_none_or(|owner| {
        includes(&owner.rights, &caller.rights) && includes(&caller.rights, &owner.rights)
    }) {
        Claim::Own
    } else {
        Claim::Use
    };
    if owner.is_some_and(|owner| includes(&caller.rights, &owner.rights)) {
        return Ok(claim);
    }
    if map.settings.version < ClusterVersion::SERVED_TIME {
        return Ok(Claim::Nothing);
    }
    let may_write = |key: &String| datacenter.check(&call.caller, DataRight::Write, Some(key)).is_ok();
    match room::read(call, datacenter, &all, &Question::HeldKeys(id.to_owned()), 0).await?.answer {
        Answer::Names(_, held) if !held.is_empty() && held.iter().all(may_write) => Ok(claim),
        Answer::Names(..) => Ok(Claim::Nothing),
        other => Err(answers::problem(&other)),
    }
}

/// Returns whether the caller may use a session, and hands the session over if the caller may own it.
pub(super) async fn take_over(call: &Call, datacenter: &Datacenter, id: &str) -> Result<bool, Problem> {
    let claim = claim(call, datacenter, id).await?;
    if let Some(token) = call.caller.id().filter(|_| claim == Claim::Own)
        && call.require_version(ClusterVersion::SERVED_TIME).is_ok()
    {
        let write = Write::new(&datacenter.name, Access::default(), Change::HandOver(id.to_owned(), token));
        call.backend().write_consul(write, call.deadline).await?;
    }
    Ok(claim != Claim::Nothing)
}

/// Returns whether the caller may use all sessions that a transaction names. It takes over those that lock or
/// unlock.
pub(super) async fn may_use_all(call: &Call, datacenter: &Datacenter, ops: &[Op]) -> Result<bool, Problem> {
    let (mut taken, mut checked) = (BTreeSet::new(), BTreeSet::new());
    for op in ops {
        let is_allowed = match &op.verb {
            Verb::Lock(_, id) | Verb::Unlock(_, id) if taken.insert(id) => {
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
