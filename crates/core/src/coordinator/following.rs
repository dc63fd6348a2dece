//! Applies the orders of a [standby](super::standby) to the coordinators' state and to the map.

use super::{
    command::Reply,
    standby::{Order, Point, Standby, Step},
    state::{Changed, Refusal, State, bootstrapped, bump_epoch, refuse},
};
use crate::ring::restore::{Refused, Restore};

impl State {
    /// Returns the state of the standby, even after its promotion.
    #[doc(hidden)]
    pub fn standby(&self) -> Option<&Standby> {
        self.standby.as_ref()
    }

    pub(super) fn order_standby(&mut self, order: &Order) -> (Reply, Changed) {
        let mut changed = Changed::default();
        match self.follow(order, &mut changed) {
            Ok(()) => {
                (Reply::Done { epoch: self.map.as_ref().map(|map| map.epoch).unwrap_or_default() }, changed)
            }
            Err(refusal) => (refusal.into(), Changed::default()),
        }
    }

    fn follow(&mut self, order: &Order, changed: &mut Changed) -> Result<(), Refusal> {
        let map = bootstrapped(&mut self.map)?;
        let next = match (order, &self.standby) {
            (Order::Begin { source, .. }, Some(standby)) if standby.source != *source => {
                return refuse(format!(
                    "this standby follows the cluster {}, and the backup is of {source}",
                    standby.source
                ));
            }
            (Order::Begin { source, partitioner, settings }, None) => {
                match map.restore {
                    Some(Restore { backup: None, .. }) => {}
                    Some(Restore { is_done: false, .. }) => return refuse(Refused::OtherBackup.to_string()),
                    _ => return refuse(Refused::NotAwaited.to_string()),
                }
                if *partitioner != map.partitioner() {
                    let name = format!("{partitioner:?}").to_lowercase();
                    return refuse(format!("a standby needs the partitioner of its source, which is {name}"));
                }
                // No backup has this fingerprint, so no ordinary restore can add its cells.
                map.restore =
                    Some(Restore { backup: Some(source.0.as_u128()), items: 1, ..Restore::default() });
                self.options.set_standby();
                bump_epoch(map, changed);
                let has_own_auth = map.auth.enabled;
                Standby { settings: settings.clone(), has_own_auth, ..Standby::of(*source) }
            }
            (_, None) => return refuse("this cluster is no standby"),
            (Order::Report { from, problem }, Some(standby)) if !standby.is_promoted => {
                Standby { from: from.clone(), problem: problem.clone(), ..standby.clone() }
            }
            (Order::In(round, step), Some(standby)) if *round == standby.round && !standby.is_promoted => {
                let Some(next) = standby.after(step) else {
                    return refuse("the standby does not have the whole of a backup yet");
                };
                if let Some(reached) = next.reached.as_ref().filter(|_| next.is_promoted) {
                    let Point { fingerprint, version, .. } = *reached;
                    map.restore = Some(Restore { backup: Some(fingerprint), version, ..Restore::default() });
                    bump_epoch(map, changed);
                }
                if let Step::Aim { facts: Some(facts), .. } = step
                    && facts.auth != map.auth
                    && (facts.auth.enabled || !next.has_own_auth)
                {
                    bump_epoch(map, changed);
                    self.take_tokens(&facts.auth, changed)?;
                }
                next
            }
            (_, Some(_)) => return Ok(()),
        };
        self.standby = Some(next);
        changed.add_standby();
        Ok(())
    }
}
