//! Several operations as one command: all of them take effect, or none.

use quoring_api::{command::Timestamp, error::Error, format::ClusterVersion, ids::Epoch};

use crate::coordinator::{
    command::{Command, MergeEvent, Operation, Reply},
    state::{Changed, Refusal, State, bootstrapped, refuse},
};

impl State {
    /// Returns the command that commits operations on the present map. A cluster whose version has no batches
    /// still takes a single operation, which an operator may need during an upgrade.
    pub fn command_of_plan(&self, operations: &[Operation]) -> Result<Command, Error> {
        let map = self.require_map()?;
        match operations {
            [merge @ Operation::Merge(_)] => self.command_of(merge),
            [operation] if map.settings.version < ClusterVersion::PLANS_AND_MERGES => {
                self.command_of(operation)
            }
            _ => Ok(Command::Batch { epoch: map.epoch, orders: operations.to_vec() }),
        }
    }

    /// Returns the command of one operation, for the present map.
    pub(super) fn command_of(&self, operation: &Operation) -> Result<Command, Error> {
        let map = self.require_map()?;
        let (epoch, expected_members) = (map.epoch, map.coordinators.keys().copied().collect());
        Ok(match operation.clone() {
            Operation::Undrain(worker) => Command::Drain { worker, draining: false, epoch },
            Operation::Remove(worker) => Command::Remove { worker, epoch },
            Operation::Drain(worker) => Command::Drain { worker, draining: true, epoch },
            Operation::Split(group, Some(at)) => Command::Split { epoch, group, at },
            Operation::Merge(group) => Command::Merge(MergeEvent::Begin { epoch, group }),
            Operation::AddCoordinator(addr, Some(store)) => {
                Command::AddCoordinator { addr, store, expected_members }
            }
            Operation::RemoveCoordinator(which) => {
                Command::RemoveCoordinator { node: self.require_coordinator(&which)?, expected_members }
            }
            Operation::Split(_, None) | Operation::AddCoordinator(_, None) => {
                return Err(Error::Invalid(format!("the order to {operation} is incomplete")));
            }
        })
    }

    pub(in crate::coordinator) fn batch(
        &mut self,
        epoch: Epoch,
        operations: &[Operation],
        at: Timestamp,
        changed: &mut Changed,
    ) -> Result<Reply, Refusal> {
        if bootstrapped(&mut self.map)?.epoch != epoch {
            return refuse(format!("the map has changed since epoch {epoch}; plan again"));
        }
        let (mut next, mut all) = (self.clone(), Changed::default());
        for operation in operations {
            let refusal = |error: Error| Refusal::Refused(error.to_string());
            let (reply, changed) = next.apply(&next.command_of(operation).map_err(refusal)?, at);
            reply.into_result().map_err(refusal)?;
            all.merge(changed);
        }
        (*self, *changed) = (next, all);
        Ok(Reply::Done { epoch: bootstrapped(&mut self.map)?.epoch })
    }
}
