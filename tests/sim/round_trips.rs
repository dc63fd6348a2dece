//! The round trips of each common operation, which the simulation's clock makes exact.
//!
//! Three distant nodes lead the shards A, B and C, in ring order. Each operation has one count for the leader
//! of each shard. A lease lies in C, a lock in B, and a transaction's last shard decides.

use std::{fmt::Debug, time::Duration};

use quoring::cluster::router::{
    Consistency, Router, Target,
    leases::{
        self, LeaseId, Revoked,
        locks::{self, Contender, Leaver, Standing},
    },
};
use quoring_api::{
    command::{Action, Command, IdempotencyKey, QueryResult, Timestamp},
    error::Error,
    ids::{GroupId, Position},
};
use quoring_core::shard::leases::layout;
use rand::rngs::StdRng;
use tokio::time::Instant;

use super::{
    disk::Crash,
    distance::rest,
    lease_faults::{apply, grant, leased_write, must, name},
    net::NodeIndex,
    regions::Regions,
    requests::{COLUMN, cell, command, run_on, spawn_on, wait_for},
    rng,
    scenario::{FOR_GOOD_MS, leader, play, violation, write},
    transactions::requests::{position, transact},
    world::{Failure, Spec, World},
};

const ROUND_TRIP_MS: u64 = 100;

/// The time in which all replicas apply the last entry, and a transaction frees its rows, ms.
const CALM_MS: u64 = 1_200;

const A: usize = 0;
const B: usize = 1;
const C: usize = 2;

struct Stage<'w> {
    world: &'w mut World,
    rng: StdRng,
    shards: Vec<GroupId>,
    leaders: Vec<NodeIndex>,
}

fn on_stage(test: &str, scenario: impl Fn(&mut Stage<'_>) -> Result<(), Failure>) {
    let spec = Spec {
        both_roles: true,
        workers: 0,
        spares: 0,
        shards: 3,
        has_default_timeouts: true,
        ..Spec::default()
    };
    play(test, 2, &spec.in_regions(Regions::all_apart(ROUND_TRIP_MS)), |world, seed| {
        rest(world)?;
        let shards: Vec<_> = world.map().unwrap().shards.values().map(|shard| shard.group).collect();
        let leaders = shards.iter().map(|shard| leader(world, *shard)).collect::<Result<_, _>>()?;
        let mut stage = Stage { world, rng: rng(seed, "names", 0), shards, leaders };
        // A leader learns from its first entry that its rounds are long.
        for shard in [A, B, C] {
            let row = stage.row(shard);
            write(stage.world, stage.leaders[shard], &row, 1)?;
        }
        scenario(&mut stage)
    });
}

fn count(ms: u64) -> u64 {
    (ms + ROUND_TRIP_MS / 2) / ROUND_TRIP_MS
}

impl Stage<'_> {
    /// Returns a new name whose row lies in a shard.
    fn name(&mut self, shard: usize, row_of: fn(&str) -> String) -> String {
        let map = self.world.map().unwrap();
        let group_of = |name: &str| map.shard_at(Position(position(&row_of(name)))).unwrap().1.group;
        name(&mut self.rng, |name| group_of(name) == self.shards[shard])
    }

    fn row(&mut self, shard: usize) -> String {
        self.name(shard, str::to_owned)
    }

    fn lease(&mut self) -> Result<LeaseId, Failure> {
        let id = self.name(C, layout::lease_row);
        grant(self.world, id)
    }

    fn contender(&mut self) -> Result<Contender, Failure> {
        let name = self.name(B, layout::lock_row);
        Ok(Contender { name, lease: self.lease()?, text: String::new(), may_wait: true })
    }

    fn contend(&mut self, contender: &Contender) -> Result<Standing, Failure> {
        let contender = contender.clone();
        must(self.world, "a lock", |router, deadline| async move {
            locks::contend(&router, &contender, None, deadline).await
        })
    }

    fn holder(&mut self) -> Result<Contender, Failure> {
        let holder = self.contender()?;
        assert!(matches!(self.contend(&holder)?, Standing::Holds(_)));
        Ok(holder)
    }

    /// Returns the round trips of a request at the leaders of A, B and C. Each request gets a new input.
    fn counts<I: Send + 'static, T: Send + 'static, E: Debug + Send + 'static, F>(
        &mut self,
        input: impl Fn(&mut Self) -> Result<I, Failure>,
        request: fn(Router, I, Instant) -> F,
    ) -> Result<[u64; 3], Failure>
    where
        F: Future<Output = Result<T, E>> + Send + 'static,
    {
        let mut counts = [0; 3];
        for shard in [A, B, C] {
            let input = input(self)?;
            self.world.ticks(CALM_MS)?;
            let began = self.world.now;
            let at = self.leaders[shard];
            let told = run_on(self.world, at, move |node, deadline| {
                request(node.router().clone(), input, deadline)
            })?;
            told.map_err(|error| violation(format!("{error:?}")))?;
            counts[shard] = count(self.world.now - began);
        }
        Ok(counts)
    }
}

async fn put(router: Router, row: String, deadline: Instant) -> Result<(), Error> {
    router.write_covered(command(&row, "1"), deadline).await.map(drop)
}

async fn get(router: Router, row: String, deadline: Instant) -> Result<QueryResult, Error> {
    let read = router.query_covered(Target::Row(&row), cell(&row), Consistency::Linearizable, deadline);
    Ok(read.await?.0.result)
}

async fn put_all(router: Router, rows: Vec<String>, deadline: Instant) -> Result<(), Error> {
    let writes = rows.iter().flat_map(|row| command(row, "1").writes).collect();
    transact(&router, writes, None, deadline).await.map(drop)
}

async fn revoke(router: Router, lease: LeaseId, deadline: Instant) -> Result<(), String> {
    match leases::revoke(&router, &lease, None, deadline).await {
        Ok(Revoked::Wholly) => Ok(()),
        other => Err(format!("{other:?}")),
    }
}

async fn release(router: Router, holder: Contender, deadline: Instant) -> Result<(), String> {
    match locks::release(&router, (&holder.name, Leaver::Lease(holder.lease)), None, deadline).await {
        Ok(true) => Ok(()),
        other => Err(format!("{other:?}")),
    }
}

#[test]
fn cells_and_transactions() {
    on_stage("round trips of cells", |stage| {
        assert_eq!(stage.counts(|it| Ok(it.row(C)), put)?, [1, 1, 1]);
        assert_eq!(stage.counts(|it| Ok(it.row(C)), get)?, [1, 1, 1]);
        assert_eq!(stage.counts(|it| Ok([C, C].map(|shard| it.row(shard)).into()), put_all)?, [1, 1, 1]);
        assert_eq!(stage.counts(|it| Ok([B, C].map(|shard| it.row(shard)).into()), put_all)?, [2, 2, 2]);
        assert_eq!(stage.counts(|it| Ok([A, B, C].map(|shard| it.row(shard)).into()), put_all)?, [2, 2, 2]);
        Ok(())
    });
}

#[test]
fn a_get_at_the_leader_does_not_wait_for_the_gets_before_it() {
    const CALLERS: u64 = 8;
    on_stage("round trips of concurrent gets", |stage| {
        let row = stage.row(C);
        let ask = |world: &World| {
            let row = row.clone();
            spawn_on(world, stage.leaders[C], |node, deadline| async move {
                let began = Instant::now();
                get(node.router().clone(), row, deadline)
                    .await
                    .map(|_| count(began.elapsed().as_millis() as u64))
            })
        };
        // The leader learns the length of a round from its first check.
        let mut first = ask(stage.world);
        assert_eq!(wait_for(stage.world, &mut first)?, Ok(1));
        let mut callers = Vec::new();
        for _ in 0..CALLERS {
            callers.push(ask(stage.world));
            stage.world.ticks(ROUND_TRIP_MS / CALLERS)?;
        }
        for mut caller in callers {
            assert_eq!(wait_for(stage.world, &mut caller)?, Ok(1));
        }
        Ok(())
    });
}

/// A read that missed the answered put would fail its confirmation, and begin again.
#[test]
fn a_transaction_that_reads_waits_for_a_put_in_flight() {
    on_stage("round trips of a read behind a put", |stage| {
        let rows = [B, C].map(|shard| stage.row(shard));
        let row = rows[0].clone();
        drop(spawn_on(stage.world, stage.leaders[A], |node, deadline| {
            put(node.router().clone(), row, deadline)
        }));
        stage.world.ticks(ROUND_TRIP_MS / 4)?;
        let began = stage.world.now;
        let mut gets: Vec<_> = rows.iter().flat_map(|row| command(row, "").writes).collect();
        gets.iter_mut().for_each(|get| get.ops[0].action = Action::Get { column: COLUMN.into() });
        let told = run_on(stage.world, stage.leaders[A], |node, deadline| async move {
            transact(node.router(), gets, None, deadline).await.map(drop)
        });
        told?.map_err(violation)?;
        assert_eq!(count(stage.world.now - began), 3);
        Ok(())
    });
}

#[test]
fn leases() {
    on_stage("round trips of leases", |stage| {
        let grant = |router, (), deadline| async move {
            leases::grant(&router, (None, 60_000), None, deadline).await
        };
        assert_eq!(stage.counts(|_| Ok(()), grant)?, [1, 1, 1]);
        let renew = |router, lease, deadline| async move {
            leases::renew(&router, (&lease, 60_000), None, deadline).await
        };
        assert_eq!(stage.counts(Stage::lease, renew)?, [1, 1, 1]);
        let attach =
            |router, writes, deadline| async move { transact(&router, writes, None, deadline).await };
        assert_eq!(stage.counts(|it| Ok(leased_write(&it.lease()?, &it.row(B))), attach)?, [2, 2, 2]);
        assert_eq!(stage.counts(Stage::lease, revoke)?, [1, 1, 1]);
        let with_cell = |stage: &mut Stage<'_>| {
            let lease = stage.lease()?;
            let writes = leased_write(&lease, &stage.row(B));
            apply(stage.world, "a cell", writes).map(|()| lease)
        };
        assert_eq!(stage.counts(with_cell, revoke)?, [3, 3, 3]);
        Ok(())
    });
}

#[test]
fn locks() {
    on_stage("round trips of locks", |stage| {
        let acquire = |router, contender, deadline| async move {
            locks::contend(&router, &contender, None, deadline).await
        };
        assert_eq!(stage.counts(Stage::contender, acquire)?, [2, 2, 2]);
        assert_eq!(stage.counts(Stage::holder, release)?, [1, 1, 1]);
        assert_eq!(stage.counts(|it| Ok(it.holder()?.lease), revoke)?, [3, 3, 3]);
        Ok(())
    });
}

/// The holder releases the lock and then revokes its lease, as the clients do.
#[test]
fn the_handover_of_a_lock() {
    on_stage("round trips of a handover", |stage| {
        let mut counts = Vec::new();
        for at in stage.leaders.clone() {
            let holder = stage.holder()?;
            let waiter = Contender { lease: stage.lease()?, ..holder.clone() };
            assert_eq!(stage.contend(&waiter)?, Standing::Waits(1));
            let mut told = spawn_on(stage.world, at, |node, _| async move {
                let mut turn = locks::turn(node.router().clone(), &waiter.name, &waiter.lease);
                loop {
                    turn.changed().await?;
                    let deadline = Instant::now() + Duration::from_secs(5);
                    match locks::standing(node.router(), &waiter.name, &waiter.lease, deadline).await? {
                        Standing::Waits(_) => {}
                        standing => return Ok::<_, Error>(standing),
                    }
                }
            });
            stage.world.ticks(CALM_MS)?;
            let began = stage.world.now;
            drop(spawn_on(stage.world, at, |node, deadline| async move {
                release(node.router().clone(), holder.clone(), deadline).await?;
                revoke(node.router().clone(), holder.lease, deadline).await
            }));
            assert!(matches!(wait_for(stage.world, &mut told)?, Ok(Standing::Holds(_))));
            counts.push(count(stage.world.now - began));
        }
        assert_eq!(counts, [4, 3, 4]);
        Ok(())
    });
}

#[test]
fn a_put_expires_in_time_although_it_waits_for_an_election() {
    on_stage("an expiry across an election", |stage| {
        let row = stage.row(C);
        stage.world.crash(stage.leaders[C], Crash::Unpowered, FOR_GOOD_MS)?;
        let mut told = spawn_on(stage.world, stage.leaders[A], |node, _| async move {
            let router = node.router();
            let deadline = Instant::now() + Duration::from_secs(10);
            let wanted = Timestamp(router.clock().now().0 + 60_000);
            let idempotency_key = Some(IdempotencyKey { key: 1, fingerprint: 1 });
            let put = Command { idempotency_key, ..command(&row, "1") };
            router.with_expiry(wanted).write_covered(put, deadline).await?;
            Ok::<_, Error>((wanted, get(router.clone(), row, deadline).await?))
        });
        stage.world.ticks(CALM_MS)?;
        let (wanted, read) = wait_for(stage.world, &mut told)?.map_err(violation)?;
        let QueryResult::Cell(cell) = read else { return Err(violation(format!("{read:?}"))) };
        assert!(cell.expires_at.unwrap().0.abs_diff(wanted.0) <= 2 * ROUND_TRIP_MS, "{cell:?} {wanted:?}");
        Ok(())
    });
}
