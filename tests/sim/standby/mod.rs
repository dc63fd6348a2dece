//! Continuous backups and a standby, with faults on both sides. Every backup, and a standby that is promoted
//! at any moment, equals the source at one instant.
//!
//! The source runs first, and leaves its destination. Each standby then sees those files appear one by one.

mod follower;
mod source;
mod writers;

use super::{scenario::play, world::Spec};

/// What happens to the destination while the standby follows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mishap {
    Nothing,
    /// A delta never arrives, so the standby has to compare an ordinary backup.
    Gap,
    /// The delta that is being applied vanishes, so the standby has to load a backup anew.
    LostTarget,
}

#[test]
fn a_promoted_standby_equals_its_source_at_one_instant() {
    let spec = Spec { coordinators: 3, workers: 3, spares: 1, shards: 3, ..Spec::default() };
    play("a standby", 3, &spec, |world, seed| {
        let history = source::run(world, seed)?;
        [Mishap::Nothing, Mishap::Gap, Mishap::LostTarget]
            .into_iter()
            .try_for_each(|mishap| follower::run(&history, seed, mishap))
    });
}
