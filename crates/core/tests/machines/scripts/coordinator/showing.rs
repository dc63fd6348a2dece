//! The state as `GET /cluster` shows it.

use std::fmt::Write as _;

use quoring_api::ids::WorkerId;
use quoring_core::coordinator::status;

use super::Coordinators;

impl Coordinators {
    pub(super) fn show_status(&self) -> String {
        let Some(cluster) = status::cluster(&self.state, &self.observed) else {
            return "no cluster".to_owned();
        };
        let mut shown = String::new();
        for worker in &cluster.workers {
            let ranges: Vec<String> =
                worker.ranges.iter().map(|range| format!("{}-{}", range.start, range.end)).collect();
            writeln!(
                shown,
                "{}{}{}, last ping {}, leads {} of {}, ranges {}",
                worker.id,
                if worker.joined { "" } else { " (only pinged)" },
                if worker.active { " active" } else { " not active" },
                worker.last_ping.as_deref().unwrap_or("never"),
                worker.leads,
                worker.holds,
                ranges.join(" ")
            )
            .unwrap();
        }
        let names = |ids: &[WorkerId]| ids.iter().map(|id| id.to_string()).collect::<Vec<_>>().join(",");
        for shard in &cluster.shards {
            let leader = shard.leader.as_ref().map_or("nobody", |leader| leader.as_str());
            let copies = shard.copies().map(|(id, state)| format!("{id} {state}").trim_end().to_owned());
            writeln!(
                shown,
                "shard {} {}-{} on {}, led by {leader}",
                shard.id,
                shard.start,
                shard.end,
                copies.collect::<Vec<_>>().join(",")
            )
            .unwrap();
        }
        for a_move in &cluster.moves {
            if let Some(into) = a_move.into {
                match cluster.shards.iter().any(|shard| shard.id == into) {
                    true => writeln!(shown, "splitting shard {} into {into}, too", a_move.shard).unwrap(),
                    false => writeln!(shown, "merging shard {} into {into}", a_move.shard).unwrap(),
                }
                continue;
            }
            let (adding, removing) = (names(&a_move.adding), names(&a_move.removing));
            writeln!(shown, "moving shard {}: adding {adding}; removing {removing}", a_move.shard).unwrap();
        }
        shown
    }
}
