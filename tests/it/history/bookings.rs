//! Guests book and cancel one room through transaction functions, under faults. It is never overbooked.

use std::{cell::Cell, fs, time::Duration};

use futures_util::future::join_all;
use quoring_client::{Client, Error, Key, ListOptions, Names, Tx};
use tokio::time::{MissedTickBehavior, interval};

use super::transactions::{restored, servers};
use crate::harness::{Cluster, HEAL, Http, Spec, Workdir, decided, eventually, listed, merge_down_to};

const GUESTS: usize = 32;
const BEDS: usize = 5;

/// Acknowledged bookings and cancellations between two events.
const BETWEEN: usize = 8;

/// Minimum interval between the turns of a guest, so that those who find the room full leave the processors
/// to the others. All begin together, and so race for the free beds.
const TURN_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
struct Room {
    changes: Cell<usize>,
    refusals: Cell<usize>,
    is_closed: Cell<bool>,
}

/// Cancels the guest's booking, or else books a free bed. Returns the number of bookings before that, and
/// whether the guest had one. A cancellation lists the room too, so no excess can vanish unseen.
async fn turn(tx: Tx, guest: usize) -> Result<(usize, bool), Error> {
    let keys = [format!("room/{guest}"), format!("bill/{guest}")];
    let bookings = tx.list_keys(&ListOptions::new(&Names::prefix("room/"))).await?;
    let was_booked = bookings.iter().any(|booking| booking.key == keys[0]);
    for key in &keys {
        if was_booked {
            tx.delete(Key::Flat(key))?;
        } else if bookings.len() < BEDS {
            tx.put(Key::Flat(key), "booked".into())?;
        }
    }
    Ok((bookings.len(), was_booked))
}

impl Room {
    async fn visit(&self, cluster: &Cluster, guest: usize) {
        let mut servers = servers(cluster);
        servers.rotate_left(guest % cluster.nodes.len());
        let client = Client::builder(servers).timeout(HEAL).build().unwrap();
        let mut ticker = interval(TURN_INTERVAL);
        ticker.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let mut is_booked = false;
        while !self.is_closed.get() {
            ticker.tick().await;
            let mut runs = 0;
            let called = client.transact_with(|tx| {
                runs += 1;
                turn(tx, guest)
            });
            let (bookings, was_booked) = match called.await {
                Err(conflicts) if conflicts.is_precondition_failed() => continue,
                // Nothing orders the guests, so on a slow machine one may lose until its deadline. If the
                // cluster was late in its last runs, the error names that, and not the conflicts.
                Err(late) if runs > 1 && late.is_transient() && !late.may_have_been_applied() => continue,
                result => result.unwrap(),
            };
            assert!(bookings <= BEDS, "the room is overbooked: guest {guest} saw {bookings} bookings");
            assert_eq!(was_booked, is_booked, "a turn of guest {guest} was lost, or applied twice");
            is_booked = !was_booked && bookings < BEDS;
            let counter = if is_booked == was_booked { &self.refusals } else { &self.changes };
            counter.set(counter.get() + 1);
        }
    }

    /// Waits for more changes, and until the bound has turned a guest away again.
    async fn until_more(&self) {
        let (changes, refusals) = (self.changes.get(), self.refusals.get());
        eventually("guests book, cancel and are refused", HEAL, async || {
            match (self.changes.get() - changes, self.refusals.get() - refusals) {
                (BETWEEN.., 1..) => Ok(()),
                (changes, refusals) => Err(format!("{changes} changes, {refusals} refusals")),
            }
        })
        .await;
    }
}

/// Asserts that a room at rest keeps the bound, and that exactly its guests have bills.
async fn check_room(node: Http) {
    let bookings = listed(node.get("/kv?prefix=room/&order=name")).await;
    assert!(bookings.len() <= BEDS, "the room is overbooked: {bookings:?}");
    let bills: Vec<_> = bookings.iter().map(|booking| booking.replace("room/", "bill/")).collect();
    assert_eq!(listed(node.get("/kv?prefix=bill/&order=name")).await, bills);
}

#[tokio::test]
async fn kills_splits_merges_and_a_restore_never_overbook() {
    let (dir, room) = (Workdir::new("bookings-backup"), Room::default());
    let cluster = Cluster::start("bookings", Spec { shards: 2, ..Spec::both_roles() }).await;
    let events = async {
        room.until_more().await;
        for (shard, victims) in cluster.shards().await.into_iter().zip([1, cluster.nodes.len()]) {
            cluster.split(shard, "").await;
            // While the split may still be in progress.
            cluster.nodes[..victims].iter().for_each(|node| node.kill());
            if victims == 1 {
                room.until_more().await;
            }
            cluster.restart_all().await;
            room.until_more().await;
        }
        fs::write(dir.path().join("full"), decided(cluster.any().get("/backup")).await.is(200).body).unwrap();
        merge_down_to(&cluster, 3).await;
        room.until_more().await;
        room.is_closed.set(true);
    };
    tokio::join!(Box::pin(events), join_all((0..GUESTS).map(|guest| room.visit(&cluster, guest))));
    println!("{} changes, {} refusals", room.changes.get(), room.refusals.get());
    check_room(cluster.any()).await;
    drop(cluster);

    let new = restored("bookings-restored", &dir, "full").await;
    check_room(new.any()).await;
    // The backup has brought no lock along.
    decided(new.any().put("/kv/room/late", "booked")).await.is(200);
}
