//! A shard of a standby: its rounds, its clearing, and its timers.

use bytes::Bytes;
use quoring_api::{
    command::{Import, Reply, Timestamp},
    lease::LEASE_TABLE,
};

use super::ring::{Replica, Ring, position};
use crate::{
    additions::{AddedProposal, AnyProposal},
    fixed_bytes::check,
    shard::{
        cell::{self, Header},
        import::put_pair,
        keys,
        leases::{Pause, Resume, layout::LIFE},
        request::Request,
        standby::{self, Follow, Part},
        view::Overlay,
    },
};

fn follow(replica: &mut Replica, round: u64, part: Part) -> bool {
    let mut state = Overlay::new(&replica.keys);
    let request = Follow { arc: replica.arc, round, part };
    let reply =
        standby::apply(&mut state, replica.shard, request, Timestamp(Ring::new().now).into()).unwrap();
    for write in state.into_writes().0 {
        match write.1 {
            Some(value) => replica.keys.insert(write.0, value),
            None => replica.keys.remove(&write.0),
        };
    }
    reply == Reply::Imported(true)
}

fn cell_of(version: u64) -> Bytes {
    let now = Ring::new().now;
    let expires_at = Some(Timestamp(now + 10_000));
    cell::encode(&Header { version, written_at: Timestamp(now), expires_at, content_type: None }, &[])
}

fn key(row: &str) -> Vec<u8> {
    keys::cell(LEASE_TABLE, position(row), row, LIFE)
}

fn change(row: &str, cell: &[u8]) -> Part {
    let mut chunk = Vec::new();
    put_pair(&mut chunk, &key(row), cell);
    Part::Cells(chunk.into())
}

#[test]
fn neither_half_of_a_split_takes_an_earlier_round_and_a_sealed_shard_takes_none() {
    let mut ring = Ring::new();
    assert!(follow(ring.of("a"), 7, change("a", &cell_of(1))));
    assert!(follow(ring.of("a"), 8, change("a", &cell_of(2))));
    ring.split(0);
    assert!(ring.replicas.iter_mut().all(|half| !follow(half, 7, Part::Clear)));
    assert!(!follow(ring.of("a"), 7, change("a", &[])));
    assert_eq!(ring.of("a").keys[&key("a")], cell_of(2));
    assert!(follow(ring.of("a"), 8, change("a", &[])));
    assert!(ring.of("a").keys.range(keys::cells().0..keys::expiries().1).next().is_none());

    let seal = quoring_api::command::Proposal::Import(ring.of("a").arc, Import::Seal(9));
    ring.propose("a", seal);
    assert!(!follow(ring.of("a"), 9, change("a", &cell_of(3))));
    assert!(follow(ring.of("a"), 9, Part::Moment(Timestamp(1))), "a promotion may be repeated");
    let request = Follow { arc: quoring_api::ids::KeyRange::FULL, round: 7, part: Part::Clear };
    check(&Request::Follow(request).encode(), "7f 0e | 00 00 | 07 | 02");
}

#[test]
fn clearing_takes_bounded_steps_and_spares_the_sibling() {
    let mut ring = Ring::new();
    let mut chunk = Vec::new();
    (0..10_000).for_each(|row| put_pair(&mut chunk, &key(&row.to_string()), &cell_of(1)));
    assert!(follow(ring.of("a"), 1, Part::Cells(chunk.into())));
    ring.split(0);
    let upper = &mut ring.replicas[1];
    let steps = (1..).find(|_| follow(upper, 2, Part::Clear)).unwrap();
    let left: Vec<_> = upper.keys.range(keys::cells().0..keys::cells().1).collect();
    assert!(steps == 3 && left.len() > 4_000, "{steps} steps leave {} cells", left.len());
    assert!(left.iter().all(|pair| !upper.arc.contains(keys::read_cell(pair.0).unwrap().position)));
}

#[test]
fn an_outage_of_the_standby_prolongs_no_lease() {
    let mut ring = Ring::new();
    let now = ring.now;
    let replica = ring.of("a");
    replica.apply_added(vec![AnyProposal::Added(AddedProposal::Revise)], now);
    follow(replica, 1, change("a", &cell_of(1)));
    let resume = AddedProposal::Resume(Resume::new(Pause::new(1, true, 0), 5_000));
    replica.apply_added(vec![AnyProposal::Added(resume)], now + 5_000);
    assert_eq!(replica.keys[&key("a")], cell_of(1));
}
