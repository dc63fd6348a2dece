//! Several orders as one command: all of them take effect, or none.

use quoring_api::{command::Timestamp, error::Error, format::ClusterVersion, ids::Epoch};

use crate::coordinator::{
    command::{Command, MergeEvent, Order, Reply},
    state::{Changed, Refusal, State, bootstrapped, refuse},
};

impl State {
    /// Returns the command that commits orders on the present map. A cluster whose version has no batches
    /// still takes a single order, which an operator may need during an upgrade.
    pub fn command_of_plan(&self, orders: &[Order]) -> Result<Command, Error> {
        let map = self.require_map()?;
        match orders {
            [merge @ Order::Merge(_)] => self.command_of(merge),
            [order] if map.settings.version < ClusterVersion::PLANS_AND_MERGES => self.command_of(order),
            _ => Ok(Command::Batch { epoch: map.epoch, orders: orders.to_vec() }),
        }
    }

    /// Returns the command of one order, for the present map.
    pub(super) fn command_of(&self, order: &Order) -> Result<Command, Error> {
        let map = self.require_map()?;
        let (epoch, expected_members) = (map.epoch, map.coordinators.keys().copied().collect());
        Ok(match order.clone() {
            Order::Undrain(worker) => Command::Drain { worker, draining: false, epoch },
            Order::Remove(worker) => Command::Remove { worker, epoch },
            Order::Drain(worker) => Command::Drain { worker, draining: true, epoch },
            Order::Split(group, Some(at)) => Command::Split { epoch, group, at },
            Order::Merge(group) => Command::Merge(MergeEvent::Begin { epoch, group }),
            Order::AddCoordinator(addr, Some(store)) => {
                Command::AddCoordinator { addr, store, expected_members }
            }
            Order::RemoveCoordinator(which) => {
                Command::RemoveCoordinator { node: self.require_coordinator(&which)?, expected_members }
            }
            Order::Split(_, None) | Order::AddCoordinator(_, None) => {
                return Err(Error::Invalid(format!("the order to {order} is incomplete")));
            }
        })
    }

    pub(in crate::coordinator) fn batch(
        &mut self,
        epoch: Epoch,
        orders: &[Order],
        at: Timestamp,
        changed: &mut Changed,
    ) -> Result<Reply, Refusal> {
        if bootstrapped(&mut self.map)?.epoch != epoch {
            return refuse(format!("the map has changed since epoch {epoch}; plan again"));
        }
        let (mut next, mut all) = (self.clone(), Changed::default());
        for order in orders {
            let refusal = |error: Error| Refusal::Refused(error.to_string());
            let (reply, changed) = next.apply(&next.command_of(order).map_err(refusal)?, at);
            reply.into_result().map_err(refusal)?;
            all.merge(changed);
        }
        (*self, *changed) = (next, all);
        Ok(Reply::Done { epoch: bootstrapped(&mut self.map)?.epoch })
    }
}
