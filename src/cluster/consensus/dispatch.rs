//! Dispatches other nodes' calls to the groups of this node.

use std::sync::Arc;

use bytes::Bytes;
use quoring_api::ids::GroupId;
use raft_store::SnapshotData;
use tokio::time::Instant;

use super::{
    forms::Form,
    group::Group,
    host::Host,
    leadership_check,
    replication::receiver,
    snapshot::incoming::offered_index,
    staleness::READ_INDEX_TIMEOUT,
    types::{AppendRequest, Snapshot},
    wire::{self, Answer, method},
};
use crate::cluster::peer::{Conn, Reply};

impl Host {
    /// Returns whether a peer's call is for a group.
    pub fn handles(method: u8) -> bool {
        method <= method::LAST || method >= method::COMMAND_AHEAD
    }

    /// Handles a peer's call for a group. Calls arrive in order, and this does not block.
    pub fn dispatch(self: &Arc<Self>, from: &Arc<Conn>, method: u8, mut body: Bytes, reply: Reply) {
        if method == method::CONFIRM_LEADERS {
            if let Ok(answer) = leadership_check::answer(self.store(), body) {
                reply.send(answer);
            }
            return;
        }
        if method == method::HEARTBEAT {
            let is_disk_full = self.store().available_bytes() == 0;
            if let Ok(answer) = self.heartbeats.handle(&self.groups, from, &body, is_disk_full) {
                reply.send(answer);
            }
            return;
        }
        let id = match wire::group(&mut body) {
            Ok(id) => id,
            Err(malformed) => return reject(reply, malformed.into()),
        };
        if (method::STATE_REPORT..=method::STATE_CHUNK).contains(&method) {
            return self.handle_state_call(from.peer().node, method, id, body, reply);
        }
        match self.get(id) {
            Some(group) => self.dispatch_to(group, from, method, body, reply),
            None if (method::SNAPSHOT_BEGIN..=method::SNAPSHOT_END).contains(&method)
                && self.note_refill(id) =>
            {
                self.dispatch_refill(id, from, method, body, reply);
            }
            None => {
                self.record_missed(id);
                reject(reply, format!("group {id} is not on this node"));
            }
        }
    }

    fn dispatch_refill(self: &Arc<Self>, id: GroupId, from: &Conn, method: u8, body: Bytes, reply: Reply) {
        let Some(node) = from.peer().node else { return };
        let (snapshots, key) = (&self.incoming_snapshots, (id, node));
        match method {
            method::SNAPSHOT_BEGIN => {
                reply.send(wire::answer(&snapshots.begin(key, &body, self.is_awaited_here(id))));
            }
            method::SNAPSHOT_CHUNK => respond(reply, snapshots.chunk(key, body)),
            _ => {
                let (host, received) = (self.clone(), snapshots.end(key, body));
                respond(reply, async move { host.refill(id, received.await?).await });
            }
        }
    }

    /// Decodes an append of a session, with all its commands.
    fn read_append(&self, from: &Conn, method: u8, mut body: Bytes) -> Answer<(u64, u64, AppendRequest)> {
        let gaps = if method == method::APPEND { Vec::new() } else { wire::gaps(&mut body)? };
        let (session, replicated_index, mut request) = wire::read_append(body)?;
        self.inbox.fill(from.id(), &mut request, &gaps)?;
        Ok((session, replicated_index, request))
    }

    fn dispatch_to(&self, group: Arc<Group>, from: &Conn, method: u8, body: Bytes, reply: Reply) {
        match method {
            method::COMMAND_AHEAD => reply.send(wire::answer(&self.inbox.keep(from, body))),
            method::APPEND | method::APPEND_WITH_GAPS => match self.read_append(from, method, body) {
                Ok((session, replicated_index, request)) => {
                    group.signals.replicated_index.receive(replicated_index, &request);
                    if let Err(why) = group.check_room_for(&request, &self.intake) {
                        return reject(reply, why);
                    }
                    group.sessions.push(&group.raft, &group.follower, from, session, request, reply);
                }
                Err(why) => reject(reply, why),
            },
            method::APPEND_ONE => {
                tokio::spawn(async move {
                    match wire::read_append(body) {
                        Ok((_, replicated_index, request)) => {
                            group.signals.replicated_index.receive(replicated_index, &request);
                            receiver::append_one(&group.raft, &group.follower, request, reply).await;
                        }
                        Err(malformed) => reject(reply, malformed.into()),
                    }
                });
            }
            method::VOTE => {
                let heartbeats = self.heartbeats.clone();
                respond(reply, async move { group.vote(&heartbeats, &body).await });
            }
            method::PRE_VOTE => {
                let heartbeats = self.heartbeats.clone();
                respond(reply, async move { group.pre_vote(&heartbeats, &body).await });
            }
            method::TRANSFER => respond(reply, async move { group.handle_transfer_leader(&body).await }),
            method::TRANSFER_CHECK => respond(reply, async move { group.answer_transfer_check(&body).await }),
            method::READ_INDEX => respond(reply, async move {
                let index = group.read_index(Instant::now() + READ_INDEX_TIMEOUT).await;
                index.map_err(|error| error.to_string())
            }),
            method::SNAPSHOT_BEGIN..=method::SNAPSHOT_END => {
                let Some(node) = from.peer().node else { return };
                let (snapshots, key) = (&self.incoming_snapshots, (group.id, node));
                match method {
                    method::SNAPSHOT_BEGIN => {
                        group.follower.record_offer(offered_index(&body));
                        reply.send(wire::answer(&snapshots.begin(
                            key,
                            &body,
                            self.is_awaited_here(group.id),
                        )));
                    }
                    method::SNAPSHOT_CHUNK => respond(reply, snapshots.chunk(key, body)),
                    _ => {
                        let received = snapshots.end(key, body);
                        tokio::spawn(async move {
                            let install = async {
                                let (vote, staged) = received.await?;
                                let snapshot = Snapshot {
                                    meta: staged.meta().clone(),
                                    snapshot: SnapshotData::Staged(staged),
                                };
                                receiver::install(&group.raft, &group.follower, vote, snapshot).await
                            };
                            let installed = install.await;
                            if installed.is_err() || group.follower.acks.try_ack() {
                                reply.send(wire::answer(&installed));
                            }
                        });
                    }
                }
            }
            _ => reject(reply, "no such method".into()),
        }
    }
}

/// Responds once the answer is there.
fn respond<T: Form>(reply: Reply, answer: impl Future<Output = Answer<T>> + Send + 'static) {
    tokio::spawn(async move { reply.send(wire::answer(&answer.await)) });
}

fn reject(reply: Reply, why: String) {
    reply.send(wire::answer::<()>(&Err(why)));
}
