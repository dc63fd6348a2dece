//! Groups that are forked from others without a copy. A child is created only once, and each group owns only
//! its part of the shared space. `forks_crash.rs` tests forks under SIGKILL.

use std::collections::BTreeMap;

use openraft::storage::{RaftLogReader, RaftLogStorage, RaftStateMachine};
use openraft::{EntryPayload, Membership};
use raft_store::types::{Entry, Node};
use raft_store::{SnapshotData, SnapshotSource, StateMachine, Store};
use tempfile::TempDir;

use crate::common::{
    append, apply, cells, log_id, open,
    part::{self, Cells, Part, Step, begin, entry, part, state},
    small, source, transfer, vote,
};

/// Returns the counters in a snapshot, after its installation in another store.
async fn copied(group: u64, source: SnapshotSource) -> Cells {
    let store = Store::open(small(raft_store::Options::in_memory())).unwrap();
    let mut copy = store.machine(group, part(group)).unwrap();
    let meta = source.meta().clone();
    copy.install_snapshot(&meta, SnapshotData::Source(source)).await.unwrap();
    let found = cells(&store.reader(group));
    assert!(found.keys().all(|key| key[0] == b'd' || *key == part::meta(group)), "{found:?}");
    state(&copy, &store, group)
}

fn members(index: u64) -> Entry {
    let nodes: BTreeMap<u64, Node> = [(1, Node::default()), (2, Node::default())].into();
    let membership = Membership::new_with_defaults(vec![[1, 2].into()], nodes.keys().copied());
    Entry { log_id: log_id(7, index), payload: EntryPayload::Membership(membership) }
}

/// Returns group 1 with counters 0 to 199, forked at 100 into group 2 by entry 4.
async fn forked(store: &Store) -> StateMachine<Part> {
    let mut parent = store.machine(1, part(1)).unwrap();
    let adds: Vec<Step> = (0..200).map(|key| Step::Add(key, u64::from(key) + 1)).collect();
    let fork = [Step::Add(150, 1), Step::Fork(2, 100), Step::Add(50, 1)];
    let after = entry(7, 5, &[Step::Add(99, 1)]);
    apply(&mut parent, vec![members(1), entry(7, 2, &adds), entry(7, 3, &[]), entry(7, 4, &fork), after])
        .await
        .unwrap();
    assert_eq!(parent.machine().has_forked, Some(true));
    parent
}

fn lower() -> Cells {
    (0..100).map(|key| (key, u64::from(key) + 1 + u64::from(key == 50 || key == 99))).collect()
}

fn upper() -> Cells {
    (100..200).map(|key| (key, u64::from(key) + 1 + u64::from(key == 150))).collect()
}

#[tokio::test]
async fn a_fork_is_a_group_of_its_own_and_no_copy() {
    let dir = TempDir::new().unwrap();
    let store = open(dir.path());
    let mut parent = forked(&store).await;
    assert_eq!(store.groups(), [1, 2]);
    assert_eq!((store.stats().forks_total, store.stats().installs_total), (1, 0));
    let (mut log, mut child) = begin(&store, 2).await;
    let (applied, membership) = child.applied_state().await.unwrap();
    let applied = applied.unwrap();
    assert_eq!((applied.leader_id.term, applied.leader_id.node_id, applied.index), (0, 0, 4));
    assert_eq!(*membership.log_id(), Some(applied), "of no term of the parent's");
    assert_eq!(membership.membership().voter_ids().collect::<Vec<_>>(), [1, 2]);
    assert_eq!((state(&parent, &store, 1), state(&child, &store, 2)), (lower(), upper()));

    // From there on the child has a log of its own, and neither group sees the other's writes.
    log.save_vote(&vote(1, 1)).await.unwrap();
    let more = entry(1, 5, &[Step::Add(100, 10)]);
    append(&mut log, vec![more.clone()]).await.unwrap();
    apply(&mut child, vec![more]).await.unwrap();
    apply(&mut parent, vec![entry(7, 6, &[Step::Add(0, 10)])]).await.unwrap();
    let (mut low, mut high) = (lower(), upper());
    *low.get_mut(&0).unwrap() += 10;
    *high.get_mut(&100).unwrap() += 10;
    assert_eq!((state(&parent, &store, 1), state(&child, &store, 2)), (low.clone(), high.clone()));
    assert_eq!(store.collect_orphans(1000).unwrap(), 0, "nothing there is nobody's");

    // Each half is sent to another store as a snapshot of its own.
    assert_eq!(copied(1, source(&mut parent).await).await, low);
    assert_eq!(copied(2, source(&mut child).await).await, high);

    // A restart changes nothing.
    drop((parent, child, log));
    store.shutdown().unwrap();
    drop(store);
    let store = open(dir.path());
    assert_eq!(store.groups(), [1, 2]);
    let (_, parent) = begin(&store, 1).await;
    let (mut log, mut child) = begin(&store, 2).await;
    assert_eq!((state(&parent, &store, 1), state(&child, &store, 2)), (low.clone(), high));
    assert_eq!(log.read_vote().await.unwrap(), Some(vote(1, 1)));

    // The data that the child leaves is removed while an earlier reader still sees it.
    let late = source(&mut child).await;
    drop((log, child));
    store.drop_group(2).unwrap();
    assert!(store.collect_orphans(1000).unwrap() > 0);
    assert_eq!(store.collect_orphans(1000).unwrap(), 0);
    assert_eq!(copied(2, late).await.len(), 100);
    let left: Vec<_> = cells(&store.reader(1)).into_keys().collect();
    assert_eq!(left.len(), 101, "100 counters and the range: {left:?}");
    assert_eq!(state(&parent, &store, 1), low);
}

/// Installs group 1 in another store from a snapshot.
async fn installed(store: &Store, source: SnapshotSource) -> StateMachine<Part> {
    let mut parent = store.machine(1, part(1)).unwrap();
    let meta = source.meta().clone();
    parent.install_snapshot(&meta, SnapshotData::Source(source)).await.unwrap();
    parent
}

#[tokio::test]
async fn a_snapshot_of_the_parent_carries_a_child_that_has_nothing_of_its_own() {
    let (dir, from) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let leader = open(from.path());
    let mut parent = forked(&leader).await;
    let early = source(&mut parent).await;
    let (_log, mut child) = begin(&leader, 2).await;
    let base = child.applied_state().await.unwrap();

    // The child is as if the fork had been applied: durable with the parent, and ready to start.
    let store = open(dir.path());
    let copy = installed(&store, source(&mut parent).await).await;
    assert_eq!((store.groups(), store.stats().forks_total), (vec![1, 2], 1));
    assert_eq!(store.collect_orphans(1000).unwrap(), 0, "nothing there is nobody's");
    drop(copy);
    drop(store);
    let store = open(dir.path());
    let (mut log, mut twin) = begin(&store, 2).await;
    let (_, copy) = begin(&store, 1).await;
    assert_eq!((state(&copy, &store, 1), state(&twin, &store, 2)), (lower(), upper()));
    assert_eq!(twin.applied_state().await.unwrap(), base);
    // It can therefore continue from there.
    let own = entry(1, 5, &[Step::Add(100, 10)]);
    append(&mut log, vec![own.clone()]).await.unwrap();
    apply(&mut twin, vec![own.clone()]).await.unwrap();

    // A child that has voted stays as it is, and its part of the parent's data becomes an orphan.
    let voter = Store::open(small(raft_store::Options::in_memory())).unwrap();
    voter.log(2).save_vote(&vote(3, 2)).await.unwrap();
    let copy = installed(&voter, early).await;
    assert_eq!((state(&copy, &voter, 1), voter.reader(2).applied()), (lower(), None));
    assert!(voter.collect_orphans(1000).unwrap() > 0);
    assert_eq!(cells(&voter.reader(1)).len(), 101);

    // A child with an entry of its own is left out.
    apply(&mut child, vec![own]).await.unwrap();
    let other = Store::open(small(raft_store::Options::in_memory())).unwrap();
    let copy = installed(&other, source(&mut parent).await).await;
    assert_eq!((state(&copy, &other, 1), other.groups()), (lower(), vec![1]));
    assert_eq!(cells(&other.reader(1)).len(), 101);
}

/// A lagging replica that has applied the fork gets a snapshot. The child there keeps its own space, and the
/// parent gets a new one. A snapshot of that parent must still carry the child.
#[tokio::test]
async fn a_parent_that_has_left_its_childs_space_carries_the_child_all_the_same() {
    let dirs = [TempDir::new().unwrap(), TempDir::new().unwrap(), TempDir::new().unwrap()];
    let [leader, lagging, third] = [0, 1, 2].map(|at: usize| open(dirs[at].path()));
    let mut parent = forked(&leader).await;
    apply(&mut parent, vec![entry(7, 6, &[])]).await.unwrap();
    drop(forked(&lagging).await);
    let mut copy = installed(&lagging, source(&mut parent).await).await;
    assert_eq!(lagging.collect_orphans(1000).unwrap(), 0, "what came of the child is still needed");
    let _last = installed(&third, source(&mut copy).await).await;
    assert_eq!(third.groups(), [1, 2]);
    let (_log, twin) = begin(&third, 2).await;
    assert_eq!(state(&twin, &third, 2), upper());
}

/// A snapshot of a forked group names every group of its space that has no entries of its own, even a younger
/// fork of the same parent. That one can therefore exist before the parent has forked it.
#[tokio::test]
async fn a_parent_carries_a_child_that_was_here_before_the_fork() {
    let dirs = [TempDir::new().unwrap(), TempDir::new().unwrap(), TempDir::new().unwrap()];
    let [leader, lagging, third] = [0, 1, 2].map(|at: usize| open(dirs[at].path()));
    let mut parent = forked(&leader).await;
    let younger = entry(7, 6, &[Step::Fork(3, 50)]);
    apply(&mut parent, vec![younger.clone()]).await.unwrap();
    let (_log, mut elder) = begin(&leader, 2).await;

    let mut parent = forked(&lagging).await;
    let (_log, mut copy) = begin(&lagging, 2).await;
    let snapshot = source(&mut elder).await;
    let meta = snapshot.meta().clone();
    copy.install_snapshot(&meta, SnapshotData::Source(snapshot)).await.unwrap();
    assert_eq!(lagging.groups(), [1, 2, 3]);
    apply(&mut parent, vec![younger]).await.unwrap();
    assert_eq!(lagging.collect_orphans(1000).unwrap(), 0, "what came of the child is still needed");

    let _last = installed(&third, source(&mut parent).await).await;
    let (_log, twin) = begin(&third, 3).await;
    assert_eq!(state(&twin, &third, 3), lower().split_off(&50));
}

/// A snapshot of the parent is taken while the child writes: writes that are not visible yet are not part of
/// the child's base. The child forks many other groups in the same batch, which widens the window.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_in_flight_are_not_carried_as_the_base_of_a_child() {
    for _ in 0..100 {
        let store = Store::open(small(raft_store::Options::in_memory())).unwrap();
        let mut parent = forked(&store).await;
        let mut child = store.machine(2, part(2)).unwrap();
        let forks = (0..100u8).map(|n| Step::Fork(3 + u64::from(n), 254 - n));
        let own = entry(1, 5, &[Step::Add(100, 10)].into_iter().chain(forks).collect::<Vec<_>>());
        let writes = tokio::spawn(async move { apply(&mut child, vec![own]).await.unwrap() });
        loop {
            let is_over = writes.is_finished();
            let taken = source(&mut parent).await;
            if taken.contents().forks.iter().any(|fork| fork.group == 2) {
                let carried = taken.view().get(&[b'd', 100]).unwrap().unwrap();
                assert_eq!(carried[..], upper()[&100].to_be_bytes(), "newer than its log id");
            }
            if is_over {
                break;
            }
        }
        writes.await.unwrap();
    }
}

/// A child was moved away and is restored to its base by a leader that has applied nothing else yet. Its
/// orphans in the parent's space belong to later entries, which would be applied again.
#[tokio::test]
async fn orphans_of_a_child_are_not_carried_as_its_base() {
    let [leader, store, third] =
        [0; 3].map(|_| Store::open(small(raft_store::Options::in_memory())).unwrap());
    let _parent = forked(&leader).await;
    let mut parent = forked(&store).await;
    let (log, mut child) = begin(&store, 2).await;
    apply(&mut child, vec![entry(1, 5, &[Step::Add(100, 10)])]).await.unwrap();
    drop((log, child));
    store.drop_group(2).unwrap();

    let (_log, mut elsewhere) = begin(&leader, 2).await;
    let snapshot = source(&mut elsewhere).await;
    let meta = snapshot.meta().clone();
    let mut back = store.machine(2, part(2)).unwrap();
    back.install_snapshot(&meta, SnapshotData::Source(snapshot)).await.unwrap();
    assert_eq!(state(&back, &store, 2), upper());

    let _copy = installed(&third, source(&mut parent).await).await;
    if third.groups().contains(&2) {
        assert_eq!(state(&begin(&third, 2).await.1, &third, 2), upper(), "newer than its log id");
    }
}

/// A parent forks a child that is just being installed with the snapshot of an older one. In either order,
/// the parent's own snapshots carry the new child.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_parent_carries_a_child_that_comes_while_it_is_forked() {
    let from = TempDir::new().unwrap();
    let leader = open(from.path());
    let mut parent = forked(&leader).await;
    let younger = entry(7, 6, &[Step::Fork(3, 50)]);
    apply(&mut parent, vec![younger.clone()]).await.unwrap();
    let (_log, mut elder) = begin(&leader, 2).await;
    for trial in 0..16 {
        let dir = TempDir::new().unwrap();
        let store = open(dir.path());
        let mut parent = forked(&store).await;
        let (_log, mut copy) = begin(&store, 2).await;
        let snapshot = source(&mut elder).await;
        let meta = snapshot.meta().clone();
        let staged = SnapshotData::Staged(transfer(&snapshot, &store, 2).await.finish().await.unwrap());
        let comes = tokio::spawn(async move { copy.install_snapshot(&meta, staged).await.unwrap() });
        // Each trial applies the fork at another moment of the install.
        let begun = std::time::Instant::now();
        while begun.elapsed() < std::time::Duration::from_micros(50 * trial) {
            std::hint::spin_loop();
        }
        apply(&mut parent, vec![younger.clone()]).await.unwrap();
        comes.await.unwrap();
        assert_eq!(store.groups(), [1, 2, 3]);
        let forks = source(&mut parent).await.contents().forks.clone();
        assert!(forks.iter().any(|fork| fork.group == 3), "{trial}: {forks:?}");
    }
}

#[tokio::test]
async fn a_space_stays_while_a_group_uses_it() {
    let dir = TempDir::new().unwrap();
    let store = open(dir.path());
    let parent = forked(&store).await;
    drop(parent);
    // The parent is dropped first.
    store.drop_group(1).unwrap();
    store.flush().unwrap();
    let (log, child) = begin(&store, 2).await;
    assert_eq!(state(&child, &store, 2), upper());
    while store.collect_orphans(10).unwrap() > 0 {}
    assert_eq!(cells(&store.reader(2)).len(), 101);
    assert_eq!(state(&child, &store, 2), upper());
    drop((log, child));
    store.shutdown().unwrap();
    drop(store);
    let store = open(dir.path());
    let (_log, mut child) = begin(&store, 2).await;
    assert_eq!(state(&child, &store, 2), upper());
    // A fork can be forked again.
    apply(&mut child, vec![entry(1, 5, &[Step::Fork(3, 150)])]).await.unwrap();
    let (_, third) = begin(&store, 3).await;
    assert_eq!(state(&third, &store, 3), upper().split_off(&150));
}

#[tokio::test]
async fn a_child_that_is_or_was_here_is_not_forked_again() {
    let fork = |index| entry(7, index, &[Step::Fork(2, 100)]);
    let add = entry(7, 1, &[Step::Add(1, 1), Step::Add(150, 1)]);
    // The child is open already, and waits for its state from elsewhere.
    let store = Store::open(small(raft_store::Options::in_memory())).unwrap();
    let waiting = store.machine(2, part(2)).unwrap();
    let mut parent = store.machine(1, part(1)).unwrap();
    apply(&mut parent, vec![add.clone(), fork(2)]).await.unwrap();
    assert_eq!(parent.machine().has_forked, Some(false));
    assert_eq!(store.stats().forks_total, 0);
    // The parent gives up the keys all the same, and the orphans are removed.
    assert_eq!(state(&parent, &store, 1), [(1, 1)].into());
    assert_eq!(store.collect_orphans(10).unwrap(), 1);
    drop(waiting);
    // The child has voted, or was dropped, with or without a vote that is left.
    for case in 0..3 {
        let store = Store::open(small(raft_store::Options::in_memory())).unwrap();
        let mut log = store.log(2);
        if case == 0 || case == 1 {
            log.save_vote(&vote(3, 2)).await.unwrap();
        }
        drop(log);
        if case > 0 {
            store.drop_group(2).unwrap();
        }
        let mut parent = store.machine(1, part(1)).unwrap();
        apply(&mut parent, vec![add.clone(), fork(2)]).await.unwrap();
        assert_eq!(parent.machine().has_forked, Some(false), "{case}");
    }
    // The child was just forked, in the same batch or an earlier one.
    let store = Store::open(small(raft_store::Options::in_memory())).unwrap();
    let mut parent = store.machine(1, part(1)).unwrap();
    apply(&mut parent, vec![add.clone(), fork(2)]).await.unwrap();
    assert_eq!(parent.machine().has_forked, Some(true));
    apply(&mut parent, vec![fork(3)]).await.unwrap();
    assert_eq!(parent.machine().has_forked, Some(false));
}
