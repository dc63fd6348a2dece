//! Ends a step early, so that a part of the time until a deadline stays for the steps after it.

use tokio::time::Instant;

pub(crate) const HALF: f64 = 1.0 / 2.0;
pub(crate) const THIRD: f64 = 1.0 / 3.0;
pub(crate) const QUARTER: f64 = 1.0 / 4.0;
pub(crate) const TENTH: f64 = 1.0 / 10.0;

pub(crate) trait Deadline {
    /// Returns the earlier deadline that keeps this part of the time that is left.
    fn keeping(self, part: f64) -> Self;
}

impl Deadline for Instant {
    fn keeping(self, part: f64) -> Self {
        self - self.saturating_duration_since(Self::now()).mul_f64(part)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_part_of_the_time_that_is_left_is_kept() {
        let time = Duration::from_secs(60);
        let deadline = Instant::now() + time;
        let kept = |part| (deadline - deadline.keeping(part)).as_secs_f64();
        assert_eq!([HALF, THIRD, QUARTER, TENTH, 2.0 * THIRD].map(kept), [30.0, 20.0, 15.0, 6.0, 40.0]);
        tokio::time::advance(time / 2).await;
        assert_eq!(kept(HALF), 15.0);
        tokio::time::advance(time).await;
        assert_eq!(kept(HALF), 0.0, "a deadline that has passed stays as it is");
    }
}
