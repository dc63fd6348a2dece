//! The standby: followers that run at once and die at any moment, requests that arrive late or twice, faults
//! of its nodes, and a promotion.

use std::{
    fs,
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};

use quoring::{
    cluster::rpc::deltas::StandbyUpload,
    node::{backup::cut::Cut, headless::HeadlessNode},
    runtime::backup::{self, Location},
    tools::restore::standby::{Follower, Link, Turn},
};
use quoring_api::error::Error;
use quoring_core::{coordinator::standby::Standby, shard::keys};
use rand::{RngExt as _, rngs::StdRng};
use tokio::{
    sync::oneshot::{Receiver, error::TryRecvError},
    time::{Instant, sleep_until, timeout},
};

use super::{
    Mishap,
    source::{History, name_of_delta},
    writers,
};
use crate::{
    disk::Crash,
    fault_kinds::Fault,
    faults::Faults,
    lease_faults::must,
    requests::{ANSWER_MS, spawn_on},
    run::BOOTSTRAP_MS,
    scenario::violation,
    world::{Failure, Spec, World},
};

const FAULTS: [Fault; 7] = [
    Fault::Crash(Crash::Killed),
    Fault::Crash(Crash::Unpowered),
    Fault::IsolateLeader,
    Fault::SlowLink,
    Fault::Reset,
    Fault::SplitShard,
    Fault::Drain,
];

const FOLLOWERS: usize = 2;
const PROMOTION_MS: u64 = 120_000;

/// The files appear this many times as fast as they were written.
const SPEED: u64 = 2;

/// What the followers have sent and heard.
#[derive(Default)]
struct Traffic {
    sent: Vec<StandbyUpload>,
    state: Option<Standby>,
    /// While this is set, only the first part of each shard's cells arrives.
    drops_cells: bool,
}

fn link(node: Arc<HeadlessNode>, traffic: Arc<Mutex<Traffic>>) -> Link {
    Arc::new(move |upload| {
        let node = node.clone();
        let traffic = traffic.clone();
        Box::pin(async move {
            let deadline = Instant::now() + Duration::from_millis(ANSWER_MS);
            let is_cut = matches!(upload, StandbyUpload::Cells(..)) && traffic.lock().unwrap().drops_cells;
            traffic.lock().unwrap().sent.push(upload.clone());
            let reply = match upload {
                StandbyUpload::Cells(round, mut chunk) if is_cut => {
                    let whole = chunk.clone();
                    quoring_core::shard::import::take_pair(&mut chunk);
                    let first = StandbyUpload::Cells(round, whole.slice(..whole.len() - chunk.len()));
                    node.router().follow(first, deadline).await.and(Err(Error::Unknown("cut off".into())))
                }
                upload => node.router().follow(upload, deadline).await,
            };
            let reply = reply.map_err(|error| backup::Error::Storage(error.to_string()))?;
            let known = &mut traffic.lock().unwrap().state;
            if reply.as_ref().map(|state| state.round) >= known.as_ref().map(|state| state.round)
                && reply.is_some()
            {
                known.clone_from(&reply);
            }
            Ok(reply)
        })
    })
}

struct Site<'h> {
    world: World,
    history: &'h History,
    dir: tempfile::TempDir,
    rng: StdRng,
    traffic: Arc<Mutex<Traffic>>,
    followers: [Option<Receiver<bool>>; FOLLOWERS],
}

impl Site<'_> {
    /// Replaces the followers that have ended. Returns whether one of them has opened the cluster.
    fn follow(&mut self, promotes: bool) -> bool {
        for number in 0..FOLLOWERS {
            match self.followers[number].as_mut().map(Receiver::try_recv) {
                Some(Ok(true)) => return true,
                Some(Err(TryRecvError::Empty)) => continue,
                _ => {}
            }
            let traffic = self.traffic.clone();
            let from = Location::Path(self.dir.path().into());
            let life = Duration::from_millis(self.rng.random_range(50..4_000));
            let promotes = promotes && number == 0;
            let work = move |node: Arc<HeadlessNode>, _| async move {
                let clock = node.host().clock().clone();
                let mut follower = Follower::new(link(node, traffic), from, None, None, clock);
                follower.set_patience(Duration::from_millis(300));
                let run = async {
                    loop {
                        match follower.turn(promotes).await {
                            Ok(Turn::Advanced) => continue,
                            Ok(_) if promotes && follower.promote().await.is_ok_and(|done| done) => return,
                            _ => sleep_until(Instant::now() + Duration::from_millis(100)).await,
                        }
                    }
                };
                timeout(life, run).await.is_ok()
            };
            self.followers[number] =
                self.world.any_up(&mut self.rng).map(|at| spawn_on(&self.world, at, work));
        }
        false
    }

    /// Now and then, an earlier request arrives again.
    fn repeat_a_request(&mut self) {
        let traffic = self.traffic.lock().unwrap();
        if traffic.sent.is_empty() || !self.rng.random_bool(0.02) {
            return;
        }
        let upload = traffic.sent[self.rng.random_range(0..traffic.sent.len())].clone();
        let is_whole_target = matches!(upload, StandbyUpload::Cells(..)) && traffic.drops_cells;
        if let Some(at) = self.world.any_up(&mut self.rng).filter(|_| !is_whole_target) {
            drop(spawn_on(&self.world, at, |node, deadline| async move {
                node.router().follow(upload, deadline).await
            }));
        }
    }

    fn copy(&self, file: &Path) {
        let to = self.dir.path().join(file.strip_prefix(self.history.dir.path()).unwrap());
        fs::create_dir_all(to.parent().unwrap()).unwrap();
        fs::copy(file, to).unwrap();
    }

    /// Removes the delta of which the standby has only a part, if there is one.
    fn lose_the_target(&mut self) -> bool {
        let mut traffic = self.traffic.lock().unwrap();
        let Some(Standby { target: Some(target), round, .. }) = traffic.state.clone() else { return false };
        let is_begun = traffic
            .sent
            .iter()
            .filter(|it| matches!(it, StandbyUpload::Cells(own, _) if *own == round))
            .count()
            > 3;
        let Some(file) = self.history.files.iter().find(|file| file.1.ends_with(&target.name) && is_begun)
        else {
            return false;
        };
        fs::remove_file(self.dir.path().join(file.1.strip_prefix(self.history.dir.path()).unwrap())).unwrap();
        traffic.drops_cells = false;
        true
    }

    fn play(&mut self, seed: u64, mishap: Mishap) -> Result<(), Failure> {
        let files = &self.history.files;
        let deltas: Vec<_> = (0..files.len()).filter(|at| name_of_delta(&files[*at].1).is_some()).collect();
        let struck = deltas[self.rng.random_range(4..deltas.len() - 4)];
        let last = if self.rng.random_bool(0.5) {
            files.len() - 1
        } else {
            self.rng.random_range(struck..files.len())
        };
        let mut faults = Faults::new(seed, FAULTS.into());
        let began = self.world.now;
        let mut awaits_loss = mishap == Mishap::LostTarget;
        let mut next = 0;
        while next <= last {
            self.world.tick()?;
            faults.step(&mut self.world)?;
            self.follow(false);
            self.repeat_a_request();
            let has_backup =
                self.traffic.lock().unwrap().state.as_ref().is_some_and(|it| it.reached.is_some());
            if awaits_loss && next >= struck && has_backup {
                self.traffic.lock().unwrap().drops_cells = true;
                awaits_loss = !self.lose_the_target();
            }
            if (files[next].0 - files[0].0) / SPEED <= self.world.now - began {
                if mishap != Mishap::Gap || next != struck {
                    self.copy(&files[next].1);
                }
                next += 1;
            }
        }
        self.traffic.lock().unwrap().drops_cells = false;
        faults.end(&mut self.world)?;
        let deadline = self.world.now + PROMOTION_MS;
        while !self.follow(true) {
            self.world.tick()?;
            faults.repair(&mut self.world)?;
            self.repeat_a_request();
            if self.world.now > deadline {
                return Err(Failure::TimedOut(format!(
                    "the promotion of {:?}",
                    self.traffic.lock().unwrap().state
                )));
            }
        }
        let newest =
            files[..=last].iter().filter_map(|file| self.history.deltas.get(name_of_delta(&file.1)?)).max();
        self.judge(newest.filter(|_| mishap == Mishap::Nothing))
    }

    fn judge(&mut self, newest: Option<&writers::Counts>) -> Result<(), Failure> {
        self.world.until("the promoted cluster serves", BOOTSTRAP_MS, |_| Ok(()), World::is_healthy)?;
        self.world.ticks(1_000)?;
        let cells = must(&mut self.world, "a cut", |router, deadline| async move {
            let mut cut = Cut::take(&router, deadline).await?;
            let mut cells = Vec::new();
            while let Some(page) = cut.next_page().await? {
                cells.extend(page.pairs.into_iter().filter(|pair| keys::read_cell(&pair.0).is_ok()));
            }
            Ok::<_, Error>(cells)
        })?;
        let counts = writers::judge("the promoted standby", &cells)?;
        let reached = self.traffic.lock().unwrap().state.clone().unwrap().reached.unwrap().name;
        let is_as_told = self.history.deltas.get(&reached).is_none_or(|told| *told == counts);
        if !is_as_told || newest.is_some_and(|newest| counts < *newest) {
            return Err(violation(format!(
                "the standby has {counts:?} at {reached}, and the newest is {newest:?}"
            )));
        }
        Ok(())
    }
}

pub(super) fn run(history: &History, seed: u64, mishap: Mishap) -> Result<(), Failure> {
    let spec =
        Spec { coordinators: 1, workers: 3, spares: 1, shards: 2, awaits_restore: true, ..Spec::default() };
    let mut site = Site {
        world: World::new(seed, spec)?,
        history,
        dir: tempfile::tempdir().unwrap(),
        rng: crate::rng(seed, "standby", mishap as u64),
        traffic: Arc::default(),
        followers: Default::default(),
    };
    let played = site.world.ticks(history.files[0].0).and_then(|()| site.play(seed + mishap as u64, mishap));
    played.map_err(|failure| {
        violation(format!("with {mishap:?}: {failure}\nthe standby's events:\n{}", site.world.events()))
    })
}
