//! The body of `POST /plan`.

use std::num::NonZeroU64;

use quoring_api::ids::{GroupId, Position, WorkerId};
use quoring_core::{
    config::Address,
    coordinator::{
        command::Order,
        orders::forecast::{MAX_NEWCOMERS, Newcomers},
    },
};
use serde::Deserialize;

use crate::{
    cluster::rpc::plans::MakePlan,
    http::{
        error::{Kind, Problem},
        input::{
            json::{self, Object, non_null},
            names::check_name,
        },
    },
};

/// The longest body: far more than the most orders need.
const MAX_PLAN_BYTES: usize = 64 << 10;

const EXAMPLE: &str = r#"a plan such as {"drain": ["WORKER"]}"#;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Body {
    drain: Vec<WorkerId>,
    undrain: Vec<WorkerId>,
    remove: Vec<WorkerId>,
    split: Vec<Split>,
    merge: Vec<NonZeroU64>,
    add_coordinators: Vec<String>,
    remove_coordinators: Vec<Coordinator>,
    #[serde(deserialize_with = "non_null")]
    add_zone: Option<Zone>,
}

#[derive(Deserialize)]
#[serde(untagged, expecting = r#"a split is a shard's number, or an object with "shard" and "at""#)]
enum Split {
    Middle(NonZeroU64),
    At(Object<SplitAt>),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SplitAt {
    shard: NonZeroU64,
    at: Option<String>,
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "a coordinator is named by its number, or its HOST:PORT")]
enum Coordinator {
    Number(u64),
    Text(String),
}

#[derive(Deserialize)]
#[serde(untagged, expecting = r#"'add_zone' is a name, or an object with "zone" and a number of "workers""#)]
enum Zone {
    Name(String),
    Sized(Object<SizedZone>),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SizedZone {
    zone: String,
    workers: u64,
}

/// Parses a plan. Undrains and removals come first, as they decide where a drained worker's data can go.
pub(crate) fn parse(body: &[u8]) -> Result<MakePlan, Problem> {
    if body.len() > MAX_PLAN_BYTES {
        return Err(Problem::new(Kind::TooLarge, format!("a plan has at most {MAX_PLAN_BYTES} bytes")));
    }
    let Object::<Body>(body) = json::parse(body, EXAMPLE)?;
    let mut orders: Vec<_> = body.undrain.into_iter().map(Order::Undrain).collect();
    orders.extend(body.remove.into_iter().map(Order::Remove));
    orders.extend(body.drain.into_iter().map(Order::Drain));
    for split in body.split {
        let (shard, at) = match split {
            Split::Middle(shard) => (shard, None),
            Split::At(Object(SplitAt { shard, at })) => (shard, at.map(|at| at.parse::<Position>())),
        };
        let at = at.transpose().map_err(|error| Problem::invalid(format!("'at': {error}")))?;
        orders.push(Order::Split(GroupId(shard.get()), at));
    }
    orders.extend(body.merge.into_iter().map(|shard| Order::Merge(GroupId(shard.get()))));
    for addr in body.add_coordinators {
        addr.parse::<Address>().map_err(|error| Problem::invalid(format!("'add_coordinators': {error}")))?;
        orders.push(Order::AddCoordinator(addr, None));
    }
    orders.extend(body.remove_coordinators.into_iter().map(|which| match which {
        Coordinator::Number(number) => Order::RemoveCoordinator(number.to_string()),
        Coordinator::Text(text) => Order::RemoveCoordinator(text),
    }));
    let newcomers = body.add_zone.map(newcomers).transpose()?;
    if orders.is_empty() && newcomers.is_none() {
        return Err(Problem::invalid(format!("the plan has no orders; send {EXAMPLE}")));
    }
    Ok(MakePlan { orders, newcomers })
}

fn newcomers(zone: Zone) -> Result<Newcomers, Problem> {
    let (zone, workers) = match zone {
        Zone::Name(zone) => (zone, 1),
        Zone::Sized(Object(SizedZone { zone, workers })) => (zone, workers),
    };
    check_name(&zone)?;
    match u8::try_from(workers) {
        Ok(workers @ 1..=MAX_NEWCOMERS) => Ok(Newcomers { zone: Some(zone), workers }),
        _ => Err(Problem::invalid(format!("'workers' must be 1 to {MAX_NEWCOMERS}"))),
    }
}
