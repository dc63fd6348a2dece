//! Operations whose first attempt has taken effect unseen, and backups by a node with an old map.

use quoring::{
    cluster::rpc::{auth::ChangeAuth, coordinator::DrainWorker},
    runtime::backup::Backup,
};
use quoring_api::error::Outcome;
use quoring_core::{
    auth::{Change, Digest, Rights, SecretHash},
    coordinator::backups::BackupRequest,
};

use super::{
    disk::Crash,
    recovery::until,
    requests::{run_on, spawn_on, wait_for},
    scenario::{FOR_GOOD_MS, one_shard, play, violation},
    world::{Failure, World},
};

/// The coordinator is killed between the commit and its answer, and refuses the connection of the retry.
#[test]
fn an_applied_order_is_never_reported_as_without_effect() {
    play("an unanswered drain", 1, &one_shard(4), |world, _| {
        world.ticks(2_000)?;
        let (gateway, id) = (1, world.nodes[2].name.parse().unwrap());
        world.net.set_cut(0, gateway, true);
        let mut answer = spawn_on(world, gateway, |node, deadline| async move {
            node.router().coordinate(DrainWorker { id, draining: true }, deadline).await
        });
        until(world, "it is applied", |world| {
            world.map().unwrap().workers.values().any(|worker| worker.draining)
        })?;
        world.crash(0, Crash::Killed, FOR_GOOD_MS)?;
        world.net.reset(0, gateway);
        world.net.heal();
        match wait_for(world, &mut answer)? {
            Err(error) if error.outcome() == Outcome::Unknown => Ok(()),
            other => Err(violation(format!("the order was applied, and answered {other:?}"))),
        }
    });
}

fn change_tokens(world: &mut World, change: Change) -> Result<(), Failure> {
    let told = run_on(world, 0, move |node, deadline| async move {
        node.router().coordinate(ChangeAuth { by: None, change }, deadline).await
    })?;
    told.map(drop).map_err(violation)
}

/// The node has missed the revocation, and gets the request in the moment in which it is reached again.
#[test]
fn a_backup_has_no_token_that_was_revoked_before_its_order() {
    play("a backup by an old map", 3, &one_shard(4), |world, _| {
        let (name, secret) = ("leaked".to_owned(), SecretHash::new(&Digest::of("secret"), [1; 16]));
        change_tokens(
            world,
            Change::Create { name: name.clone(), rights: Rights::root(), ttl_ms: None, secret },
        )?;
        world.ticks(2_000)?;
        let has_no_replica = |place: &usize| world.nodes[*place].headless().unwrap().host().all().is_empty();
        let runner =
            world.workers().into_iter().find(has_no_replica).expect("four workers, and three copies");
        for other in (0..world.nodes.len()).filter(|other| *other != runner) {
            world.net.set_refused(other, runner, true);
            world.net.set_refused(runner, other, true);
            world.net.reset(other, runner);
        }
        change_tokens(world, Change::Revoke { name })?;
        world.ticks(100)?;
        world.net.heal();
        let dir = tempfile::tempdir().unwrap();
        let to = format!("file://{}/backup", dir.path().display());
        let request =
            BackupRequest { to: to.clone(), incremental_of: None, key_file: None, bytes_per_second: None };
        run_on(world, runner, |node, deadline| async move { node.back_up(request, deadline).await })?
            .map_err(violation)?;
        until(world, "the backup is complete", |_| dir.path().join("backup/complete").exists())?;
        let tokens = run_on(world, 0, |_, _| async move {
            Backup::open(&to.parse().unwrap(), None).await.unwrap().manifest().head.auth.tokens.len()
        })?;
        if tokens == 0 { Ok(()) } else { Err(violation("the backup has the revoked token")) }
    });
}
