//! The floor: the least that a replicated store with an HTTP API costs on this machine.
//!
//! Three processes answer HTTP/1.1, send each request on to the node that leads its key, copy a put to the
//! other two, sync it everywhere with one group commit a node, and answer once two of three have it. Before a
//! get, one of the others confirms that the node still leads, unless it has forwarded the get. There is
//! nothing else: no terms, no elections, no state machine, no checks. What a real store achieves beside it
//! shows what its own work costs.

mod disk;
mod frames;
mod node;

use std::{path::Path, process::Command};

use self::node::Step;
use crate::{
    Error,
    members::{Kind, Members, ask},
    systems::free_ports,
};

/// The first argument of a process of this system.
pub(crate) const ARGUMENT: &str = "floor";

const FLOOR: Kind = Kind { name: "floor", target: "quoring", is_healthy, leads };

/// The whole floor and its first steps, by their names in `--systems`.
const STEPS: [(&str, Step); 4] =
    [("answer", Step::Answer), ("forward", Step::Forward), ("copy", Step::Copy), ("floor", Step::Sync)];

/// Returns the last step that a system of this name takes, if it is a floor.
pub(crate) fn last_step(name: &str) -> Option<Step> {
    STEPS.into_iter().find_map(|(known, step)| (known == name).then_some(step))
}

/// Starts three nodes, of which one leads all keys, or each a third.
pub(crate) fn start(name: &str, dir: &Path, shards: u32) -> Result<Members, Error> {
    let ports = free_ports::<6>()?;
    let command = |me: usize| {
        let mut command = Command::new(std::env::current_exe()?);
        command.args([ARGUMENT, name, &me.to_string(), &shards.min(3).to_string()]).arg(dir);
        command.args(ports.map(|port| port.to_string()));
        Ok(command)
    };
    let commands = (0..3).map(command).collect::<Result<_, Error>>()?;
    let [one, two, three, ..] = ports;
    Members::start(FLOOR, dir, &[one, two, three], commands)
}

/// Runs a node, given the arguments that [`start`] has set.
pub(crate) fn run(arguments: &[String]) -> Result<(), Error> {
    let [name, me, leaders, dir, ports @ ..] = arguments else {
        return Err("floor: arguments are missing".into());
    };
    let ports = ports.iter().map(|port| port.parse()).collect::<Result<Vec<u16>, _>>()?;
    let ports = ports.try_into().map_err(|_| "floor: it takes six ports")?;
    node::run(
        last_step(name).ok_or("floor: no such step")?,
        me.parse()?,
        leaders.parse()?,
        Path::new(dir),
        ports,
    )
}

fn is_healthy(port: u16) -> bool {
    let answer = ask(port, "GET /kv/a HTTP/1.0\r\nhost: floor\r\n\r\n");
    answer.is_ok_and(|answer| answer.starts_with("HTTP/1.0 200"))
}

fn leads(_: &Path, _: u16) -> Result<bool, Error> {
    Err("the floor stands no failure".into())
}
