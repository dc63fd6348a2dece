//! The zones of `home_zones` that leaders do not return to yet, because they have failed lately.
//!
//! Each failure of a zone with leaders stops their shards for an election. If leaders returned at once, a
//! link that fails every half minute would stop them every half minute. The pause therefore doubles with each
//! failure, until the leaders stay away from such a link for minutes.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use tokio::time::Instant;

/// The longest pause. A zone that holds for this long after its pause begins again with the shortest one.
const MAX_PAUSE: Duration = Duration::from_secs(300);

#[derive(Debug, Default)]
pub(super) struct UnsteadyZones(BTreeMap<String, Pause>);

#[derive(Debug, Clone, Copy)]
struct Pause {
    length: Duration,
    ends: Instant,
}

impl UnsteadyZones {
    /// Records that a zone has lost a leadership. One outage takes many, so a loss during the pause only
    /// begins that pause again.
    pub(super) fn record(&mut self, zone: &str, shortest: Duration, now: Instant) {
        self.0.retain(|_, pause| now < pause.ends + MAX_PAUSE);
        let length = match self.0.get(zone) {
            Some(pause) if now < pause.ends => pause.length,
            Some(pause) => pause.length * 2,
            None => shortest,
        };
        let length = length.min(MAX_PAUSE);
        self.0.insert(zone.to_owned(), Pause { length, ends: now + length });
    }

    /// Begins the pause of a zone again while the zone is away, so that the pause counts from its return.
    pub(super) fn prolong(&mut self, zone: &str, now: Instant) {
        if let Some(pause) = self.0.get_mut(zone) {
            pause.ends = now + pause.length;
        }
    }

    /// Returns the zones whose pause has not ended.
    pub(super) fn paused(&self, now: Instant) -> BTreeSet<String> {
        self.0.iter().filter(|(_, pause)| now < pause.ends).map(|(zone, _)| zone.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Records three losses at once, and returns the seconds until the pause ends.
    fn fail(zones: &mut UnsteadyZones, now: &mut Instant) -> u32 {
        (0..3).for_each(|_| zones.record("east", SECOND * 15, *now));
        let seconds = (0..).find(|seconds| zones.paused(*now + SECOND * *seconds).is_empty()).unwrap();
        *now += SECOND * seconds;
        seconds
    }

    #[test]
    fn the_pause_doubles_once_for_each_outage_and_is_forgotten() {
        let mut zones = UnsteadyZones::default();
        let mut now = Instant::now();
        let pauses: Vec<u32> = (0..7).map(|_| fail(&mut zones, &mut now)).collect();
        assert_eq!(pauses, [15, 30, 60, 120, 240, 300, 300]);
        now += MAX_PAUSE;
        assert_eq!(fail(&mut zones, &mut now), 15);
    }

    #[test]
    fn the_pause_counts_from_the_return_of_a_zone_that_has_failed() {
        let mut zones = UnsteadyZones::default();
        let now = Instant::now();
        zones.record("east", SECOND * 15, now);
        ["east", "west"].iter().for_each(|zone| zones.prolong(zone, now + SECOND * 100));
        assert_eq!(zones.paused(now + SECOND * 114), BTreeSet::from(["east".to_owned()]));
        assert_eq!(zones.paused(now + SECOND * 115), BTreeSet::new());
    }
}
