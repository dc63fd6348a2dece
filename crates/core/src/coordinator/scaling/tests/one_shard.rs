//! A cluster that begins with one shard.

use super::*;

fn cluster(bytes: u64) -> Cluster {
    Cluster::with(Settings { shards: 1, ..Settings::default() }, 3, bytes)
}

impl Cluster {
    /// Keeps a newly started leader busy for this share of some seconds.
    pub(super) fn work(&mut self, percent: u64, seconds: u64) {
        let leader = self.observed.shards[&self.group(0)].leader.unwrap();
        for second in 0..seconds {
            self.now_ms += 1_000;
            self.rest.observe_busy_time(leader, second * 10 * percent, self.now_ms);
        }
    }
}

#[test]
fn it_splits_at_ten_gibibytes() {
    assert_eq!(cluster(9 * GIB).settle(), (0, 0));
    assert!(cluster(11 * GIB).starts().len() >= 3);
}

#[test]
fn it_splits_for_more_workers_than_copies_and_does_not_merge_back() {
    let mut cluster = cluster(MIB);
    assert_eq!(cluster.settle(), (0, 0));
    cluster.join(1);
    cluster.settle();
    cluster.has_equal_arcs(4);
    cluster.remove(1);
    cluster.settle();
    cluster.has_equal_arcs(3);
}

#[test]
fn the_replacement_of_a_dead_worker_splits_nothing() {
    let mut cluster = cluster(5 * GIB);
    let silent_for_ms = cluster.map().settings.replace_after_ms;
    *cluster.last_worker() = ObservedWorker { silent_for_ms, ..ObservedWorker::default() };
    cluster.join(1);
    assert_eq!((cluster.settle(), cluster.starts().len()), ((0, 0), 1));
}

#[test]
fn a_dead_worker_that_still_counts_as_alive_splits_nothing() {
    let mut cluster = cluster(MIB);
    cluster.join(1);
    cluster.place();
    assert_eq!(cluster.next_after(cluster.map().settings.inactive_after_ms), None);
}

#[test]
fn a_spare_worker_that_dies_within_twenty_seconds_splits_nothing() {
    let mut cluster = cluster(MIB);
    cluster.join(1);
    cluster.place();
    assert_eq!(cluster.next_after(12_000), None);
    cluster.last_worker().silent_for_ms = 10_000;
    assert_eq!(cluster.next_after(10_000), None);
    // The worker was only late.
    cluster.last_worker().silent_for_ms = 0;
    assert!(cluster.next_after(0).is_some());
}

#[test]
fn a_worker_in_a_crash_loop_is_no_spare_and_hides_none() {
    for (joining, splits) in [(1, false), (2, true)] {
        let mut cluster = cluster(MIB);
        cluster.join(joining);
        cluster.place();
        let node = *cluster.map().workers.keys().next_back().unwrap();
        let steps = (2..8).filter_map(|id| {
            cluster.state.incarnations.insert(node, Incarnation { id, durable_seq: id });
            cluster.next_after(8_000)
        });
        assert_eq!(steps.count() > 0, splits);
    }
}

#[test]
fn it_splits_once_its_leader_has_been_saturated_for_a_minute() {
    let mut cluster = cluster(MIB);
    for (percent, seconds) in [(85, 600), (100, 50), (100, 50)] {
        cluster.work(percent, seconds);
        assert_eq!(cluster.settle(), (0, 0), "{percent} % for {seconds} s");
    }
    cluster.work(95, 61);
    assert_eq!(cluster.settle(), (2, 0));
    cluster.has_equal_arcs(3);
}
