//! The planner with `home_zones` and with silent zones, on the model of a cluster.

use std::{collections::BTreeSet, time::Duration};

use quoring_api::ids::NodeId;

use super::{Model, cluster, w};
use crate::{
    config::ClusterSettings,
    coordinator::{
        command::{Command, Operation, SettingsChange},
        observed::ObservedShard,
        plan::{Policy, Setbacks, Step, next_steps_at_home},
        silent_zones::awaited,
    },
    ring::zones::zone_of,
};

const MINUTE_MS: u64 = 60_000;

impl Model {
    /// Makes the zones of these letters the home, and comes to rest.
    fn set_home(&mut self, zones: &str) {
        let next =
            ClusterSettings { home_zones: zones.chars().map(String::from).collect(), ..Default::default() };
        let revision = self.map().settings_revision;
        let settings = self.map().settings.clone();
        let change = Command::ChangeSettings(SettingsChange { revision, settings, auth: None }.into());
        self.commit_with_options(&change, &next.options()).unwrap();
        self.settle();
    }

    /// `run` ends at the first round that leaves the map as it is, and a round transfers only a few leaders.
    fn settle(&mut self) {
        (0..self.map().shards.len()).for_each(|_| assert!(self.run().unwrap()));
    }

    fn silence(&mut self, workers: &[u8], for_ms: u64) {
        for number in workers {
            let worker = self.worker(*number);
            worker.alive = for_ms == 0;
            worker.silent_for_ms = for_ms;
        }
        self.settle();
    }

    /// Returns the distinct results of `nodes` for all shards, each as the sorted letters of their zones.
    fn zones(&self, nodes: impl Fn(&ObservedShard) -> Vec<NodeId>) -> Vec<String> {
        let letters = |nodes: Vec<NodeId>| {
            let mut zones: Vec<&str> = nodes.iter().filter_map(|node| zone_of(self.map(), *node)).collect();
            zones.sort_unstable();
            zones.concat()
        };
        let all = self.map().shards.values().map(|shard| letters(nodes(self.report(shard.group))));
        all.collect::<BTreeSet<_>>().into_iter().collect()
    }

    fn leaders(&self) -> Vec<String> {
        self.zones(|report| report.leader.into_iter().collect())
    }

    fn voters(&self) -> Vec<String> {
        self.zones(|report| report.voters.clone())
    }
}

#[test]
fn leaders_stay_in_the_first_fit_zone_of_the_home() {
    let mut model = cluster(12, 3, "abcabc");
    assert_eq!(model.leaders(), ["a", "b", "c"]);
    model.changes.clear();
    model.set_home("xbc");
    assert_eq!(model.leaders(), ["b"]);
    model.silence(&[2, 5], 20_000);
    assert_eq!(model.leaders(), ["c"]);
    model.silence(&[2, 5], 0);
    assert_eq!(model.leaders(), ["b"]);
    model.set_home("a");
    assert_eq!(model.leaders(), ["a"]);
    assert!(model.changes.is_empty(), "{:?}", model.changes);
}

#[test]
fn no_leadership_is_sent_to_an_unsteady_zone() {
    let mut model = cluster(6, 3, "abc");
    model.set_home("ab");
    model.silence(&[1], 20_000);
    model.worker(1).alive = true;
    let steps = |setbacks: &Setbacks| {
        let home = model.state.home_zones();
        let policy = Policy::default();
        next_steps_at_home(model.map(), &home, &policy, &model.observed, &Default::default(), setbacks)
    };
    assert!(matches!(steps(&Setbacks::default())[..], [Step::TransferLeader { .. }, ..]));
    assert_eq!(steps(&Setbacks { unsteady_zones: ["a".to_owned()].into(), ..Setbacks::default() }), []);
}

#[test]
fn of_two_zones_the_home_gets_every_majority() {
    let mut model = cluster(8, 3, "aabb");
    assert_eq!(model.voters(), ["aab", "abb"]);
    model.set_home("b");
    assert_eq!((model.voters(), model.leaders()), (vec!["abb".to_owned()], vec!["b".to_owned()]));
}

#[test]
fn a_silent_zone_keeps_its_copies_for_thirty_times_replace_after() {
    let mut model = cluster(6, 3, "abcabc");
    model.silence(&[3, 6], 29 * MINUTE_MS);
    assert_eq!(model.voters(), ["abc"]);
    assert_eq!(awaited(model.map(), &model.observed, |_| true), [("c", Duration::from_secs(60))].into());
    model.silence(&[3, 6], 30 * MINUTE_MS);
    assert!(
        model.voters().iter().all(|zones| zones.len() == 3 && !zones.contains('c')),
        "{:?}",
        model.voters()
    );
}

#[test]
fn one_machine_and_a_zone_that_others_can_stand_in_for_are_not_awaited() {
    for (zones, silent) in [("abcabc", &[3][..]), ("abcdc", &[3, 5])] {
        let mut model = cluster(6, 3, zones);
        model.silence(silent, MINUTE_MS);
        let node = model.state.worker(&w(3)).unwrap().0;
        assert_eq!(model.map().shards_of(node).count(), 0, "{zones}");
    }
}

#[test]
fn a_zone_of_one_machine_is_awaited_unless_its_process_has_ended() {
    let mut model = cluster(6, 3, "aabbc");
    model.silence(&[5], 2 * MINUTE_MS);
    assert_eq!(model.voters(), ["abc"]);
    assert_eq!(awaited(model.map(), &model.observed, |_| true), [].into());
}

#[test]
fn a_drain_in_a_silent_zone_acts_at_once() {
    let mut model = cluster(6, 3, "abcabc");
    model.silence(&[3, 6], 2 * MINUTE_MS);
    model.commit(&model.state.command_of(&Operation::Drain(w(3))).unwrap()).unwrap();
    model.settle();
    let held = |number| model.map().shards_of(model.state.worker(&w(number)).unwrap().0).count();
    assert_eq!([3, 6].map(held), [0, 3]);
}

#[test]
fn a_move_into_a_zone_that_falls_silent_is_taken_back() {
    let mut model = cluster(1, 3, "abbc");
    let voters: Vec<NodeId> = (1..=3).map(|number| model.state.worker(&w(number)).unwrap().0).collect();
    for report in model.observed.shards.values_mut() {
        report.voters.clone_from(&voters);
        report.leader = Some(voters[0]);
    }
    model.silence(&[4], MINUTE_MS);
    assert!(model.map().shards.values().all(|shard| shard.replicas.iter().all(|node| voters.contains(node))));
}

#[test]
fn a_drain_that_gives_one_zone_a_majority_is_a_risk() {
    cluster(2, 5, "aaabbc")
        .risks(&[Operation::Drain(w(4))], &["would no longer survive the loss of any one zone"]);
}
