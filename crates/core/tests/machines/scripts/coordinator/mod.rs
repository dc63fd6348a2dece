//! The scripts of the coordinators' state machine and of the plan.
//!
//! ```text
//! bootstrap [replication=N] [shards=N] [split_size=BYTES] [coordinators=N] [cluster=N]
//! join ID [store=N] [addr=ADDR] [zone=ZONE] [node=N] [replace=yes] [incarnation=N] [durable_seq=N]
//! ping ID ADDR [forget=ID], drain ID [epoch=N], undrain ID, remove ID [epoch=N], initialized GROUP…
//! split GROUP POSITION [epoch=N]           in hex
//! merge begin GROUP, merge commit, merge abort, each [epoch=N]; may merge GROUP
//! retired, verdict POSITION OUTCOME        the groups to wipe after merges; a comparison of replicas
//! place [epoch=N] START:NODE,NODE… …      START: the shard's number, from 1; new ones: START:new:NODE,…
//! add-coordinator ADDR [store=N] [among=N,…]    adds a coordinator
//! remove-coordinator NODE [among=N,…]      removes one; among: the expected members, by default the map's
//! move-coordinator NODE ADDR [store=N]     changes a coordinator's address
//! group VOTERS [learners=N,…] [change_pending=yes] [alive=N,…]    as its leader sees it; alive: VOTERS
//! changes                                  coordinators that are being added or removed
//! may add-coordinator ADDR [store=N], may remove-coordinator NODE
//! may drain ID, may remove ID, may replace ID
//! map, status                              the map; the state shown by GET /cluster
//!
//! active NODE…, silent MS NODE…            workers as last heard
//! unheard NODE…, pinged NODE…              not heard yet by a newly elected leader; heard by pings only
//! heard ID…                                ids that only ping
//! clock NODE MS, unfit NODE, room NODE BYTES    clock offset (0: right); disk unfit to lead; free space
//! incomplete NODE, copies NODE [GROUP…]    its state is being rebuilt; its replicas, told under this map
//! coordinates NODE [no]                    a worker with or without a replica of the coordinator group
//! full [NODE…]                             the workers whose disks have been full for replace_after
//! unsplit GROUP MS                         a split for its size failed this long ago
//! waited MS                                how long the first worker has waited
//! lead NODE GROUP…                         sets the groups' leader; voters and learners stay
//! voters GROUP NODE,…, learners GROUP NODE,…, leaderless GROUP…
//! changing GROUP…                          their latest members are not committed yet
//! size GROUP BYTES [old]                   size of its arc in the map; old: before the last split
//! plan [moves=N] [per_worker=N] [transfers=N]     shows the next steps
//! act …                                    shows them, and applies the proposed commands
//! settle                                   every shard adopts the members in the map, and its primary leads
//!                                          if it has no leader among them; live workers tell their replicas
//! run …                                    plans, applies and settles until no step is left
//! ```
//! After every command the state is decoded again from its records, and the records reported as changed are
//! enough to keep a copy current.

mod joining;
mod membership;
mod merging;
mod observing;
mod showing;

use std::{collections::BTreeMap, fmt::Write as _, sync::Arc};

use quoring_api::{
    command::Timestamp,
    ids::{ClusterId, Epoch, GroupId, NodeId, Position, StoreId},
};
use quoring_core::{
    config::{Partitioner, Settings},
    coordinator::{
        command::{Command, Reply},
        leave, membership as coordinators,
        observed::Observed,
        plan::{self, Step},
        state::{Changed, State},
    },
    ring::map::{ClusterMap, Coordinator, Shard},
};
use uuid::Uuid;

use super::Words;

#[derive(Default)]
struct Coordinators {
    state: State,
    /// The records as they would be on disk.
    disk: BTreeMap<Vec<u8>, Vec<u8>>,
    observed: Observed,
    setbacks: plan::Setbacks,
    at: u64,
}

#[test]
fn coordinator() {
    super::run("coordinator", Coordinators::default, Coordinators::command);
}

#[test]
fn plan() {
    super::run("plan", Coordinators::default, Coordinators::command);
}

impl Coordinators {
    fn command(&mut self, line: &str) -> String {
        self.at += 1_000;
        let mut words = Words::new(line);
        match words.next() {
            "bootstrap" => self.bootstrap(&mut words),
            "join" => self.join(&mut words),
            "ping" => {
                let (id, addr) = (words.next().parse().unwrap(), words.next().to_owned());
                let forget = words.named("forget").into_iter().map(|id| id.parse().unwrap()).collect();
                self.apply(&Command::Ping { id, addr, forget })
            }
            "place" => self.place(&mut words),
            "split" => {
                let (group, at) = (GroupId(words.number()), position(words.next()));
                let epoch = words.named_number("epoch").map_or_else(|| self.map().epoch, Epoch);
                self.apply(&Command::Split { epoch, group, at })
            }
            "merge" => self.merge(&mut words),
            "retired" => self.retired(),
            "verdict" => self.verdict(&mut words),
            "initialized" => {
                let groups = words.rest().iter().map(|group| GroupId(group.parse().unwrap())).collect();
                self.apply(&Command::MarkInitialized { groups })
            }
            "drain" | "undrain" => {
                let (draining, worker) = (line.starts_with("drain"), words.next().parse().unwrap());
                // There is no map before the bootstrap.
                let present = self.state.map().map_or_else(Epoch::default, |map| map.epoch);
                let epoch = words.named_number("epoch").map_or(present, Epoch);
                self.apply(&Command::Drain { worker, draining, epoch })
            }
            "remove" => {
                let worker = words.next().parse().unwrap();
                let epoch = words.named_number("epoch").map_or_else(|| self.map().epoch, Epoch);
                self.apply(&Command::Remove { worker, epoch })
            }
            "add-coordinator" | "remove-coordinator" | "move-coordinator" => {
                self.change_membership(line, &mut words)
            }
            "group" => self.group(&mut words),
            "changes" => self.changes(),
            "map" => self.show_map(),
            "status" => self.show_status(),
            "may" => self.may(&mut words),
            "plan" => show_steps(&self.steps(&mut words)),
            "act" => {
                let steps = self.steps(&mut words);
                show_steps(&steps) + &self.act(&steps)
            }
            "run" => self.run_plan(&mut words),
            "settle" => {
                self.settle();
                String::new()
            }
            verb => {
                self.observe(verb, &mut words);
                String::new()
            }
        }
    }

    fn apply(&mut self, command: &Command) -> String {
        let before = self.state.clone();
        let (reply, changed) = self.state.apply(command, Timestamp(self.at));
        for record in changed.iter() {
            match self.state.write(record) {
                (key, Some(value)) => self.disk.insert(key, value),
                (key, None) => self.disk.remove(&key),
            };
        }
        assert_eq!(self.state.records().collect::<BTreeMap<_, _>>(), self.disk, "after {command:?}");
        assert_eq!(State::from_records(&self.disk).unwrap(), self.state, "after {command:?}");
        if let Some(map) = self.state.map() {
            assert_eq!(map.check(), Ok(()), "after {command:?}");
            let epoch = |state: &State| state.map().map(|map| map.epoch);
            if epoch(&before) != epoch(&self.state) {
                self.observed.replicas.clear();
            }
            assert_eq!(epoch(&before) != epoch(&self.state), before.map() != self.state.map());
            assert_eq!(changed.map_changed(), before.map() != self.state.map());
        }
        let shown = match reply {
            Reply::Done { epoch } => format!("done, epoch {epoch}"),
            Reply::Joined { node, epoch, .. } => format!("joined as node {node}, epoch {epoch}"),
            Reply::Refused(sentence) => format!("refused: {sentence}"),
            Reply::NotFound(sentence) => format!("unknown: {sentence}"),
            Reply::RolledBack { durable_seq } => format!("rolled back: the store was at {durable_seq}"),
            Reply::Split { shard, epoch } => format!("split off shard {shard}, epoch {epoch}"),
        };
        format!("{shown}\n{}", show_changed(&changed))
    }

    fn bootstrap(&mut self, words: &mut Words<'_>) -> String {
        let settings = Settings {
            name: "demo".to_owned(),
            replication: words.named_number("replication").unwrap_or(3) as u32,
            shards: words.named_number("shards").unwrap_or(4) as u32,
            auto_shards: false,
            partitioner: Partitioner::Xxh3,
            ping_interval_ms: 5_000,
            inactive_after_ms: 15_000,
            replace_after_ms: 60_000,
            request_timeout_ms: 5_000,
            max_value_bytes: 8 << 20,
            split_size_bytes: words.named_number("split_size").unwrap_or(0),
            ..Settings::default()
        };
        let coordinators = (1..=words.named_number("coordinators").unwrap_or(3))
            .map(|node| {
                let store = StoreId(Uuid::from_u128(7_000 + u128::from(node)));
                (NodeId(node), Coordinator { addr: format!("h:700{node}"), store })
            })
            .collect();
        let cluster = ClusterId(Uuid::from_u128(words.named_number("cluster").unwrap_or(1).into()));
        self.apply(&Command::Bootstrap { cluster, settings, coordinators, restore: false })
    }

    fn map(&self) -> &ClusterMap {
        self.state.map().unwrap()
    }

    fn place(&mut self, words: &mut Words<'_>) -> String {
        let map = self.map();
        let epoch = words.named_number("epoch").map_or(map.epoch, Epoch);
        let shards = words
            .rest()
            .iter()
            .map(|word| {
                let (number, replicas) = word.split_once(':').unwrap();
                let number: usize = number.parse().unwrap();
                let (is_new, replicas) = match replicas.strip_prefix("new:") {
                    Some(replicas) => (true, replicas),
                    None => (false, replicas),
                };
                let replicas = nodes(replicas);
                if is_new {
                    let start = Position((number as u64 - 1) << 62);
                    (start, Shard::unassigned(replicas))
                } else {
                    let (start, shard) = map.shards.iter().nth(number - 1).unwrap();
                    (*start, Shard { replicas, ..shard.clone() })
                }
            })
            .collect();
        self.apply(&Command::Place { epoch, shards })
    }

    fn steps(&self, words: &mut Words<'_>) -> Vec<Step> {
        let mut policy = plan::Policy::default();
        let mut bound = |name, bound: &mut usize| {
            if let Some(value) = words.named_number(name) {
                *bound = value as usize;
            }
        };
        bound("moves", &mut policy.moves_max);
        bound("per_worker", &mut policy.moves_per_worker_max);
        bound("transfers", &mut policy.transfers_max);
        let steps =
            plan::next_steps(self.map(), &policy, &self.observed, &Default::default(), &self.setbacks);
        assert_eq!(
            steps,
            plan::next_steps(self.map(), &policy, &self.observed, &Default::default(), &self.setbacks),
            "same input, same steps"
        );
        steps
    }

    fn act(&mut self, steps: &[Step]) -> String {
        let mut shown = String::new();
        for step in steps {
            if let Step::Propose(command) = step {
                let reply = self.apply(command);
                writeln!(shown, "-> {}", reply.lines().next().unwrap()).unwrap();
            }
        }
        shown
    }

    /// Simulates the shards' leaders: each shard adopts the members in the map. A leader that is no longer
    /// among them is replaced by the primary. Live workers wipe the replicas that are not needed, and report
    /// the others.
    fn settle(&mut self) {
        for shard in self.map().shards.values().cloned().collect::<Vec<_>>() {
            let seen = self.seen(shard.group);
            seen.voters.clone_from(&shard.replicas);
            seen.learners.clear();
            seen.changing = false;
            if seen.leader.is_none_or(|leader| !shard.replicas.contains(&leader)) {
                seen.leader = shard.replicas.first().copied();
            }
        }
        let reports = self.map().workers.keys().filter(|node| self.is_alive(node));
        let replicas = reports.map(|node| {
            let held = self.map().shards_of(*node).map(|(_, shard)| shard.group);
            (*node, Arc::new(held.collect()))
        });
        self.observed.replicas = replicas.collect();
    }

    fn is_alive(&self, node: &NodeId) -> bool {
        self.observed.workers.get(node).is_some_and(|worker| worker.alive)
    }

    fn run_plan(&mut self, words: &mut Words<'_>) -> String {
        let (mut rounds, mut moves, mut transfers) = (0, 0, 0);
        let bounds = words.line.to_owned();
        words.named.clear();
        loop {
            let steps = self.steps(&mut Words::new(&bounds.replacen("run", "", 1)));
            if steps.is_empty() {
                return format!("{rounds} rounds, {moves} changes of members, {transfers} transfers");
            }
            assert!(rounds < 1_000, "the plan does not end: {steps:?}");
            rounds += 1;
            for step in &steps {
                match step {
                    Step::Propose(Command::Place { shards, .. }) => {
                        let sorted = |shard: &Shard| {
                            let mut replicas = shard.replicas.clone();
                            replicas.sort();
                            replicas
                        };
                        let map = self.map();
                        moves += shards
                            .iter()
                            .filter(|(start, shard)| {
                                map.shards.get(start).is_some_and(|old| sorted(old) != sorted(shard))
                            })
                            .count();
                    }
                    Step::Propose(_) | Step::Split { .. } => {}
                    Step::TransferLeader { group, to } => {
                        transfers += 1;
                        self.seen(*group).leader = Some(*to);
                    }
                }
            }
            let acted = self.act(&steps);
            assert!(!acted.contains("refused"), "{acted}");
            self.settle();
        }
    }

    fn may(&mut self, words: &mut Words<'_>) -> String {
        let verb = words.next();
        let map = self.map();
        let verdict = match verb {
            "merge" => self
                .state
                .mergeable(GroupId(words.number()), &self.observed)
                .map(drop)
                .map_err(|why| why.to_string()),
            "add-coordinator" => return self.may_add_coordinator(words),
            "remove-coordinator" => {
                coordinators::may_remove(map, &self.observed.membership, NodeId(words.number()))
                    .map_err(|denied| denied.to_string())
            }
            _ => {
                let id = words.next().parse().unwrap();
                self.may_leave(verb, &id)
            }
        };
        verdict.map_or_else(|sentence| format!("no: {sentence}"), |()| "yes".to_owned())
    }

    fn may_leave(&self, verb: &str, id: &quoring_api::ids::WorkerId) -> Result<(), String> {
        let map = self.map();
        let verdict = match verb {
            "drain" => leave::may_drain(map, &self.observed, id),
            "remove" => leave::may_remove(map, &self.observed, map.worker(id).unwrap().0),
            "replace" => leave::may_replace(map, &self.observed, map.worker(id).unwrap().0),
            _ => panic!("no such question: {verb}"),
        };
        verdict.map_err(|denial| match denial {
            leave::Denial::No(why) => why,
            leave::Denial::NotYet(why) => format!("not yet: {why}"),
        })
    }

    fn show_map(&self) -> String {
        let Some(map) = self.state.map() else { return "no map".to_owned() };
        let mut shown = format!("epoch {}\n", map.epoch);
        // Coordinators are shown once they differ from the initial ones.
        if map.coordinators.iter().any(|(node, member)| member.addr != format!("h:700{node}")) {
            for (node, member) in &map.coordinators {
                writeln!(shown, "coordinator {node} at {}", member.addr).unwrap();
            }
        }
        for (node, worker) in &map.workers {
            let zone = worker.zone.as_deref().map_or(String::new(), |zone| format!(" in {zone}"));
            let draining = if worker.draining { ", draining" } else { "" };
            writeln!(shown, "node {node}: {} at {}{zone}{draining}", worker.id, worker.addr).unwrap();
        }
        for (start, shard) in &map.shards {
            let initialized = if shard.initialized { "" } else { ", not initialized" };
            let parent = shard.parent.map_or(String::new(), |parent| format!(", from shard {parent}"));
            let (group, replicas) = (shard.group, show_nodes(&shard.replicas));
            writeln!(shown, "shard {group} at {start}: {replicas}{parent}{initialized}").unwrap();
        }
        for (id, pinged) in self.state.pinged() {
            writeln!(shown, "pinged: {id} at {}", pinged.addr).unwrap();
        }
        shown
    }
}

fn position(hex: &str) -> Position {
    Position(u64::from_str_radix(hex, 16).unwrap())
}

fn nodes(list: &str) -> Vec<NodeId> {
    list.split(',').filter(|node| !node.is_empty()).map(|node| NodeId(node.parse().unwrap())).collect()
}

fn show_nodes(nodes: &[NodeId]) -> String {
    nodes.iter().map(|node| node.to_string()).collect::<Vec<_>>().join(",")
}

fn show_changed(changed: &Changed) -> String {
    let records: Vec<String> = changed.iter().map(|record| format!("{record:?}")).collect();
    if records.is_empty() { String::new() } else { format!("  wrote {}\n", records.join(", ")) }
}

fn show_steps(steps: &[Step]) -> String {
    let mut shown = String::new();
    for step in steps {
        match step {
            Step::Propose(Command::Place { epoch, shards }) => {
                writeln!(shown, "place at epoch {epoch}:").unwrap();
                for (start, shard) in shards {
                    writeln!(shown, "  shard {} at {start}: {}", shard.group, show_nodes(&shard.replicas))
                        .unwrap();
                }
            }
            Step::Propose(command) => writeln!(shown, "{command:?}").unwrap(),
            Step::TransferLeader { group, to } => {
                writeln!(shown, "transfer shard {group} to node {to}").unwrap()
            }
            Step::Split { group } => writeln!(shown, "split shard {group}").unwrap(),
        }
    }
    if shown.is_empty() { "nothing to do\n".to_owned() } else { shown }
}
