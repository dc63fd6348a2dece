//! Splits and moves by load, under `folders`.

use quoring_api::partitioner::AnyPartitioner::Folders;

use super::*;
use crate::coordinator::{
    load::{LOAD_INTERVAL_MS, Load, MAX_LOAD_SAMPLES, Sample, ShardLoad},
    scaling::{Span, cuts, hot_shards},
};

/// Two minutes.
const ROUNDS: usize = 24;

fn cluster(workers: u8) -> Cluster {
    let mut settings = Settings::default();
    #[allow(deprecated)]
    settings.set_partitioner(Folders);
    Cluster::with(settings, workers, MIB)
}

/// Returns the requests of one second.
fn requests(row: impl Fn(usize) -> String) -> Vec<Span> {
    (0..3_000).map(|request| Folders.position(&row(request))).map(|at| (at, at)).collect()
}

fn within(arc: KeyRange, requests: &[Span]) -> usize {
    requests.iter().filter(|(at, _)| arc.contains(*at)).count()
}

impl Cluster {
    /// Serves the same requests in each second of some rounds, and acts as the coordinators' leader does.
    fn serve(&mut self, requests: &[Span], rounds: usize) {
        for _ in 0..rounds {
            let shards = self.map().arcs().map(|(arc, shard)| {
                let sample = Sample { reads: within(arc, requests) as f32, ..Sample::default() };
                ShardLoad { id: shard.group, samples: [Some(sample)].into(), sent_bytes: None }
            });
            let load = Load { at: None, shards: shards.collect() };
            self.rest.heats.record(self.state.map().unwrap(), &load.newest_heats());
            self.place();
            match self.next_after(LOAD_INTERVAL_MS) {
                Some(Step::Split { group, at }) => self.split(group, at),
                Some(Step::Merge { group }) => {
                    self.merge(Command::Scale(Scaling::BeginMerge { epoch: self.map().epoch, group }));
                }
                None => {
                    for (group, pieces) in hot_shards(&self.state, &self.observed, &self.rest) {
                        let arc = self.map().key_range(self.state.shard(group).unwrap().0);
                        for at in cuts(arc, requests, pieces).into_iter().rev() {
                            self.split(group, Some(at));
                            self.place();
                        }
                    }
                }
            }
        }
    }

    /// Returns the most requests that one worker leads.
    fn busiest(&self, requests: &[Span]) -> usize {
        let mut led = BTreeMap::new();
        for (arc, shard) in self.map().arcs() {
            *led.entry(shard.replicas[0]).or_default() += within(arc, requests);
        }
        led.into_values().max().unwrap()
    }
}

#[test]
fn the_only_shard_is_cut_for_its_load_only_if_its_leader_is_saturated() {
    let settings = Settings { shards: 1, ..cluster(3).map().settings.clone() };
    let mut cluster = Cluster::with(settings, 3, MIB);
    let load = requests(|request| format!("users/{request}"));
    cluster.serve(&load, ROUNDS);
    assert_eq!(cluster.starts().len(), 1);
    cluster.work(100, 61);
    cluster.serve(&load, ROUNDS);
    assert_eq!(cluster.starts().len(), 3);
}

#[test]
fn one_hot_folder_spreads_over_all_workers_and_is_merged_when_it_has_cooled() {
    for workers in [2, 3, 5, 9] {
        let (mut cluster, load) = (cluster(workers), requests(|request| format!("users/{request}")));
        let goal = cluster.starts().len().max(workers.into());
        cluster.serve(&load, ROUNDS);
        let (busiest, epoch) = (cluster.busiest(&load), cluster.map().epoch);
        assert!(busiest * usize::from(workers) * 85 <= load.len() * 100, "{busiest} on {workers} workers");
        cluster.serve(&load, 2 * MAX_LOAD_SAMPLES);
        assert_eq!(cluster.busiest(&load), busiest, "since {epoch}");
        let epoch = cluster.map().epoch;
        cluster.serve(&load, ROUNDS);
        assert_eq!(cluster.map().epoch, epoch, "the same load keeps changing the map");
        cluster.serve(&[], 2 * MAX_LOAD_SAMPLES);
        assert!(cluster.starts().len() <= goal, "{} shards", cluster.starts().len());
    }
}

#[test]
fn one_hot_row_causes_no_endless_splits() {
    for one_in in [1_000_000, 10, 3] {
        let mut cluster = cluster(9);
        let load = requests(|request| format!("users/{}", if request % one_in == 0 { request } else { 0 }));
        let before = cluster.starts().len();
        cluster.serve(&load, 2 * MAX_LOAD_SAMPLES);
        let epoch = cluster.map().epoch;
        cluster.serve(&load, 2 * MAX_LOAD_SAMPLES);
        assert_eq!(cluster.map().epoch, epoch);
        assert!(cluster.starts().len() <= before + 9, "{} shards", cluster.starts().len());
    }
}

#[test]
fn an_operators_merge_stops_no_split_for_load() {
    let (mut cluster, load) = (cluster(3), requests(|request| format!("users/{request}")));
    cluster.serve(&[], 2);
    let (epoch, group) = (cluster.map().epoch, cluster.map().shards[&Position(0)].group);
    cluster.merge(Command::Merge(MergeEvent::Begin { epoch, group }));
    cluster.serve(&load, ROUNDS);
    assert!(cluster.busiest(&load) < load.len() / 2);
}

#[test]
fn hot_shards_spread_over_the_workers_of_the_home_only() {
    let (mut cluster, requests) = (cluster(0), requests(|request| format!("hot/{request}")));
    (cluster.zones, cluster.home) = (&["east", "west", "far"], vec!["west".to_owned()]);
    cluster.join(6);
    cluster.place();
    cluster.serve(&requests, ROUNDS);
    for shard in cluster.map().shards.values() {
        assert!(cluster.map().is_spread(shard), "{shard:?}");
        assert_eq!(cluster.map().workers[&shard.replicas[0]].zone.as_deref(), Some("west"));
    }
    assert!(cluster.busiest(&requests) < requests.len() * 3 / 4);
}
