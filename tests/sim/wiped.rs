//! A wiped replica that returns to the same store is the same voter as before, and only replicas that their
//! shard does not need are wiped.

use openraft::raft::{TransferLeaderRequest, TransferLeaderResponse};
use quoring::{
    cluster::{
        consensus::types::{LogId, VoteResponse},
        peer::{ConnectionClass, Peer},
    },
    node::headless::HeadlessNode,
};
use quoring_api::ids::{GroupId, NodeId};
use raft_store::types::{TypeConfig, leader_vote};
use serde::{Serialize, de::DeserializeOwned};

use super::{
    disk::Crash,
    net::NodeIndex,
    requests::{drain, get, number, only_shard, put, put_text, run_on},
    run::BOOTSTRAP_MS,
    runs::seeds,
    world::{Failure, Spec, World},
};

const ROW: &str = "row";

/// Seeds of a test. The order of events is fixed; the seed draws delays and disk times.
const FEW: u64 = 3;

/// Downtime longer than any test, ms.
const DOWN_MS: u64 = 10_000_000;

/// Time for a shard's members to change, and for the cluster to become healthy again, ms.
const CHANGE_MS: u64 = 30_000;

/// Time within which any possible election has happened, ms: a restarted node waits longest.
const ELECTIONS_MS: u64 = 6_000;

/// Minimum number of entries of a replica when it is wiped.
const ENTRIES: u64 = 20;

/// Size of a value, two of which fill an append.
const LARGE_BYTES: usize = 600_000;

/// Two followers and the leader of the only shard, and a worker without a replica.
struct Cast {
    shard: GroupId,
    away: NodeIndex,
    wiped: NodeIndex,
    leader: NodeIndex,
    spare: NodeIndex,
}

impl Cast {
    fn of(world: &mut World) -> Result<Cast, Failure> {
        world.until("the cluster is founded", BOOTSTRAP_MS, |_| Ok(()), World::is_healthy)?;
        let shard = only_shard(world);
        let (leader, group) = world.leader(shard).expect("it is led");
        let voters = group.status().voters;
        let workers: Vec<NodeIndex> = world.workers().into_iter().filter(|place| *place != leader).collect();
        let (keep, rest): (Vec<NodeIndex>, Vec<NodeIndex>) =
            workers.into_iter().partition(|place| voters.contains(&number(world, *place)));
        let (&[away, wiped], &[spare]) = (&keep[..], &rest[..]) else { panic!("{voters:?}") };
        Ok(Cast { shard, away, wiped, leader, spare })
    }

    fn is_here(&self, world: &World, place: NodeIndex) -> bool {
        world.nodes[place].headless().is_some_and(|headless| headless.host().get(self.shard).is_some())
    }

    /// Checks that by the leader's status exactly these nodes vote, there are no learners, and the membership
    /// is committed.
    fn has_voters(&self, world: &World, places: &[NodeIndex], numbers: &[NodeId]) -> Result<(), String> {
        let (place, group) = world.leader(self.shard).ok_or("it has no leader")?;
        let status = group.status();
        let is_so = status.voters.iter().eq(numbers)
            && status.learners.is_empty()
            && !status.joint
            && status.members_committed
            && places.contains(&place);
        if is_so { Ok(()) } else { Err(format!("{status:?}")) }
    }
}

fn apart(world: &mut World, some: &[NodeIndex], others: &[NodeIndex], cut: bool) {
    for (one, other) in some.iter().flat_map(|one| others.iter().map(move |other| (*one, *other))) {
        world.net.set_cut(one, other, cut);
        world.net.set_cut(other, one, cut);
    }
}

fn acknowledged(world: &mut World, at: NodeIndex, value: u64) -> Result<(), Failure> {
    let told = put(world, at, ROW, value)?;
    told.map_err(|error| Failure::TimedOut(format!("write {value}: {error}")))
}

fn spec() -> Spec {
    Spec { coordinators: 1, workers: 4, spares: 0, shards: 1, ..Spec::default() }
}

fn each_seed(what: &str, spec: &Spec, play: impl Fn(&mut World) -> Result<(), Failure>) {
    for seed in seeds(FEW) {
        let mut world = World::new(seed, spec.clone()).unwrap();
        if let Err(failure) = play(&mut world) {
            panic!("{what}, SIM_SEED={seed}: {failure}\nthe last events:\n{}", world.events());
        }
    }
}

/// Checks that each seed shows the injected bug by a wrong answer or state.
fn every_seed_finds_the_bug(spec: &Spec, play: impl Fn(&mut World) -> Result<(), Failure>) {
    for seed in seeds(FEW) {
        let mut world = World::new(seed, spec.clone()).unwrap();
        match play(&mut world) {
            Err(Failure::NotLinearizable(_) | Failure::InvariantViolated(_)) => {}
            Err(other) => panic!("SIM_SEED={seed}: {other}\nthe last events:\n{}", world.events()),
            Ok(()) => panic!("SIM_SEED={seed}: not found"),
        }
    }
}

/// One member is away while another one is removed, wiped, and admitted again. The wiped one is still empty,
/// and the leader and the fourth worker are cut off from it. The member that was away returns with the old
/// membership: it must not get the vote of the wiped one, which it takes for a member.
#[test]
fn wiped_replica_does_not_elect_a_stale_one() {
    each_seed("comes back empty", &spec(), come_back_empty);
}

/// The same, with a store that forgets where the log of a wiped replica ended.
#[test]
fn forgotten_log_floor_is_found() {
    every_seed_finds_the_bug(&Spec { forgets_floors: true, ..spec() }, come_back_empty);
}

/// Stops one member; another one is removed, wiped and admitted again, where the others do not reach it. Two
/// values are acknowledged.
fn come_back(world: &mut World, cast: &Cast) -> Result<(), Failure> {
    let Cast { away, wiped, leader, spare, .. } = *cast;
    let mut without: Vec<NodeId> = [away, leader, spare].map(|place| number(world, place)).into();
    without.sort_unstable();
    acknowledged(world, leader, 1)?;
    world.crash(away, Crash::Killed, DOWN_MS)?;
    drain(world, leader, wiped, true)?;
    world.until(
        "it is let go and wiped",
        CHANGE_MS,
        |_| Ok(()),
        |world| {
            cast.has_voters(world, &[leader, spare], &without)?;
            if cast.is_here(world, wiped) { Err("it is still here".into()) } else { Ok(()) }
        },
    )?;
    acknowledged(world, leader, 2)?;

    drain(world, leader, wiped, false)?;
    apart(world, &[away, wiped], &[leader, spare], true);
    drain(world, 0, spare, true)?;
    world.until(
        "it is to keep the shard again",
        CHANGE_MS,
        |_| Ok(()),
        |world| if cast.is_here(world, wiped) { Ok(()) } else { Err("it is not here".into()) },
    )
}

fn come_back_empty(world: &mut World) -> Result<(), Failure> {
    let cast = Cast::of(world)?;
    let Cast { away, wiped, leader, spare, .. } = cast;
    come_back(world, &cast)?;
    world.start(away)?;
    world.ticks(ELECTIONS_MS)?;

    // A leader elected by `away` and `wiped` has never seen the second value.
    let mut newest = 2;
    if let Ok(shown) = get(world, away, ROW)?
        && shown < newest
    {
        return Err(Failure::NotLinearizable(format!("{shown} was read at {away}, behind {newest}")));
    }
    if put(world, away, ROW, 3)?.is_ok() {
        newest = 3;
    }
    if let Ok(shown) = get(world, leader, ROW)?
        && shown < newest
    {
        return Err(Failure::NotLinearizable(format!("{shown} was read at {leader}, behind {newest}")));
    }
    apart(world, &[away, wiped], &[leader, spare], false);
    world.until("the cluster is whole again", CHANGE_MS, |_| Ok(()), World::is_healthy)?;
    for place in [away, wiped, leader, spare] {
        match get(world, place, ROW)? {
            Ok(shown) if shown >= newest => {}
            other => return Err(Failure::NotLinearizable(format!("{other:?} at {place}, behind {newest}"))),
        }
    }
    Ok(())
}

/// A replica that returned empty refuses its vote to a candidate whose log ends below the replica's log
/// floor, and refuses to take over from there. A candidate whose log ends at the floor gets the vote.
#[test]
fn a_candidate_below_the_floor_gets_no_vote() {
    each_seed("below the floor", &spec(), |world| {
        let cast = Cast::of(world)?;
        let Cast { shard, wiped, leader, spare, away } = cast;
        come_back(world, &cast)?;
        let store = world.nodes[wiped].headless().expect("it is up").host().store().clone();
        let (floor, voted) =
            (store.floor(shard.0).expect("it was wiped"), store.vote(shard.0).expect("it voted"));
        let below = LogId { index: floor.index - 1, ..floor };
        let (me, candidate) = (number(world, wiped), number(world, spare));
        let mut wanted = leader_vote(voted.leader_id.term + 1, candidate.0);
        wanted.committed = false;
        // The form of `consensus/forms.rs`, and no leader that is known to be down.
        let marked = |last, is_transfer| (wanted, Some(last), is_transfer, None::<NodeId>);
        let vote_request = |last| marked(last, false);

        // The replica votes for no candidate until it knows that there is no leader.
        let deadline = world.now + ELECTIONS_MS;
        while !call::<VoteResponse>(world, wiped, PRE_VOTE, shard, &vote_request(floor))?
            .is_ok_and(|told| told.vote_granted)
        {
            assert!(world.now < deadline, "it would vote for whoever has what it had");
        }
        let told = call::<VoteResponse>(world, wiped, PRE_VOTE, shard, &vote_request(below))?;
        assert!(told.is_ok_and(|told| !told.vote_granted), "it would vote for one that lacks what it had");
        let transfer = TransferLeaderRequest::<TypeConfig>::new(voted, me.0, Some(below));
        assert!(
            call::<TransferLeaderResponse<TypeConfig>>(world, wiped, TRANSFER, shard, &transfer)?.is_err()
        );
        world.ticks(ELECTIONS_MS / 10)?;
        for is_transfer in [true, false] {
            let told = call::<VoteResponse>(world, wiped, VOTE, shard, &marked(below, is_transfer))?;
            assert!(told.is_ok_and(|told| !told.vote_granted), "it votes for one that lacks what it had");
        }
        assert_eq!(store.vote(shard.0), Some(voted), "it has promised nothing, not to itself either");
        let told = call::<VoteResponse>(world, wiped, VOTE, shard, &vote_request(floor))?;
        assert!(told.is_ok_and(|told| told.vote_granted), "it votes for one that has what it had");
        apart(world, &[away, wiped], &[leader, spare], false);
        Ok(())
    });
}

/// Methods of `consensus::wire`, as in docs/internals/formats.md.
const VOTE: u8 = 3;
const PRE_VOTE: u8 = 4;
const TRANSFER: u8 = 5;

/// Calls a worker's group from the coordinator, as a member would.
fn call<T: DeserializeOwned + Send + 'static>(
    world: &mut World,
    to: NodeIndex,
    method: u8,
    group: GroupId,
    message: &impl Serialize,
) -> Result<Result<T, String>, Failure> {
    let mut body = group.0.to_le_bytes().to_vec();
    body.extend(postcard::to_stdvec(message).expect("it serializes"));
    let peer = Peer::Node(number(world, to));
    let told = run_on(world, 0, move |headless, deadline| async move {
        headless.links().call(&peer, ConnectionClass::Main, method, body.into(), deadline).await
    })?;
    let told = told.map_err(|error| Failure::TimedOut(error.to_string()))?;
    Ok(postcard::from_bytes(&told).expect("an answer"))
}

/// The log of the only member is restored in part. It begins with the membership, so that this replica alone
/// is the majority, and ends below where it ended when the replica was wiped. The replica's own vote must not
/// be enough.
#[test]
fn partially_restored_replica_does_not_elect_itself() {
    let spec = Spec { workers: 1, replication: 1, ..spec() };
    each_seed("comes back in part", &spec, come_back_in_part);
    every_seed_finds_the_bug(&Spec { forgets_floors: true, ..spec }, come_back_in_part);
}

fn come_back_in_part(world: &mut World) -> Result<(), Failure> {
    world.until("the cluster is founded", BOOTSTRAP_MS, |_| Ok(()), World::is_healthy)?;
    let (shard, worker) = (only_shard(world), world.spec.coordinators);
    for value in 1..=ENTRIES {
        acknowledged(world, worker, value)?;
    }
    world.crash(worker, Crash::Killed, DOWN_MS)?;
    world.nodes[worker].disk.wipe_to(shard.0, ENTRIES / 2).map_err(Failure::Node)?;
    world.start(worker)?;
    world.ticks(ELECTIONS_MS)?;
    let last = |world: &World| {
        world.nodes[worker].headless().and_then(|headless| headless.host().get(shard)).map(|g| g.status())
    };
    let status = last(world).ok_or(Failure::Node("the shard does not run".into()))?;
    assert!(status.last <= ENTRIES / 2 + 2 && !status.voters.is_empty(), "{status:?}");
    match get(world, worker, ROW)? {
        Ok(shown) => Err(Failure::NotLinearizable(format!("{shown} was read, behind {ENTRIES}"))),
        Err(_) => Ok(()),
    }
}

/// An order to wipe may be stale: a replica that votes is kept, with all its data.
#[test]
fn voter_is_not_wiped() {
    each_seed("votes", &Spec { workers: 3, ..spec() }, |world| {
        world.until("the cluster is founded", BOOTSTRAP_MS, |_| Ok(()), World::is_healthy)?;
        let shard = only_shard(world);
        let (leader, _) = world.leader(shard).expect("it is led");
        acknowledged(world, leader, 1)?;
        for place in world.workers() {
            let store = world.nodes[place].headless().expect("it is up").host().store().clone();
            run_on(world, place, move |headless, _| async move { headless.wipe(vec![shard]).await })?;
            let runs =
                world.nodes[place].headless().is_some_and(|headless| headless.host().get(shard).is_some());
            if !runs || store.floor(shard.0).is_some() || store.groups() != [shard.0] {
                return Err(Failure::InvariantViolated(format!(
                    "{} has wiped a voter",
                    world.nodes[place].name
                )));
            }
        }
        acknowledged(world, leader, 2)
    });
}

/// A replica was removed, which its shard's leader has confirmed. Before it is wiped it is a member again,
/// and has reported entries to the leader. The entries are large, so that the replica can answer the leader's
/// first append without a new one.
///
/// A wipe would then remove entries on which the leader counts.
#[test]
fn readmitted_replica_is_not_wiped() {
    each_seed("counted on again", &spec(), |world| {
        let cast = Cast::of(world)?;
        let Cast { shard, away, wiped, leader, spare } = cast;
        let mut without: Vec<NodeId> = [away, leader, spare].map(|place| number(world, place)).into();
        without.sort_unstable();
        let me = number(world, wiped);
        for value in 1..=ENTRIES {
            let told = put_text(world, leader, ROW, "0".repeat(LARGE_BYTES) + &value.to_string())?;
            told.map_err(|error| Failure::TimedOut(format!("write {value}: {error}")))?;
        }
        drain(world, leader, wiped, true)?;
        // The order to wipe does not reach the replica: the test performs its steps instead.
        apart(world, &[0], &[wiped], true);
        world.until(
            "it is let go",
            CHANGE_MS,
            |_| Ok(()),
            |world| cast.has_voters(world, &[away, leader, spare], &without),
        )?;
        let host = world.nodes[wiped].headless().expect("it is up").host().clone();
        let noted = host.wipe_target(shard).expect("it runs");
        let had = host.get(shard).expect("it runs").status().last;
        let asked = move |headless: std::sync::Arc<HeadlessNode>, deadline| async move {
            headless.router().needs_replica(shard, me, deadline).await
        };
        assert_eq!(run_on(world, wiped, asked)?, Ok(false));

        drain(world, leader, wiped, false)?;
        drain(world, leader, spare, true)?;
        let counts = |world: &World| {
            let (_, group) = world.leader(shard)?;
            group.status().matched.get(&me).copied().filter(|matched| *matched > 0)
        };
        let deadline = world.now + CHANGE_MS;
        let matched = loop {
            world.tick()?;
            match counts(world) {
                Some(matched) => break matched,
                None if world.now > deadline => return Err(Failure::TimedOut("it is a member again".into())),
                None => {}
            }
        };
        // Messages in flight are held for a while.
        apart(world, &[away, leader, spare], &[wiped], true);
        let has = host.get(shard).expect("it runs").status().last;
        if matched > had || has != had {
            return Err(Failure::TimedOut(format!("counted on up to {matched}, of {had}, and {has} by now")));
        }
        let told = run_on(world, wiped, |headless, _| async move { headless.host().wipe(&noted).await })?;
        if told != Ok(false) {
            return Err(Failure::InvariantViolated(format!("what is counted on was wiped: {told:?}")));
        }
        // The replica goes on at once.
        assert!(cast.is_here(world, wiped));
        apart(world, &[0, away, leader, spare], &[wiped], false);
        world.until("the cluster is whole again", CHANGE_MS, |_| Ok(()), World::is_healthy)?;
        acknowledged(world, wiped, ENTRIES + 1)
    });
}
