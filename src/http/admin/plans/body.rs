//! Checks the body of `POST /plan`.

use quoring_api::{
    bodies::plans::{Coordinator, NewZone, Operations, Split, SplitAt, Zone},
    ids::{GroupId, Position},
    limits::MAX_NEWCOMERS,
};
use quoring_core::{
    config::Address,
    coordinator::{command::Operation, operations::forecast::Newcomers},
};

use crate::{
    cluster::rpc::plans::MakePlan,
    http::{
        error::{Kind, Problem},
        input::{
            json::{self, Object},
            names::check_name,
        },
    },
};

/// The longest body: far more than the most operations need.
const MAX_PLAN_BYTES: usize = 64 << 10;

const EXAMPLE: &str = r#"a plan such as {"drain": ["WORKER"]}"#;

/// Parses a plan. Undrains and removals come first, as they decide where a drained worker's data can go.
pub(crate) fn parse(body: &[u8]) -> Result<MakePlan, Problem> {
    if body.len() > MAX_PLAN_BYTES {
        return Err(Problem::new(Kind::TooLarge, format!("a plan has at most {MAX_PLAN_BYTES} bytes")));
    }
    let Object::<Operations>(body) = json::parse(body, EXAMPLE)?;
    let mut operations: Vec<_> = body.undrain.into_iter().map(Operation::Undrain).collect();
    operations.extend(body.remove.into_iter().map(Operation::Remove));
    operations.extend(body.drain.into_iter().map(Operation::Drain));
    for split in body.split {
        let (shard, at) = match split {
            Split::Middle(shard) => (shard, None),
            Split::At(Object(SplitAt { shard, at })) => (shard, at.map(|at| at.parse::<Position>())),
        };
        let at = at.transpose().map_err(|error| Problem::invalid(format!("'at': {error}")))?;
        operations.push(Operation::Split(GroupId(shard.get()), at));
    }
    operations.extend(body.merge.into_iter().map(|shard| Operation::Merge(GroupId(shard.get()))));
    for addr in body.add_coordinators {
        addr.parse::<Address>().map_err(|error| Problem::invalid(format!("'add_coordinators': {error}")))?;
        operations.push(Operation::AddCoordinator(addr, None));
    }
    operations.extend(body.remove_coordinators.into_iter().map(|which| match which {
        Coordinator::Number(number) => Operation::RemoveCoordinator(number.to_string()),
        Coordinator::Text(text) => Operation::RemoveCoordinator(text),
    }));
    let newcomers = body.add_zone.map(newcomers).transpose()?;
    if operations.is_empty() && newcomers.is_none() {
        return Err(Problem::invalid(format!("the plan has no orders; send {EXAMPLE}")));
    }
    Ok(MakePlan { orders: operations, newcomers })
}

fn newcomers(zone: Zone) -> Result<Newcomers, Problem> {
    let (zone, workers) = match zone {
        Zone::Name(zone) => (zone, 1),
        Zone::Sized(Object(NewZone { zone, workers })) => (zone, workers),
    };
    check_name(&zone)?;
    match u8::try_from(workers) {
        Ok(workers @ 1..=MAX_NEWCOMERS) => Ok(Newcomers { zone: Some(zone), workers }),
        _ => Err(Problem::invalid(format!("'workers' must be 1 to {MAX_NEWCOMERS}"))),
    }
}
