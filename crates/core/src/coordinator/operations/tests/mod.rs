//! Verdicts, and batches. `tests/it/members/plans.rs` compares forecasts with real clusters.

mod zones;

use quoring_api::{
    command::Timestamp,
    error::Error,
    ids::{Epoch, GroupId, Incarnation, NodeId, Position, WorkerId},
};

use super::{
    forecast::{Newcomers, Scenario, forecast},
    model::Model,
    preview::{Preview, Seconds, Verdict},
};
use crate::{
    config::Settings,
    coordinator::{
        command::{Command, Operation, Reply},
        observed::{Observed, ObservedWorker},
        state::State,
    },
    quorum::fitness::{Fitness, Lack, Lacks},
    ring::map::{Coordinator, sample},
};

const NOW: Timestamp = Timestamp(0);

/// The size of each shard, and what a worker sends in a second.
const BYTES: u64 = 1_000;

fn w(number: u8) -> WorkerId {
    format!("w{number}").parse().unwrap()
}

/// Returns a cluster at rest, with three coordinators, and a worker in the zone of each letter.
fn cluster(shards: u32, replication: u32, zones: &str) -> Model {
    let (mut state, mut observed) = (State::default(), Observed::default());
    let member = |n: u8| (NodeId(n.into()), Coordinator { addr: format!("c:{n}"), store: sample::store(n) });
    let (settings, coordinators) = (
        Settings { shards, replication, auto_shards: false, ..Settings::default() },
        [1, 2, 3].map(member).into(),
    );
    state.apply(
        &Command::Bootstrap { cluster: sample::CLUSTER_ID, settings, coordinators, restore: false },
        NOW,
    );
    let group = &mut observed.membership;
    [group.voters, group.alive, group.heard] = [(); 3].map(|()| [1, 2, 3].map(NodeId).into());
    for (zone, n) in zones.chars().zip(1..) {
        let (store, addr, zone) = (sample::store(3 + n), format!("w:{n}"), Some(zone.into()));
        let incarnation = Incarnation { id: 1, durable_seq: 1 };
        state.apply(
            &Command::Join { id: w(n), store, addr, zone, node: None, replace: None, incarnation },
            NOW,
        );
        observed.workers.entry(state.worker(&w(n)).unwrap().0).or_default().alive = true;
    }
    let mut model = Model::new(state, observed, NOW).unwrap();
    assert!(model.run().unwrap());
    model.observed.shards.values_mut().for_each(|report| report.bytes = Some(BYTES));
    model
}

impl Model {
    fn worker(&mut self, number: u8) -> &mut ObservedWorker {
        self.observed.workers.get_mut(&self.state.worker(&w(number)).unwrap().0).unwrap()
    }

    fn what_if(&self, newcomers: Option<Newcomers>, operations: &[Operation]) -> Result<Preview, Error> {
        let scenario = Scenario { newcomers, orders: operations.to_vec(), command: None };
        forecast(self.state.clone(), self.observed.clone(), &scenario, NOW, BYTES)
    }

    /// Asserts that operations have exactly these risks.
    #[track_caller]
    fn risks(&self, operations: &[Operation], parts: &[&str]) -> Preview {
        let preview = self.what_if(None, operations).unwrap();
        let risks = &preview.risks;
        assert_eq!(risks.len(), parts.len(), "{risks:?}");
        assert!(risks.iter().zip(parts).all(|(risk, part)| risk.contains(part)), "{risks:?}");
        assert_eq!(preview.verdict == Verdict::Safe, parts.is_empty());
        preview
    }

    #[track_caller]
    fn refuses(&self, operations: &[Operation], part: &str) {
        let result = self.what_if(None, operations);
        assert!(matches!(&result, Err(Error::Refused(why)) if why.contains(part)), "{result:?}");
    }
}

#[test]
fn a_drain_moves_what_the_worker_holds() {
    let small = cluster(4, 1, "ab").risks(&[Operation::Drain(w(1))], &[]);
    assert!(small.moves.iter().all(|shard| shard.from == [w(1)] && shard.to == [w(2)]));
    assert_eq!((small.moves_total, small.bytes, small.seconds), (2, 2 * BYTES, Seconds { min: 2, max: 26 }));
    let large = cluster(4_096, 3, "abcd").risks(&[Operation::Drain(w(1))], &[]);
    assert_eq!((large.moves.len(), large.moves_total, large.workers[0].after.holds), (1_000, 3_072, 0));
}

#[test]
fn the_verdict_weighs_copies_zones_dead_workers_and_disks() {
    let drain = [Operation::Drain(w(1))];
    cluster(4, 3, "abc").risks(&drain, &["shards 1, 2, 3, 4 would be left with fewer than 3 copies"]);
    cluster(4, 3, "abcc").risks(&drain, &["fewer zones"]);
    let mut model = cluster(4, 3, "abca");
    model.worker(4).room_bytes = Some(BYTES * 3 / 2);
    model.risks(&drain, &["worker w4 would have no disk room"]);
    model.worker(4).room_bytes = Some(0);
    model.risks(&drain, &["worker w4 would have no disk room", "the drain of worker w1 would not finish"]);
    model.worker(4).room_bytes = None;
    model.worker(2).alive = false;
    model.risks(&drain, &["rely on worker w2"]);
    model.worker(3).alive = false;
    model.risks(&drain, &["without a live majority", "rely on workers w2, w3", "would not finish"]);
}

#[test]
fn operations_are_judged_together() {
    let both = [Operation::Remove(w(1)), Operation::Remove(w(2))];
    let mut model = cluster(1, 5, "abcde");
    model.risks(&both, &["fewer than 5 copies", "drain first"]);
    model.worker(5).alive = false;
    assert!(both.chunks(1).all(|alone| model.what_if(None, alone).is_ok()));
    model.refuses(&both, "2 of 5 copies would be alive");
    model.refuses(&[1, 2, 3, 4].map(w).map(Operation::Drain), "nowhere to go");
    model.refuses(
        &[Operation::Remove(w(1)), Operation::Split(GroupId(1), Some(Position(1)))],
        "changing its members",
    );
}

#[test]
fn coordinators_keep_their_quorum() {
    let (mut model, remove) = (cluster(1, 1, "a"), [Operation::RemoveCoordinator("c:3".into())]);
    model.risks(&[Operation::AddCoordinator("c:9".into(), Some(sample::store(9)))], &[]);
    model.risks(&remove, &["2 of 2 coordinators"]);
    model.observed.membership.alive.remove(&NodeId(2));
    model.refuses(&remove, "would lose the majority");
}

#[test]
fn a_third_zone_gets_a_copy_of_every_shard() {
    let zone = Newcomers { zone: Some("c".into()), workers: 2 };
    let split = Operation::Split(GroupId(1), Some(Position(1 << 62)));
    let preview = cluster(1, 3, "aab").what_if(Some(zone), &[split]).unwrap();
    let mut gained: Vec<_> = preview.workers[3..].iter().map(|worker| worker.after.bytes).collect();
    gained.sort_unstable();
    assert_eq!((preview.verdict, gained), (Verdict::Safe, vec![BYTES / 4, BYTES * 3 / 4]));
}

#[test]
fn a_batch_takes_effect_on_its_epoch_whole_or_not_at_all() {
    let before = cluster(1, 3, "abc").state;
    let (mut state, epoch) = (before.clone(), before.map().unwrap().epoch);
    let batch = |epoch, workers: [u8; 2]| Command::Batch {
        epoch,
        orders: workers.map(w).map(Operation::Drain).into(),
    };
    for refused in [batch(epoch, [1, 9]), batch(Epoch(epoch.0 - 1), [1, 2])] {
        assert!(matches!(state.apply(&refused, NOW).0, Reply::Refused(_)));
        assert_eq!(state, before);
    }
    let (_, changed) = state.apply(&batch(epoch, [1, 2]), NOW);
    assert_eq!([1, 2, 3].map(|n| state.worker(&w(n)).unwrap().1.draining), [true, true, false]);
    assert_eq!(changed.iter().count(), 3, "the header and two workers");
}

#[test]
fn a_change_that_needs_a_full_disk_for_its_majority_is_risky() {
    let mut model = cluster(4, 3, "abca");
    model.worker(2).room_bytes = Some(0);
    for is_alive in [true, false] {
        model.worker(1).alive = is_alive;
        let risks = model.what_if(None, &[Operation::Drain(w(1))]).unwrap().risks;
        assert_eq!(risks.iter().any(|risk| risk.contains("would need a full disk")), !is_alive, "{risks:?}");
    }
}

#[test]
fn a_replica_that_lacks_its_state_stands_in_for_no_other() {
    for lack in [Lack::Discarded, Lack::Unopened, Lack::BelowFloor, Lack::Empty, Lack::Behind] {
        let mut model = cluster(1, 3, "abcd");
        let voters = &model.report(GroupId(1)).voters;
        let [lacking, other] = [1, 2].map(|at| (voters[at], model.map().workers[&voters[at]].id.clone()));
        let mut lacks = Lacks::default();
        lacks.add(lacking.0, &Fitness { replicas: vec![(GroupId(1), lack)], ..Fitness::default() });
        let risks = |model: &Model, operation| {
            let scenario = Scenario { orders: vec![operation], ..Scenario::default() };
            let preview =
                lacks.clone().forecast(model.state.clone(), model.observed.clone(), &scenario, NOW, BYTES);
            preview.map(|preview| preview.risks.join("; "))
        };
        let removal = risks(&model, Operation::Remove(other.1.clone()));
        assert!(
            matches!(&removal, Err(Error::Unavailable(why)) if why.contains(lack.describe())),
            "{removal:?}"
        );
        assert!(risks(&model, Operation::Drain(other.1.clone())).unwrap().contains("cannot all vote"));
        assert_eq!(risks(&model, Operation::Drain(lacking.1)).unwrap(), "");

        model.observed.workers.get_mut(&other.0).unwrap().alive = false;
        assert!(risks(&model, Operation::Remove(other.1)).unwrap().contains("the change may stall"));
    }
}
