//! The schedule of backups, on the coordinators' leader.

mod changes;
mod continuity;
mod continuous;
mod report;
mod runs;
mod scrubber;

pub(in crate::node) use self::report::{Report, report, status};
pub(super) use self::{
    changes::{first_options, preview, set},
    continuous::write_deltas,
    report::jobs,
    runs::run,
    scrubber::scrub,
};
