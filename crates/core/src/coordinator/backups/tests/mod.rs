//! The life of jobs, and their bytes.

mod schedule;

use super::{sample::*, *};
use crate::fixed_bytes::check_variants;

fn begin(id: &str) -> Change {
    Change::Begin(Job { id: id.into(), to: id.into(), ..Job::default() }.into())
}

fn report(attempt: u32, shards_done: u64) -> Change {
    let progress = Progress { shards: 2, shards_done, ..Progress::default() };
    Change::Report(Job { id: "a".into(), attempt, progress, ..Job::default() }.into())
}

fn restart(attempt: u32) -> Change {
    Change::Restart { id: "a".into(), attempt, node: "n".into() }
}

fn cancel(id: &str) -> Change {
    Change::Cancel(id.into())
}

/// Returns `+` for each change that is accepted and `-` for each other, and the jobs after them.
fn play(changes: impl IntoIterator<Item = Change>) -> (String, Vec<Job>) {
    let mut backups = Backups::default();
    let sign = |change| if backups.apply(&change, String::new()).is_ok() { '+' } else { '-' };
    (changes.into_iter().map(sign).collect(), backups.all().cloned().collect())
}

#[test]
fn only_the_latest_report_of_the_latest_attempt_counts() {
    let (signs, jobs) =
        play([begin("a"), restart(1), restart(1), report(2, 1), report(1, 2), report(2, 0), begin("a")]);
    assert_eq!((&*signs, jobs.len(), jobs[0].attempt, jobs[0].progress.shards_done), ("++-+-++", 1, 2, 1));
}

#[test]
fn a_job_can_be_cancelled_unless_it_is_being_completed() {
    assert_eq!(play([begin("a"), cancel("a"), cancel("a"), report(1, 2), restart(1)]).0, "+++--");
    assert_eq!(play([begin("a"), report(1, 2), cancel("a"), restart(1), cancel("a")]).0, "++-+-");
    assert_eq!(play([begin("a"), report(1, 2), restart(1), report(2, 0), cancel("a")]).0, "+++++");
}

#[test]
fn attempts_and_jobs_are_bounded() {
    let (_, jobs) = play([begin("a")].into_iter().chain((1..=MAX_BACKUP_ATTEMPTS).map(restart)));
    assert_eq!(jobs[0].state, JobState::Failed);
    assert_eq!(play(["a", "b", "c", "d", "e"].map(begin)).0, "++++-");
    let ended = (0..200).map(|id| id.to_string()).flat_map(|id| [begin(&id), cancel(&id)]);
    let (_, jobs) = play([begin("a")].into_iter().chain(ended));
    assert_eq!((jobs.len(), &*jobs[0].id, &*jobs[1].id), (MAX_RECORDED_BACKUPS, "a", "101"));
}

#[test]
fn changes_have_fixed_bytes() {
    check_variants(&[
        (Change::Begin(job().into()), &*format!("00 | {JOB}")),
        (Change::Report(job().into()), &format!("01 | {JOB}")),
        (restart(3), "02 | 01 'a' | 03 | 01 'n'"),
        (cancel("a"), "03 | 01 'a'"),
    ]);
    check_variants(&[
        (JobState::Running, "00"),
        (JobState::Done, "01"),
        (JobState::Failed, "02"),
        (JobState::Cancelled, "03"),
    ]);
}
