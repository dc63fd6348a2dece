//! A schedule against a model of its destination, with failing jobs, crashes, late removals and wrong clocks.

use std::collections::{BTreeMap, VecDeque};

use proptest::prelude::*;
use quoring_api::{bodies::backups::BackupSchedule, command::Timestamp, time::rfc3339};

use crate::{
    config::{BackupPolicy, Schedule},
    coordinator::backups::{
        Backups, Change, Job, JobState,
        chains::{Catalog, Name, Stage},
    },
    ring::map::sample::CLUSTER_ID,
};

const HOUR_MS: u64 = 3_600_000;
const YEAR_MS: u64 = 365 * 24 * HOUR_MS;

struct Model {
    schedule: Schedule,
    now: Timestamp,
    jobs: Backups,
    stored: Catalog,
    bases: BTreeMap<Name, Option<Name>>,
    last_good: Option<Name>,
}

impl Model {
    fn hourly(keep_hours: u64) -> Self {
        let policy = BackupPolicy::parse(&BackupSchedule::new("s3://b/")).unwrap();
        let now = Timestamp(500 * YEAR_MS);
        let schedule = Schedule::new(BackupPolicy { keep_ms: keep_hours * HOUR_MS, ..policy }, Some(now));
        let (jobs, stored, bases, last_good) = Default::default();
        Self { schedule, now, jobs, stored, bases, last_good }
    }

    fn remove(&mut self, names: impl IntoIterator<Item = Name>) {
        for name in names {
            self.stored.0.remove(&name);
            assert_ne!(Some(name), self.last_good);
            for (kept, stage) in &self.stored.0 {
                assert!(*stage == Stage::Partial || self.bases[kept] != Some(name), "{kept} needs {name}");
            }
        }
    }

    /// Runs the next job up to a stage, and returns what has expired.
    fn run(&mut self, stage: Stage, state: JobState) -> Vec<Name> {
        let due = self.jobs.due(&self.schedule, self.now).unwrap();
        assert!(due.0 <= self.now.0 + HOUR_MS + 5_000);
        self.now = Timestamp(due.0 + 1);
        self.remove(self.stored.leftovers());
        let after = self.jobs.scheduled().next().map(|job| job.id.clone());
        let job = self.jobs.next_job(&self.schedule.policy, &self.stored, CLUSTER_ID, self.now);
        let job = Job { id: format!("scheduled-{}", self.bases.len()), attempt: 1, ..job };
        self.jobs.begin_scheduled(&job, after.as_deref(), rfc3339(self.now)).unwrap();
        let rival = Job { id: "scheduled-rival".into(), ..Job::default() };
        assert!(self.jobs.begin_scheduled(&rival, Some(&job.id), String::new()).is_err(), "one is running");
        let (name, base) = (Name::parse(&job.to).unwrap(), job.base.as_deref().and_then(Name::parse));
        assert!(base.is_none() || base == self.last_good);
        assert_eq!(self.bases.insert(name, base), None, "no name is used twice");
        self.stored.insert(name, stage);
        self.jobs.apply(&Change::Report(Job { state, ..job }.into()), rfc3339(self.now)).unwrap();
        assert!(self.jobs.begin_scheduled(&rival, after.as_deref(), String::new()).is_err(), "an old plan");
        if state != JobState::Done {
            return Vec::new();
        }
        self.last_good = Some(name);
        self.stored.expired(&self.schedule.policy, name)
    }

    fn succeed(&mut self, times: u64) {
        for _ in 0..times {
            let expired = self.run(Stage::Verified, JobState::Done);
            self.remove(expired);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn no_fault_costs_a_base_or_the_last_good_backup(keep in 1_u64..20, faults in prop::collection::vec(0..20, 0..120)) {
        let (mut model, mut paused) = (Model::hourly(keep), VecDeque::new());
        for fault in faults {
            match fault {
                0 => drop(model.run(Stage::Partial, JobState::Failed)),
                1 => drop(model.run(Stage::Complete, JobState::Failed)),
                2 => drop(model.run(Stage::Verified, JobState::Cancelled)),
                3 => model.now.0 += YEAR_MS,
                4 => model.now.0 -= YEAR_MS,
                // A recovery of the coordinators loses the jobs.
                5 => model.jobs = Backups::default(),
                // One pruning dies halfway, and another goes on in small steps beside later runs.
                6 | 7 => paused = model.run(Stage::Verified, JobState::Done).into(),
                8..=10 => model.remove(paused.pop_front()),
                _ => model.succeed(1),
            }
        }
        model.succeed(2 * keep + 2);
        prop_assert!(model.stored.0.values().all(|stage| *stage == Stage::Verified));
        prop_assert!(model.stored.0.len() as u64 <= keep + keep / 2 + 2);
        prop_assert!(model.stored.0.keys().any(|name| name.begun.0 + keep * HOUR_MS <= model.now.0));
    }
}

#[test]
fn a_jump_of_the_clock_costs_a_quarter_of_the_history_at_most() {
    let mut model = Model::hourly(40);
    model.succeed(70);
    model.now.0 += YEAR_MS;
    assert!(model.jobs.status(Some(&model.schedule), model.now).overdue);
    model.succeed(1);
    assert!(model.stored.0.len() > 30 && !model.jobs.status(Some(&model.schedule), model.now).overdue);
}

#[test]
fn endless_failures_neither_fill_the_destination_nor_hide_good_backups() {
    let mut model = Model::hourly(4);
    let manual = Job { id: "manual".into(), state: JobState::Failed, ..Job::default() };
    model.jobs.apply(&Change::Begin(manual.into()), String::new()).unwrap();
    assert_eq!(model.jobs.status(None, model.now).failed.unwrap().id, "manual");
    model.succeed(1);
    for stage in [Stage::Partial, Stage::Complete].repeat(100) {
        model.run(stage, JobState::Failed);
    }
    let status = model.jobs.status(Some(&model.schedule), model.now);
    assert!(status.overdue && status.failed.is_some() && model.stored.0.len() == 3);
    assert_eq!(Name::parse(&status.last_good.unwrap().to), model.last_good);
    assert_eq!(model.jobs.all().next().unwrap().id, "manual");
    assert_eq!(model.jobs.status(None, model.now).failed, None);
}

#[test]
fn only_exact_names_belong_to_a_schedule() {
    let text = "19700102T000000.005Z-0000001f-7.02";
    assert_eq!(
        Name::parse(text),
        Some(Name { cluster: 31, chain: 7, index: 2, begun: Timestamp(86_400_005) })
    );
    for other in [format!("{text}.copy"), format!("é{text}"), text.replace("-7", "-07"), "monday".into()] {
        assert_eq!(Name::parse(&other), None, "{other}");
    }
}
