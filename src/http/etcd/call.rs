//! A call that has been admitted: who has sent it, to which keyspace, and what the caller may do there.

use std::{sync::Arc, time::Duration};

use quoring_api::ids::NodeId;
use quoring_core::{
    auth::{Caller, DataRight, Rights},
    ring::map::IndexedMap,
    shard::etcd::{self, Revision},
};
use quoring_etcd::ResponseHeader;
use tokio::time::Instant;

use super::{method::Method, share::Share, status::Status};
use crate::http::{
    audit::record::Audit, context::Gateway, dialed::Dialed, error::Kind, keyspace_tokens::only_keyspace,
    quotas::account::Account, routing::access, server::signals::ClientConnection,
};
use crate::runtime::deadline::{Deadline as _, TENTH};

/// The keyspace of a client that has neither a token nor a certificate.
const DEFAULT_KEYSPACE: &str = "default";
/// The term in every answer. A shard's own term begins anew after a merge, and clients expect none to fall.
pub(super) const RAFT_TERM: u64 = 1;
/// The version of etcd whose API is served. Kubernetes chooses its features by it, and kubeadm has a lowest
/// one.
pub(super) const ETCD_VERSION: &str = "3.5.30";
/// The most that is kept of a client's time, so that it still waits when it is told what became of its call.
const STATUS_TIME: Duration = Duration::from_secs(1);

pub(super) struct Call<'c> {
    pub(super) gateway: &'c Gateway,
    pub(super) client: &'c ClientConnection,
    /// The address by which the client has come. Only `MemberList` has it.
    pub(super) dialed: Option<Box<Dialed>>,
    pub(super) audit: &'c Audit,
    pub(super) method: Method,
    pub(super) caller: Caller,
    /// Whether the caller has logged in, and can do so again.
    pub(super) has_login: bool,
    pub(super) share: Arc<Share>,
    /// Whether a change of `keyspace_certificates` may send the client to another keyspace.
    pub(super) follows_rules: bool,
    pub(super) node: NodeId,
    /// The time for one answer of the shard.
    pub(super) timeout: Duration,
    /// When the client gives up, if it has said so.
    pub(super) deadline: Option<Instant>,
    /// Whether a stream ends when its shard has no leader.
    pub(super) needs_leader: bool,
}

impl Call<'_> {
    /// Returns when the call has to end, if its client has a deadline.
    pub(super) fn last_moment(&self) -> Option<Instant> {
        self.deadline.map(|end| end.keeping(TENTH).max(end - STATUS_TIME))
    }

    pub(super) fn header(&self, revision: Revision) -> ResponseHeader {
        let (cluster_id, member_id) = (self.share.cluster_id, self.node.0);
        ResponseHeader { cluster_id, member_id, revision, raft_term: RAFT_TERM }
    }

    /// Checks a permission by the token as it is now. Returns the token's account, if it has limits.
    pub(super) fn authorize(&self, right: DataRight) -> Result<Option<Arc<Account>>, Status> {
        let (mut caller, table) = (self.caller.clone(), &self.share.table);
        access::renew(self.gateway, &mut caller).map_err(|problem| match self.caller.token() {
            Some(_) if self.has_login && problem.kind == Kind::Unauthorized => Status::WRONG_TOKEN,
            Some(_) => Status::from(problem),
            None => Status::UNAVAILABLE.because("the cluster has begun to require tokens"),
        })?;
        if self.follows_rules
            && let Some(map) = self.gateway.backend.map()
            && assigned(&map, self.client).or(self.client.subject.as_deref()) != Some(self.share.name())
        {
            return Err(Status::UNAVAILABLE.because("the certificate now belongs to another keyspace"));
        }
        access::check(
            &caller,
            |rights| rights.allows_table(right, table),
            || format!("'{right}' on table {table:?}"),
        )?;
        Ok(self.gateway.accounts.of(&caller, &self.gateway.backend))
    }
}

/// Returns the keyspace that a rule gives to a client's certificate. Where tokens are required, a certificate
/// without a token of its own then stands for the keyspace's token, if that is for this keyspace alone.
pub(super) fn assigned<'m>(map: &'m IndexedMap, client: &ClientConnection) -> Option<&'m str> {
    let (name, auth) = (client.subject.as_deref()?, &map.auth);
    let keyspace = map.all_settings().keyspaces.assigned(name, auth.enabled)?;
    let has_token =
        || auth.tokens.get(keyspace).is_some_and(|it| only_keyspace(&it.rights) == Some(keyspace));
    (!auth.enabled || !auth.tokens.contains_key(name) && has_token()).then_some(keyspace)
}

/// Returns the keyspace of a caller with the permissions of its token, and the common name of its
/// certificate.
pub(super) fn keyspace_of<'a>(
    rights: Option<&'a Rights>,
    subject: Option<&'a str>,
) -> Result<&'a str, Status> {
    let name = match rights {
        Some(rights) => only_keyspace(rights).ok_or_else(|| {
            Status::DENIED.because(
                "the token needs permissions for exactly one whole table etcd/NAME; `quoring keyspace create` makes \
                 such a token",
            )
        })?,
        None => subject.unwrap_or(DEFAULT_KEYSPACE),
    };
    if etcd::is_name(name) {
        return Ok(name);
    }
    Err(Status::DENIED.because(format!(
        "the token's table or the certificate's common name gives '{name:.80}', which is no name of a keyspace"
    )))
}

#[cfg(test)]
mod tests {
    use quoring_core::auth::{Grant, Pattern};

    use super::*;

    #[test]
    fn a_token_names_exactly_one_whole_keyspace() {
        let of = |grants: &[(&str, &str)]| {
            let grants = grants.iter().map(|(table, rows)| Grant::Data {
                table: Pattern::new(*table).unwrap(),
                rows: Pattern::new(*rows).unwrap(),
                can: [DataRight::Read].into(),
            });
            keyspace_of(Some(&Rights::new(grants.collect()).unwrap()), Some("b")).ok().map(str::to_owned)
        };
        assert_eq!(of(&[("etcd/a", "*"), ("kv*", "*"), ("etcd/a", "*"), ("etcd/b", "x*")]).unwrap(), "a");
        for other in ["*", "et*", "etcd/*", "etcd/a*", "etcd/b"] {
            assert_eq!(of(&[("etcd/a", "*"), (other, "*")]), None, "{other}");
        }
        assert_eq!([of(&[]), of(&[("etcd/a", "x*")]), of(&[("etcd/a/b", "*")])], [None, None, None]);
        let by_name = [None, Some("b"), Some("a b"), Some("")].map(|subject| keyspace_of(None, subject).ok());
        assert_eq!(by_name, [Some("default"), Some("b"), None, None]);
    }
}
