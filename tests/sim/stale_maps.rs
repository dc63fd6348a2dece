//! Maps that arrive late.

use quoring::cluster::{
    peer::{ConnectionClass, Peer},
    rpc::node::InstallMap,
};

use super::{
    disk::Crash,
    requests::{ANSWER_MS, number, run_on},
    scenario::{FOR_GOOD_MS, play},
    world::{Failure, Spec, World},
};

/// An answer with an older map may arrive after a newer map. It must replace neither the map nor the known
/// addresses; otherwise this node would find no node that it is not connected to.
#[test]
fn stale_map_is_ignored() {
    let spec = Spec { workers: 3, spares: 0, shards: 1, ..Spec::default() };
    play("late map", 1, &spec, |world, _| scenario(world));
}

fn scenario(world: &mut World) -> Result<(), Failure> {
    let [one, other] = [0, 1].map(|worker| world.spec.coordinators + worker);
    let (of_one, of_other) = (number(world, one), number(world, other));
    let mut old = world.map().expect("it is founded");
    old.epoch.0 -= 1;
    old.workers.clear();
    old.coordinators.clear();
    let told = run_on(world, 0, move |headless, deadline| async move {
        let call = InstallMap { map: old };
        headless.router().call_node(&Peer::Node(of_one), &call, deadline).await
    })?;
    assert_eq!(told, Ok(()));
    // Otherwise the other node could connect to this one, which has to notice that the other is gone.
    world.crash(other, Crash::Killed, FOR_GOOD_MS)?;
    world.ticks(ANSWER_MS)?;
    let refused = run_on(world, one, move |headless, deadline| async move {
        headless.links().connection(&Peer::Node(of_other), ConnectionClass::Main, deadline).await.map(drop)
    })?;
    let why = refused.expect_err("it is down").to_string();
    assert!(!why.contains("not known"), "{why}");
    Ok(())
}
