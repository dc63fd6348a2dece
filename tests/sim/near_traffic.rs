//! Reads that stay in their zone, and the bytes that cross between zones.

use quoring::cluster::router::{
    Consistency, Target,
    across::{
        Shards as _,
        session::{Frontier, Promise, Session},
    },
};
use quoring_api::command::QueryResult;
use rand::{RngExt as _, rngs::StdRng, seq::IndexedRandom as _};

use super::{
    disk::Crash,
    net::NodeIndex,
    regions::{RegionCut, Regions},
    requests::{self, run_on},
    rng,
    scenario::{FOR_GOOD_MS, leader, one_shard, play, play_cases, violation, write},
    world::{Failure, Spec, World},
};

const ROW: &str = "row";

/// Time in which a commit reaches every region, ms.
const SPREAD_MS: u64 = 500;

/// Simulated time of a read within a region, ms. The nearest other region is 30 ms away.
const NEAR_MS: u64 = 10;

/// The same for a read that goes to other regions at once, ms.
const FAR_MS: u64 = 220;

/// One shard, and two workers in each of three regions.
fn spec() -> Spec {
    Spec { has_default_timeouts: true, ..one_shard(6) }.in_regions(Regions::three())
}

/// Two workers of a region that does not lead the shard.
struct Site {
    gateway: NodeIndex,
    replica: NodeIndex,
}

/// Waits until each region has a replica. Then writes 1, which reaches all of them.
fn prepare(world: &mut World) -> Result<Site, Failure> {
    let holders = |world: &World| -> Vec<_> {
        let shard = world.map().and_then(|map| map.shards.into_values().next()).expect("it is founded");
        world
            .workers()
            .into_iter()
            .filter(|at| shard.replicas.contains(&requests::number(world, *at)))
            .collect()
    };
    let is_spread = |world: &World| {
        world.is_healthy()?;
        let map = world.map().expect("it is founded");
        let is_placed = |shard| map.is_spread(shard);
        map.shards.values().all(is_placed).then_some(()).ok_or("the replicas share a zone".to_owned())
    };
    world.ticks(3_000)?;
    world.until("each region has a replica", 60_000, |_| Ok(()), is_spread)?;
    let lead = leader(world, requests::only_shard(world))?;
    let replica = holders(world).into_iter().rfind(|at| *at != lead).unwrap();
    let is_beside = |at: &NodeIndex| *at != replica && world.zone(*at) == world.zone(replica);
    let gateway = world.workers().into_iter().find(is_beside).unwrap();
    write(world, gateway, ROW, 1)?;
    world.ticks(SPREAD_MS)?;
    // The first read makes the connection, and has the replica find out its age.
    read(world, gateway, None, Frontier::default())?;
    world.ticks(SPREAD_MS)?;
    Ok(Site { gateway, replica })
}

/// Reads at any replica. Returns the value, and the simulated time that the read took.
fn read(
    world: &mut World,
    at: NodeIndex,
    promise: Option<Promise>,
    frontier: Frontier,
) -> Result<(String, u64), Failure> {
    let began = world.now;
    let told = run_on(world, at, move |node, deadline| async move {
        let session = Session::new(node.router().clone(), frontier, promise);
        session.query_covered(Target::Row(ROW), requests::cell(ROW), Consistency::Stale, deadline).await
    })?;
    match told.map(|(response, _)| response.result) {
        Ok(QueryResult::Cell(cell)) => Ok((String::from_utf8_lossy(&cell.bytes).into(), world.now - began)),
        other => Err(violation(format!("a read with {promise:?} is told {other:?}"))),
    }
}

fn expect((value, took_ms): (String, u64), wanted: &str, most_ms: u64) -> Result<(), Failure> {
    if value == wanted && took_ms <= most_ms {
        return Ok(());
    }
    Err(violation(format!("{value} is read in {took_ms} ms, and not {wanted} in {most_ms} ms")))
}

#[test]
fn reads_stay_in_their_zone() {
    play("reads stay in their zone", 2, &spec(), |world, _| {
        let Site { gateway, .. } = prepare(world)?;
        world.set_region_cut(RegionCut::Whole(world.zone(gateway)), true);
        for promise in [None, Some(Promise::Session), Some(Promise::Bounded { max_stale_ms: 5_000 })] {
            expect(read(world, gateway, promise, Frontier::default())?, "1", NEAR_MS)?;
        }
        Ok(())
    });
}

#[test]
fn a_near_replica_that_lags_breaks_no_promise() {
    play("a near replica lags", 2, &spec(), |world, _| {
        let Site { gateway, replica } = prepare(world)?;
        world.net.set_cut(leader(world, requests::only_shard(world))?, replica, true);
        let frontier = run_on(world, gateway, |node, deadline| async move {
            let session = Session::new(node.router().clone(), Frontier::default(), None);
            session.write_covered(requests::command(ROW, "2"), deadline).await.map(|_| session.frontier())
        })?;
        let frontier = frontier.map_err(violation)?;
        world.ticks(100)?;
        expect(read(world, gateway, None, Frontier::default())?, "1", NEAR_MS)?;
        expect(read(world, gateway, Some(Promise::Session), frontier)?, "2", 2 * FAR_MS)?;
        let bounded = Some(Promise::Bounded { max_stale_ms: 50 });
        expect(read(world, gateway, bounded, Frontier::default())?, "2", 2 * FAR_MS)
    });
}

#[test]
fn reads_pass_a_near_replica_that_is_down_or_silent() {
    play_cases("a near replica fails", 2, &spec(), |world, seed| {
        let Site { gateway, replica } = prepare(world)?;
        let (crash, patience_ms) = if seed % 2 == 0 { (Crash::Killed, 0) } else { (Crash::Unpowered, 100) };
        world.crash(replica, crash, FOR_GOOD_MS)?;
        let first = read(world, gateway, None, Frontier::default())?;
        // The next read does not wait for that replica again.
        let next_ms = first.1 - patience_ms + NEAR_MS;
        expect(first, "1", patience_ms + FAR_MS)?;
        expect(read(world, gateway, None, Frontier::default())?, "1", next_ms)
    });
}

/// Returns an order as JSON, of about 65 bytes for each line.
fn order(rng: &mut StdRng, lines: usize) -> String {
    let line = |_| {
        let item = ["tea", "coffee", "milk", "bread", "rice", "salt", "oil", "soap"].choose(rng).unwrap();
        let count = rng.random_range(0..99);
        let cents = rng.random_range(0..9999);
        format!(r#"{{"item": "{item}", "count": {count}, "cents": {cents}, "state": "shipped"}}"#)
    };
    format!("[{}]", (0..lines).map(line).collect::<Vec<_>>().join(", "))
}

/// Returns the sender, the receiver and the number of bytes in a line of the network's transcript.
fn sent(line: &str) -> Option<(NodeIndex, NodeIndex, usize)> {
    let words: Vec<_> = line.split_whitespace().collect();
    let [_, "ms", from, "sends", "to", to, "on", "connection", _, hex] = words[..] else { return None };
    Some((from.parse().ok()?, to.parse().ok()?, hex.len() / 2))
}

/// Each value crosses regions three times: on its way to the leader, and to both followers.
#[test]
fn json_is_compressed_between_zones() {
    play("compression", 1, &spec(), |world, seed| {
        let Site { gateway, .. } = prepare(world)?;
        let mut rng = rng(seed, "orders", 0);
        // Single values of 1 KB wait a round trip each, so heartbeats weigh most with them.
        for (lines, puts, most) in [(16, 20, 1.3), (250, 5, 0.7), (5_000, 1, 0.7)] {
            world.net.begin_transcript();
            let mut written = 0;
            for _ in 0..puts {
                let value = order(&mut rng, lines);
                written += value.len();
                requests::put_text(world, gateway, ROW, value)?.map_err(violation)?;
            }
            world.ticks(100)?;
            let transcript = world.net.take_transcript();
            let sends = transcript.iter().filter_map(|line| sent(line));
            let crossed: usize =
                sends.filter(|(from, to, _)| world.zone(*from) != world.zone(*to)).map(|it| it.2).sum();
            if !(0.1..most).contains(&(crossed as f64 / written as f64)) {
                return Err(violation(format!("{written} bytes are written, and {crossed} cross regions")));
            }
        }
        Ok(())
    });
}
