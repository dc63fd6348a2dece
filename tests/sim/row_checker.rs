//! Checks what is read of rows that have one writer each.
//!
//! The writer makes one change of a row at a time, and retries each under its idempotency key until its
//! outcome is known. Therefore a row goes through its changes in the order in which they were begun. Each
//! answer about it is judged as it comes, whatever the kind of read: it must show one of the changes that
//! cannot have been overwritten by then.
//!
//! All times are simulated, in ms. A call in the ms in which an answer arrives counts as called before that
//! answer.

use std::collections::BTreeMap;

use rand::{RngExt, rngs::StdRng};

/// Time for which a row may be read after its TTL has ended by any clock, ms: a leader first has to
/// learn the time.
const LATE_MS: u64 = 3_000;

/// The place of a row in ring order: its position and its name.
pub(crate) type RowPosition = (u64, String);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Change {
    Put { ttl_ms: Option<u64> },
    Delete,
}

/// A change of a row, and what is known about it.
#[derive(Debug, Clone)]
struct Step {
    change: Change,
    begun: u64,
    /// When its writer was told that it has happened.
    told: Option<u64>,
    /// When a linearizable read first showed it.
    seen: Option<u64>,
    /// When a linearizable read first showed that its TTL is over.
    ended: Option<u64>,
    version: Option<u64>,
}

/// The answer of a read about a row: the number of a change, and the version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Found {
    pub(crate) number: usize,
    pub(crate) version: u64,
}

/// When and how rows were read.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Look {
    pub(crate) called: u64,
    pub(crate) answered: u64,
    /// For a stale read: the answer includes everything acknowledged before this time.
    pub(crate) stale_as_of: Option<u64>,
}

/// A page of a table: some rows, and the place behind which the next page begins.
#[derive(Debug, Clone, Default)]
pub(crate) struct Part {
    pub(crate) rows: Vec<(RowPosition, Found)>,
    pub(crate) next: Option<RowPosition>,
}

/// All rows, by name.
pub(crate) struct RowChecker {
    rows: BTreeMap<String, (u64, Vec<Step>)>,
    /// Maximum difference between the times of two leaders, ms.
    off_ms: u64,
}

impl RowChecker {
    /// Creates a checker of rows at these positions, none of which has been written.
    pub(crate) fn new(rows: impl Iterator<Item = RowPosition>, off_ms: u64) -> Self {
        let never =
            Step { change: Change::Delete, begun: 0, told: Some(0), seen: None, ended: None, version: None };
        Self { rows: rows.map(|(position, name)| (name, (position, vec![never.clone()]))).collect(), off_ms }
    }

    /// Returns a random row.
    pub(crate) fn any(&self, rng: &mut StdRng) -> String {
        let place = rng.random_range(0..self.rows.len());
        self.rows.keys().nth(place).cloned().expect("there are so many")
    }

    /// Returns all rows.
    pub(crate) fn names(&self) -> Vec<String> {
        self.rows.keys().cloned().collect()
    }

    fn steps(&mut self, row: &str) -> &mut Vec<Step> {
        &mut self.rows.get_mut(row).expect("a row of these").1
    }

    /// Records that the writer of a row begins a change, and returns the change's number.
    pub(crate) fn begin(&mut self, row: &str, change: Change, now: u64) -> usize {
        let steps = self.steps(row);
        assert!(steps.last().is_some_and(|last| last.told.is_some()), "the fate of one is open");
        steps.push(Step { change, begun: now, told: None, seen: None, ended: None, version: None });
        steps.len() - 1
    }

    /// Records that the latest change of a row was acknowledged to its writer.
    pub(crate) fn told(&mut self, row: &str, version: u64, now: u64) -> Result<(), String> {
        let number = self.steps(row).len() - 1;
        self.steps(row)[number].told = Some(now);
        self.has_version(row, number, version)
    }

    /// Checks that one write has one version in all answers.
    fn has_version(&mut self, row: &str, number: usize, version: u64) -> Result<(), String> {
        let step = &mut self.steps(row)[number];
        match *step.version.get_or_insert(version) {
            // Deleting an absent row again succeeds, and takes no version.
            _ if step.change == Change::Delete => Ok(()),
            known if known == version => Ok(()),
            known => Err(format!("change {number} of {row} has version {version}, and had {known}")),
        }
    }

    /// Judges an answer about one row.
    pub(crate) fn judge(&mut self, row: &str, found: Option<Found>, look: Look) -> Result<(), String> {
        let off_ms = self.off_ms;
        let steps = self.steps(row);
        let wrong = |why: String| Err(format!("{row} is shown as {found:?} ({look:?}): {why}; {steps:#?}"));
        let least = match look.stale_as_of {
            Some(as_of) => steps.iter().rposition(|step| step.told.is_some_and(|told| told < as_of)),
            None => steps
                .iter()
                .rposition(|step| step.told.into_iter().chain(step.seen).any(|known| known < look.called)),
        };
        let least = least.unwrap_or(0);
        let most = steps.iter().rposition(|step| step.begun <= look.answered).unwrap_or(0);
        let number = match found {
            Some(Found { number, .. }) if number > most => return wrong("nobody has written that".into()),
            Some(Found { number, .. }) if number < least => {
                return wrong(format!("change {least} was acknowledged or read before"));
            }
            Some(Found { number, .. }) => {
                let Step { change: Change::Put { ttl_ms }, told, ended, .. } = steps[number] else {
                    return wrong("that change removed it".into());
                };
                if look.stale_as_of.is_none() {
                    if ended.is_some_and(|ended| ended < look.called) {
                        return wrong("it was told to have expired".into());
                    }
                    let last = told.zip(ttl_ms).map(|(told, ttl_ms)| told + ttl_ms + off_ms + LATE_MS);
                    if last.is_some_and(|last| last < look.called) {
                        return wrong("its lifetime is over".into());
                    }
                }
                number
            }
            None => {
                let may_be_absent = |step: &Step| match step.change {
                    Change::Delete => true,
                    Change::Put { ttl_ms } => {
                        ttl_ms.is_some_and(|ttl_ms| step.begun + ttl_ms <= look.answered + off_ms)
                    }
                };
                let mut absent = (least..=most).filter(|number| may_be_absent(&steps[*number]));
                let Some(first) = absent.next() else {
                    return wrong("it was there all the time".into());
                };
                // This change alone can explain the absence.
                if absent.next().is_none()
                    && look.stale_as_of.is_none()
                    && steps[first].change != Change::Delete
                {
                    steps[first].ended.get_or_insert(look.answered);
                }
                first
            }
        };
        if look.stale_as_of.is_none() {
            steps[number].seen.get_or_insert(look.answered);
        }
        match found {
            Some(Found { version, .. }) => self.has_version(row, number, version),
            None => Ok(()),
        }
    }

    /// Judges a page of the table behind a place. Each row of that section is in it or may be absent, no row
    /// is in it twice, and none is in it that was never written.
    pub(crate) fn judge_part(
        &mut self,
        behind: Option<&RowPosition>,
        part: &Part,
        look: Look,
    ) -> Result<(), String> {
        let mut last = behind;
        for (place, _) in &part.rows {
            if last.is_some_and(|last| last >= place) {
                return Err(format!("{place:?} comes behind {last:?}"));
            }
            last = Some(place);
        }
        let mut found: BTreeMap<&RowPosition, Found> =
            part.rows.iter().map(|(place, found)| (place, *found)).collect();
        let is_in = |place: &RowPosition| {
            behind.is_none_or(|behind| behind < place) && part.next.as_ref().is_none_or(|next| place <= next)
        };
        let places: Vec<RowPosition> =
            self.rows.iter().map(|(name, (position, _))| (*position, name.clone())).filter(is_in).collect();
        for place in places {
            self.judge(&place.1, found.remove(&place), look)?;
        }
        match found.first_key_value() {
            Some((place, _)) => {
                Err(format!("{place:?} is listed, and is no row or not of this part: {part:?}"))
            }
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OFF_MS: u64 = 100;
    const SHORT: Change = Change::Put { ttl_ms: Some(1_000) };
    const LASTING: Change = Change::Put { ttl_ms: None };

    /// Row `a` after these changes, each with the times at which it was begun and acknowledged.
    fn after(changes: &[(Change, u64, Option<u64>)]) -> RowChecker {
        let names = ["a", "b", "c"].iter().zip(1..).map(|(name, position)| (position, (*name).to_owned()));
        let mut rows = RowChecker::new(names, OFF_MS);
        for (change, begun, told) in changes {
            let number = rows.begin("a", *change, *begun);
            if let Some(told) = told {
                rows.told("a", number as u64, *told).unwrap();
            }
        }
        rows
    }

    fn found(number: usize) -> Option<Found> {
        Some(Found { number, version: number as u64 })
    }

    fn at(called: u64) -> Look {
        Look { called, answered: called + 10, stale_as_of: None }
    }

    fn stale(called: u64, as_of: u64) -> Look {
        Look { stale_as_of: Some(as_of), ..at(called) }
    }

    #[test]
    fn acknowledged_writes_are_read() {
        let mut rows = after(&[(LASTING, 10, Some(20)), (LASTING, 100, Some(200))]);
        assert!(rows.judge("a", found(1), at(150)).is_ok(), "both were possible");
        assert!(rows.judge("a", found(1), at(201)).is_err(), "the second one was acknowledged");
        assert!(rows.judge("a", None, at(201)).is_err(), "it was never removed");
        assert!(rows.judge("a", found(3), at(201)).is_err(), "nobody wrote it");
        let again = Found { number: 2, version: 7 };
        assert!(rows.judge("a", Some(again), at(201)).is_err(), "it was written twice");
        assert!(rows.judge("a", found(2), at(201)).is_ok());
        assert!(rows.judge("b", None, at(201)).is_ok() && rows.judge("b", found(0), at(201)).is_err());
    }

    #[test]
    fn reads_never_go_back() {
        let mut rows = after(&[(LASTING, 10, Some(20)), (Change::Delete, 100, None)]);
        assert!(rows.judge("a", found(1), at(150)).is_ok() && rows.judge("a", None, at(150)).is_ok());
        assert!(rows.judge("a", found(1), at(155)).is_ok(), "called before that was answered");
        assert!(rows.judge("a", found(1), at(161)).is_err(), "it was told to be removed");
    }

    #[test]
    fn stale_reads_are_as_new_as_they_claim() {
        let mut rows = after(&[(LASTING, 10, Some(20)), (LASTING, 100, Some(200))]);
        assert!(rows.judge("a", found(1), stale(500, 200)).is_ok());
        assert!(rows.judge("a", found(1), stale(500, 201)).is_err());
        assert!(rows.judge("a", None, stale(500, 0)).is_ok(), "it says nothing");
        assert!(rows.judge("a", None, stale(500, 21)).is_err());
        assert!(rows.judge("a", found(1), stale(500, 150)).is_ok());
        assert!(rows.judge("a", found(2), at(501)).is_ok());
    }

    #[test]
    fn a_lifetime_ends_once_and_in_time() {
        let mut rows = after(&[(SHORT, 1_000, Some(1_010))]);
        assert!(rows.judge("a", None, at(1_800)).is_err(), "too early by any clock");
        assert!(rows.judge("a", found(1), at(1_800)).is_ok());
        assert!(rows.judge("a", None, at(1_950)).is_ok(), "by the clock that is ahead");
        assert!(rows.judge("a", found(1), at(1_955)).is_ok(), "called before that was answered");
        assert!(rows.judge("a", found(1), at(1_961)).is_err(), "it was told to have expired");
        assert!(rows.judge("a", found(1), stale(1_961, 1_011)).is_ok(), "a stale read is of the past");
        let mut rows = after(&[(SHORT, 1_000, Some(1_010))]);
        assert!(rows.judge("a", found(1), at(1_010 + 1_000 + OFF_MS + LATE_MS)).is_ok());
        assert!(rows.judge("a", found(1), at(1_011 + 1_000 + OFF_MS + LATE_MS)).is_err());
    }

    #[test]
    fn a_list_has_each_row_once() {
        let place = |position: u64| (position, ["a", "b", "c"][position as usize - 1].to_owned());
        let part = |positions: &[u64], next: Option<u64>| Part {
            rows: positions.iter().map(|p| (place(*p), Found { number: 1, version: 1 })).collect(),
            next: next.map(place),
        };
        let mut rows = after(&[(LASTING, 10, Some(20))]);
        for row in ["b", "c"] {
            rows.begin(row, LASTING, 10);
            rows.told(row, 1, 20).unwrap();
        }
        let mut judged = |behind: Option<u64>, positions: &[u64], next| {
            rows.judge_part(behind.map(place).as_ref(), &part(positions, next), at(30))
        };
        assert_eq!(judged(None, &[1, 2, 3], None), Ok(()));
        assert_eq!(judged(None, &[1, 2], Some(2)), Ok(()));
        assert_eq!(judged(Some(2), &[3], None), Ok(()));
        assert!(judged(None, &[1, 3], None).is_err(), "one is missing");
        assert!(judged(None, &[1], Some(2)).is_err(), "one is skipped");
        assert!(judged(None, &[1, 2, 2, 3], None).is_err(), "one is there twice");
        assert!(judged(Some(2), &[2, 3], None).is_err(), "one comes again");
        let unknown = Part { rows: vec![((4, "d".into()), Found { number: 1, version: 1 })], next: None };
        assert!(rows.judge_part(Some(&place(3)), &unknown, at(30)).is_err(), "nobody wrote it");
    }
}
