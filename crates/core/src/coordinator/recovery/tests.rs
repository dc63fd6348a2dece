//! Plans and steps for surveys that a running cluster seldom gives.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use quoring_api::{
    command::Timestamp,
    error::Error,
    format,
    ids::{Epoch, GroupId, Incarnation, KeyRange, NodeId, Position},
};

use super::{
    NUMBER_JUMP,
    plan::Request,
    steps::{Recovery, Step},
    survey::{Applied, EntryId, Health, Log, Replica, ReplicaState, Report, Source, Survey},
};
use crate::{
    config::{ClusterOptions, WithOptions},
    coordinator::{
        command::{Command, Reply, SettingsChange},
        observed::{Observed, ObservedShard},
        state::State,
    },
    ring::map::{ClusterMap, Shard, Worker, sample},
};

const SHARD: GroupId = GroupId(3);
const NOW: Timestamp = Timestamp(1_800_000_000_000);
const FIVE: &[&[u64]] = &[&[2, 3, 4, 5, 6]];

/// Coordinator 1, and one shard on the workers 2 to 6.
fn map() -> ClusterMap {
    let mut map = sample::map();
    for node in 3..=6 {
        let (id, store) = (format!("w{node}").parse().unwrap(), sample::store(node));
        map.workers.insert(NodeId(node.into()), Worker { id, store, ..map.workers[&NodeId(2)].clone() });
    }
    map.settings.replication = 5;
    map.restore = None;
    let shard = Shard::unassigned(map.workers.keys().copied().collect());
    map.shards.insert(Position(0), Shard { group: SHARD, initialized: true, ..shard });
    map
}

/// A replica whose entries have these terms, and which knows the first `committed` of them to be so.
fn replica(terms: &[u64], committed: usize, voters: &[&[u64]]) -> Replica {
    let ids: Vec<_> =
        terms.iter().zip(0..).map(|(&term, index)| EntryId { term, leader: NodeId(6), index }).collect();
    let ends: BTreeMap<_, _> = ids[committed..].iter().map(|id| (id.term, *id)).collect();
    let log = Log {
        committed: ids[..committed].last().copied(),
        tail: ends.into_values().collect(),
        voters: voters.iter().map(|set| set.iter().copied().map(NodeId).collect()).collect(),
        ..Log::default()
    };
    Replica { term: 7, floor: None, state: ReplicaState::Running(log), applied: Applied::default() }
}

fn without_log(state: ReplicaState) -> Replica {
    Replica { state, ..replica(&[], 0, &[]) }
}

/// The survey in which the coordinator answers, and the workers from 2 on with these replicas.
fn survey(map: &ClusterMap, replicas: &[Replica]) -> Survey {
    Survey::new(reports(map, replicas)).unwrap()
}

fn reports(map: &ClusterMap, replicas: &[Replica]) -> BTreeMap<NodeId, Report> {
    let coordinator = (GroupId::COORDINATOR, replica(&[1], 1, &[&[1]]));
    let held = [coordinator].into_iter().chain(replicas.iter().map(|replica| (SHARD, replica.clone())));
    let report = |(held, node): (_, u8)| {
        let (store, given_up) = (sample::store(node), map.given_up.clone());
        (
            NodeId(node.into()),
            Report { store, map: map.clone(), given_up, replicas: [held].into(), diverged: false },
        )
    };
    held.zip(1..).map(report).collect()
}

fn confirmed() -> Request {
    Request { give_up: Some((3..=6).map(NodeId).collect()), ..Request::default() }
}

fn step(request: Request, survey: &Survey, now: Timestamp) -> Result<Step, Error> {
    Recovery::new(request, survey)?.next(survey, now)
}

#[test]
fn a_group_is_lost_only_if_no_survivor_can_be_elected() {
    let health = |replicas: &[Replica]| survey(&map(), replicas).health(SHARD);
    let kept = |node| Health::Lost(Source::Replica(NodeId(node)));
    let (voter, old) = (|| replica(&[1, 1], 2, FIVE), || replica(&[1], 1, &[&[2, 3, 6]]));
    let joint = || replica(&[1, 1], 1, &[&[2, 3, 6], &[2, 5, 6]]);
    assert_eq!(health(&[voter(), voter(), voter()]), Health::Sound);
    assert_eq!(health(&[old(), old()]), Health::Sound, "the log counts, not the map");
    assert_eq!(health(&[joint(), old()]), kept(2), "the new half is lost, and 2 does not vote for 3");
    assert_eq!(health(&[replica(&[1], 1, &[&[4, 5, 6]])]), kept(2), "a learner");
    let forked = || replica(&[0], 1, &[&[2, 5, 6]]);
    assert_eq!(health(&[forked(), forked()]), kept(2), "of equal copies, a member's");
    let floor = Some(EntryId { term: 2, leader: NodeId(6), index: 9 });
    assert_eq!(health(&[old(), Replica { floor, ..without_log(ReplicaState::Wiped) }]), kept(2));
    assert_eq!(health(&[old(), without_log(ReplicaState::Stateless(0))]), Health::Sound);
    assert_eq!(health(&[old(), without_log(ReplicaState::Stateless(1))]), kept(2));
    assert_eq!(health(&[voter(), without_log(ReplicaState::Stopped)]), Health::Unknown(NodeId(3)));
    assert_eq!(health(&[replica(&[], 0, &[])]), Health::Lost(Source::Nothing));
    assert_eq!(health(&[replica(&[1, 2], 2, FIVE), replica(&[1, 3], 1, FIVE)]), kept(2), "figure 8");
}

#[test]
fn a_state_that_is_known_to_be_wrong_is_never_kept() {
    let with_diverged = |terms| {
        let mut survey = survey(&map(), &[replica(&[1], 1, FIVE), replica(terms, 1, FIVE)]);
        survey.alive.get_mut(&NodeId(3)).unwrap().diverged = true;
        survey
    };
    assert_eq!(with_diverged(&[1]).health(SHARD), Health::Lost(Source::Replica(NodeId(2))));
    let error = step(confirmed(), &with_diverged(&[1, 1]), NOW).unwrap_err();
    assert!(error.to_string().contains("failed a verification"), "{error}");
}

proptest! {
    /// Each survivor has a prefix of the committed log, and perhaps entries of a deposed leader after it.
    #[test]
    fn the_kept_log_has_all_that_any_survivor_has_committed(
        mut history in prop::collection::vec((1..4_u64).prop_map(|term| term * 10), 8),
        shapes in prop::collection::vec((1..=8_usize, 0..=8_usize, 0..3_usize, 0..3_u64), 1..5),
    ) {
        history.sort_unstable();
        let log = |(&(shared, committed, own, ahead), odd): (&(usize, usize, usize, u64), u64)| {
            let deposed = vec![history[shared - 1] + ahead * 10 + odd; own];
            replica(&[&history[..shared], &deposed].concat(), committed.min(shared), &[&[6]])
        };
        let replicas: Vec<_> = shapes.iter().zip([1, 3, 5, 7]).map(log).collect();
        let Health::Lost(Source::Replica(kept)) = survey(&map(), &replicas).health(SHARD) else { panic!() };
        let (kept, none_deposed) = (shapes[kept.0 as usize - 2].0, shapes.iter().all(|shape| shape.2 == 0));
        for (shared, committed, ..) in shapes {
            prop_assert!(kept >= committed.min(shared) && (kept >= shared || !none_deposed));
        }
    }
}

#[test]
fn refusals_come_before_the_first_step() {
    let (one, none) = (survey(&map(), &[replica(&[1], 1, FIVE)]), survey(&map(), &[replica(&[], 0, &[])]));
    for (request, survey, now, why) in [
        (
            Request { give_up: Some(BTreeSet::new()), ..confirmed() },
            &one,
            NOW,
            "node 3 at w:2 does not answer",
        ),
        (
            Request { coordinators: true, ..confirmed() },
            &one,
            NOW,
            "majority of the coordinator group is alive",
        ),
        (Request { shards: [GroupId(0)].into(), ..confirmed() }, &one, NOW, "there is no shard 0"),
        (confirmed(), &none, NOW, "--allow-empty"),
        (confirmed(), &one, Timestamp(0), "clock"),
    ] {
        let error = step(request, survey, now).unwrap_err();
        assert!(error.to_string().contains(why), "{error}");
    }
}

/// Each step is that of a new run. The survivor has split off a shard that neither it nor the map has.
#[test]
fn steps_follow_from_the_survey_alone() {
    let (mut state, mut disk) = (State::default(), BTreeMap::new());
    let mut apply = |command: Command| {
        let (reply, changed) = state.apply(&command, NOW);
        assert!(matches!(reply, Reply::Done { .. }), "{reply:?}");
        disk.extend(changed.iter().map(|record| state.write(record)));
        let records = disk.iter().filter_map(|(key, value)| Some((key, value.as_ref()?)));
        assert_eq!(State::from_records(records).unwrap(), state);
        state.map().unwrap().clone()
    };
    let mut replicas = [replica(&[1, 1], 1, FIVE), without_log(ReplicaState::Stateless(9))];
    replicas[0].applied.key_range = Some(KeyRange { start: Position(0), end: Position(8) });
    let next =
        |map: &_, held: &[_]| step(Request { allow_empty: true, ..confirmed() }, &survey(map, held), NOW);

    let mut map = apply(Command::Refound { base: map().epoch, map: Box::new(map()) });
    let stores = BTreeSet::from([4, 5, 6, 9].map(sample::store));
    assert_eq!(next(&map, &replicas), Ok(Step::GiveUp(stores.clone())));
    map.given_up = stores;
    while let Ok(Step::Mend(repair_map)) = next(&map, &replicas) {
        map = apply(Command::Mend(repair_map));
    }
    assert!(map.workers.keys().eq(&[NodeId(2), NodeId(3)]));
    assert_eq!(map.shards[&Position(8)].group.0, SHARD.0 + NUMBER_JUMP);
    assert_eq!(next(&map, &replicas), Ok(Step::Discard(vec![(NodeId(3), SHARD)])));
    replicas[1].state = ReplicaState::Wiped;
    let Ok(Step::Force(orders)) = next(&map, &replicas) else { panic!() };
    assert!(matches!(&orders[..], [(NodeId(2), order)] if order.term == 7 + NUMBER_JUMP), "{orders:?}");
}

const CHILD: GroupId = GroupId(4);

/// Adds a shard on the workers 2 and 6, of which worker 2 has `own`. The workers 4 to 6 are abandoned.
fn with_child(parents: &[Replica], own: Replica) -> Survey {
    let mut map = map();
    let child = Shard::unassigned(vec![NodeId(2), NodeId(6)]);
    map.shards.insert(Position(8), Shard { group: CHILD, parent: Some(SHARD), initialized: true, ..child });
    map.given_up = [4, 5, 6].map(sample::store).into();
    let mut reports = reports(&map, parents);
    reports.get_mut(&NodeId(2)).unwrap().replicas.insert(CHILD, own);
    Survey::new(reports).unwrap()
}

/// The parent is recovered, and has forked its child with old members. Worker 3 has left both long ago.
#[test]
fn a_part_whose_old_voter_never_starts_it_is_recovered_with_its_parent() {
    let parents = [replica(&[1], 1, &[&[2]]), without_log(ReplicaState::Wiped)];
    let survey = with_child(&parents, replica(&[0], 1, &[&[2, 3, 6]]));
    let plan = Recovery::new(Request { shards: [SHARD].into(), ..confirmed() }, &survey).unwrap().plan;
    assert_eq!((plan.groups[0].id, plan.groups[0].keep), (CHILD, Some(NodeId(2))));
}

#[test]
fn a_part_that_is_already_there_and_empty_is_forked_under_a_new_number() {
    let survey = with_child(&[replica(&[1], 1, FIVE), replica(&[], 0, &[])], replica(&[], 0, &[]));
    let Ok(Step::Mend(repair_map)) = step(confirmed(), &survey, NOW) else { panic!() };
    assert_eq!(
        (repair_map.shards[1].1.group, repair_map.shards[1].1.parent),
        (Shard::UNASSIGNED, Some(SHARD))
    );
}

#[test]
fn the_last_whole_copy_of_any_shard_is_given_up_only_with_consent() {
    let (mut two, restored) = (map(), ClusterMap { restore: sample::map().restore, ..map() });
    let other = Shard { group: CHILD, initialized: true, ..Shard::unassigned(vec![NodeId(6)]) };
    two.shards.insert(Position(8), other);
    let without_it: &[&[u64]] = &[&[6]];
    for (map, voters) in [(two, FIVE), (restored, FIVE), (map(), without_it)] {
        let survey = survey(&map, &[replica(&[1], 1, voters)]);
        let request = |allow_empty| Request { shards: [SHARD].into(), allow_empty, ..confirmed() };
        assert!(step(request(false), &survey, NOW).unwrap_err().to_string().contains("--allow-empty"));
        assert!(matches!(step(request(true), &survey, NOW), Ok(Step::GiveUp(_))));
    }
}

#[test]
fn a_part_that_the_kept_copy_may_drop_needs_consent() {
    let (empty, unsplit, mut split) =
        (|| replica(&[], 0, &[]), replica(&[1], 1, FIVE), replica(&[1, 1], 2, FIVE));
    split.applied.key_range = Some(KeyRange { start: Position(0), end: Position(8) });
    for (parents, why) in [
        ([replica(&[1, 1], 1, FIVE), empty()], "node 2 has begun it empty"),
        ([split, unsplit], "older copy of shard 3, on node 3"),
    ] {
        let survey = with_child(&parents, empty());
        let request = |allow_empty| Request { shards: [SHARD].into(), allow_empty, ..confirmed() };
        let error = step(request(false), &survey, NOW).unwrap_err();
        assert!(error.to_string().contains(why), "{error}");
        step(request(true), &survey, NOW).unwrap();
    }
}

#[test]
fn a_dry_run_names_the_refusal() {
    let refused = |held, now| {
        let survey = survey(&map(), &[held]);
        Recovery::new(Request::default(), &survey).unwrap().preview(&survey, now).refused
    };
    assert_eq!(refused(replica(&[1], 1, FIVE), NOW), None);
    assert!(refused(replica(&[1], 1, FIVE), Timestamp(0)).unwrap().contains("clock"));
    assert!(refused(replica(&[], 0, &[]), NOW).unwrap().contains("--allow-empty"));
}

/// Returns the map of a coordinator that was surveyed with [`map`], and whose log leads to `own`.
fn rebootstrapped(own: ClusterMap, now: Timestamp) -> ClusterMap {
    let mut reports = reports(&map(), &[]);
    let held = replica(&[1, 1], 1, &[&[1, 7, 8]]);
    reports.get_mut(&NodeId(1)).unwrap().replicas.insert(GroupId::COORDINATOR, held);
    let next = step(Request { coordinators: true, ..confirmed() }, &Survey::new(reports).unwrap(), now);
    let Ok(Step::Force(orders)) = &next else { panic!("{next:?}") };
    let command: Command = format::decode_plain(&orders[0].1.commands[0]).unwrap();
    let mut state = State { map: Some(own), ..State::default() };
    assert!(matches!(state.apply(&command, now).0, Reply::Done { .. }));
    state.map().unwrap().clone()
}

#[test]
fn a_revocation_at_the_end_of_the_kept_log_stays() {
    let (mut own, mut expected) = (map(), rebootstrapped(map(), NOW));
    own.auth.tokens.pop_first().unwrap();
    own.given_up.clear();
    own.coordinators.clear();
    own.epoch.0 -= 1;
    assert_eq!(rebootstrapped(own.clone(), NOW), expected, "the log is behind the map");
    own.epoch.0 += 2;
    expected.auth.tokens.pop_first();
    assert_eq!(rebootstrapped(own, NOW), expected);
}

#[test]
fn a_recovery_keeps_the_options_of_the_history_that_it_keeps() {
    let (mut start, options) = (State::default(), |value| ClusterOptions::sample("n", &[value]));
    start.apply(&Command::Refound { base: map().epoch, map: Box::new(map()) }, NOW);
    let change = SettingsChange { revision: map().settings_revision, settings: map().settings, auth: None };
    let change = Command::ChangeSettings(change.into());
    let set = |state: &mut State, value: &u8, at| {
        assert!(state.execute(&change, &options(*value), at).1.map_changed())
    };
    let mut committed = start.clone();
    set(&mut committed, &1, NOW);
    assert_eq!(State::from_records(committed.records()).unwrap(), committed);
    // A deposed leader has set another value, and so has reached the same map.
    let known = WithOptions::new(committed.map().unwrap(), options(1));
    let fork = |value| start.clone().first_forked_entry(vec![(1, NOW, vec![value])], 1, known.clone(), set);
    assert_eq!([fork(1), fork(2)], [None, Some(1)]);
    // The survey's options hold, unless the kept log goes beyond the survey.
    for (base, kept) in [(known.value.epoch, 3), (map().epoch, 1)] {
        let mut state = committed.clone();
        state.execute(&Command::Refound { base, map: Box::new(map()) }, &options(3), NOW);
        assert_eq!(state.options, options(kept));
    }
}

#[test]
#[allow(deprecated)]
fn a_fork_contradicts_the_newest_map_or_takes_a_number_beyond_it() {
    let mut state = State::default();
    state.apply(&Command::Refound { base: map().epoch, map: Box::new(map()) }, NOW);
    // Each word is an entry. Each digit undrains that worker, which raises the epoch by one.
    let entries = |log: &str| -> Vec<(u64, Timestamp, Vec<Command>)> {
        let undrain = |digit| Command::Drain {
            worker: format!("w{digit}").parse().unwrap(),
            draining: false,
            epoch: Epoch(0),
        };
        (1..)
            .zip(log.split(' '))
            .map(|(index, word)| (index, NOW, word.chars().map(undrain).collect()))
            .collect()
    };
    let mut committed = state.clone();
    for command in &entries("34")[0].2 {
        assert!(committed.apply(command, NOW).1.map_changed());
    }
    let known = committed.map().unwrap();
    for (log, fork) in [("3", None), ("3 4", None), ("34 5", None), ("3 5 6", Some(2)), ("3 45", Some(2))] {
        assert_eq!(state.clone().find_fork(entries(log), 1, known), fork, "{log}");
    }
    assert_eq!(committed.clone().find_fork(entries("5 6"), 1, known), None);

    let split = Command::Split { epoch: known.epoch, group: SHARD, at: Position(8) };
    let mut numbered = committed.clone();
    assert!(numbered.apply(&split, NOW).1.map_changed());
    let log = [entries("3 4"), vec![(3, NOW, vec![split])]].concat();
    assert_eq!(state.clone().find_fork(log.clone(), 3, known), Some(3));
    assert_eq!(state.clone().find_fork(log.clone(), 4, known), Some(3), "another leader's split");
    assert_eq!(state.find_fork(log, 1, numbered.map().unwrap()), None);
}

#[test]
fn a_worker_does_not_inherit_the_incarnation_of_another_store() {
    let mut own = map();
    own.workers.get_mut(&NodeId(3)).unwrap().store = sample::store(7);
    let incarnations = [2, 3].map(|node| (NodeId(node), Incarnation { id: 1, durable_seq: 9 })).into();
    let mut state = State { map: Some(own), incarnations, ..State::default() };
    state.apply(&Command::Refound { base: map().epoch, map: Box::new(map()) }, NOW);
    assert!(state.incarnations.keys().eq(&[NodeId(2)]));
}

#[test]
fn a_second_recovery_from_one_map_outranks_the_first() {
    let epoch = |ms| rebootstrapped(map(), Timestamp(ms)).epoch.0;
    assert!(epoch(NOW.0 + 1_000) > epoch(NOW.0) + NUMBER_JUMP);
    assert_eq!(epoch(0), map().epoch.0 + NUMBER_JUMP, "a wrong clock");
}

#[test]
fn no_ancestor_of_a_shard_that_may_hide_a_lost_split_is_merged() {
    let (mut map, middle, child) = (map(), Position(2 << 62), GroupId(4));
    let first = map.shards[&Position(0)].clone();
    map.shards.insert(Position(1 << 62), Shard { group: GroupId(5), ..first.clone() });
    map.shards.insert(middle, Shard { group: child, parent: Some(SHARD), ..first.clone() });
    map.settings.version = format::SUPPORTED.max;
    map.workers.values_mut().for_each(|worker| worker.draining = false);
    let led = ObservedShard { leader: Some(NodeId(2)), voters: first.replicas, ..ObservedShard::default() };
    let is_refused = |map: &ClusterMap, report: Option<ObservedShard>| {
        let reports = [(SHARD, led.clone()), (GroupId(5), led.clone())].into_iter();
        let shards = reports.chain(report.map(|report| (child, report))).collect();
        let by_group = map.shards.iter().map(|(start, shard)| (shard.group, *start)).collect();
        let state = State { map: Some(map.clone()), by_group, ..State::default() };
        let merged = state.mergeable(SHARD, &Observed { shards, ..Observed::default() });
        merged.is_err_and(|why| why.to_string().contains("may have lost a split"))
    };
    let ending_at =
        |end| Some(ObservedShard { key_range: Some(KeyRange { start: middle, end }), ..led.clone() });
    assert!(is_refused(&map, None) && is_refused(&map, ending_at(Position(3 << 62))));
    assert!(!is_refused(&map, ending_at(Position(0))));
    map.given_up.clear();
    assert!(!is_refused(&map, None), "there has been no recovery");
}
