//! The model's answers to the calls for the coordinators' leader.

use std::sync::Arc;

use bytes::Bytes;
use quoring_api::{
    command::Timestamp,
    error::Error,
    ids::{GroupId, NodeId, Position, WorkerId},
};
use quoring_core::{
    auth::{Change, Credential, Rejected, Token},
    coordinator::standby::Standby,
    coordinator::{
        settings::version::Versions,
        status::{Cluster, Coordinators},
        verification::report::Report,
    },
    ring::restore::Restore,
};
use tokio::time::Instant;

use super::{Model, State};
use crate::cluster::rpc::{
    self, EncodedCall,
    auth::{AuthChanged, ChangeAuth, GetTokens, TokenStatus},
    backup::{ChangeBackup, ChangeSchedule, ForgetBackup, GetBackups, GetScheduleDetails, PreviewSchedule},
    coordinator::{
        ActiveWorker, AddCoordinator, DrainWorker, GetCluster, GetCoordinators, LeaderRpc, ListWorkers,
        MembershipChange, Ping, RemoveCoordinator, RemoveWorker, SplitShard,
    },
    deltas::StandbyUpload,
    load::GetLoad,
    merge::{MergeShards, Merged},
    names::GetIndexes,
    plans::{DryRun, MakePlan},
    restore::Upload,
    settings::{GetSettings, GetVersions, RaiseVersion},
    verify::{GetVerification, StartVerification},
};

impl Model {
    pub(crate) fn requires_tokens(&self) -> Option<bool> {
        self.0.lock().seen.as_ref().map(|map| map.auth.enabled)
    }

    pub(crate) async fn upload(&self, _: u128, _: Upload, _: Instant) -> Result<Restore, Error> {
        unreachable!("the model awaits no restore")
    }

    pub(crate) async fn follow(&self, _: StandbyUpload, _: Instant) -> Result<Option<Standby>, Error> {
        unreachable!("the model awaits no restore")
    }

    pub(crate) async fn coordinate<R: LeaderRpc>(&self, request: R, _: Instant) -> Result<R::Reply, Error> {
        self.begin().await;
        let reply = self.0.lock().answer(&EncodedCall::new(&request), self.1.now())?;
        rpc::decode_reply::<R>(&reply)
    }
}

impl State {
    fn answer(&mut self, call: &EncodedCall, now: Timestamp) -> Result<Bytes, Error> {
        self.coordinators.clone()?;
        rpc::dispatch!(call, {
            Ping(Ping { id, addr }) => {
                self.pings.insert(id, addr);
                Ok(())
            },
            ListWorkers(_) => {
                let pings = self.pings.iter();
                Ok(pings.map(|(id, addr)| ActiveWorker { id: id.clone(), addr: addr.clone() }).collect())
            },
            StartVerification(_) => Ok(Report::default()),
            GetVerification(_) => Ok(Report { done: true, ..Report::default() }),
            GetCluster(_) => Ok(self.cluster()),
            DrainWorker(DrainWorker { id, draining }) => self.drain(id, draining),
            RemoveWorker(RemoveWorker { id }) => {
                if self.draining.remove(&id) {
                    Ok(())
                } else {
                    Err(Error::Refused(format!("worker {id} holds the last majority of a shard")))
                }
            },
            GetCoordinators(_) => {
                let members = [(NodeId(1), "127.0.0.1:7001".to_owned())].into();
                Ok(Coordinators { members, settled: true, ..coordinators() })
            },
            AddCoordinator(AddCoordinator { addr }) => match addr.as_str() {
                "127.0.0.1:7001" => Err(Error::Refused(format!("{addr} is a member already"))),
                _ => Ok(MembershipChange { node: NodeId(9), addr, replaces: None }),
            },
            RemoveCoordinator(RemoveCoordinator { which }) => match which.as_str() {
                "1" => Err(Error::Refused("coordinator 1 is the last one".into())),
                "127.0.0.1:7009" => Ok(MembershipChange { node: NodeId(9), addr: which, replaces: None }),
                _ => Err(Error::NotFound(format!("there is no coordinator {which}"))),
            },
            SplitShard(SplitShard { group, at }) => match (group, at.unwrap_or(Position(8))) {
                (GroupId(1), Position(0)) => Err(Error::Refused("a shard is split behind its start".into())),
                (GroupId(1), at) => Ok((GroupId(9), at)),
                _ => Err(Error::NotFound(format!("there is no shard {group}"))),
            },
            MergeShards(MergeShards { group: id, .. }) => {
                Ok(Merged { id, with: GroupId(2), into: GroupId(9), bytes: 0, frozen_ms: 0 })
            },
            GetLoad(_) => Ok(Default::default()),
            GetIndexes(_) => Ok(Vec::new()),
            GetScheduleDetails(_) => Ok(Default::default()),
            ChangeSchedule(_) => Ok(Default::default()),
            PreviewSchedule(_) => Ok(Vec::new()),
            GetBackups(_) => Ok(Vec::new()),
            ChangeBackup(_) => Err(Error::NotFound("there is no such backup".into())),
            ForgetBackup(_) => Err(Error::NotFound("there is no such backup".into())),
            GetSettings(_) => Ok((1, self.real.as_ref().unwrap().settings_in_force())),
            MakePlan(_) => Err(Error::NotFound("there is no such node".into())),
            DryRun(_) => Err(Error::NotFound("there is no such node".into())),
            GetVersions(_) => Ok(Versions { version: self.cluster().version, nodes: Vec::new() }),
            RaiseVersion(_) => Err(Error::Refused("a node does not answer".into())),
            ChangeAuth(ChangeAuth { by, change }) => self.change_auth(by, &change, now),
            GetTokens(GetTokens { name }) => Ok(self.tokens(name.as_deref())),
            _ => panic!("the model has no answer to method {}", call.method),
        })
    }

    fn change_auth(
        &mut self,
        by: Option<Credential>,
        change: &Change,
        now: Timestamp,
    ) -> Result<AuthChanged, Error> {
        let map = Arc::make_mut(self.real.as_mut().unwrap());
        map.auth.apply(by, change, now).map_err(|rejected| match rejected {
            Rejected::NotFound => Error::NotFound(rejected.to_string()),
            _ => Error::Refused(rejected.to_string()),
        })?;
        self.seen = self.real.clone();
        Ok(AuthChanged { token: self.tokens(change.name()).pop(), unreached: Vec::new() })
    }

    fn tokens(&self, name: Option<&str>) -> Vec<TokenStatus> {
        let tokens = self.real.as_ref().unwrap().auth.tokens.values();
        let wanted = tokens.filter(|token| name.is_none_or(|name| token.name == name));
        wanted.map(|token| TokenStatus { token: Token::clone(token), last_used: None }).collect()
    }

    fn cluster(&self) -> Cluster {
        let map = self.real.as_ref().unwrap();
        Cluster {
            epoch: map.epoch,
            cluster: map.cluster,
            name: map.settings.name.clone(),
            version: map.settings.version,
            pending: Default::default(),
            coordinators: coordinators(),
            workers: Vec::new(),
            shards: Vec::new(),
            moves: Vec::new(),
            backups: Vec::new(),
        }
    }

    fn drain(&mut self, id: WorkerId, draining: bool) -> Result<(), Error> {
        let known = self.real.as_ref().unwrap().workers.values().any(|worker| worker.id == id);
        if !known {
            return Err(Error::NotFound(format!("there is no worker {id}")));
        }
        if draining && self.draining.len() == 2 {
            return Err(Error::Refused("there is nowhere to go".into()));
        }
        if draining {
            self.draining.insert(id);
        } else {
            self.draining.remove(&id);
        }
        Ok(())
    }
}

fn coordinators() -> Coordinators {
    Coordinators { leader: Some(NodeId(1)), term: 2, ..Coordinators::default() }
}
