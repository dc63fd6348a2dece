//! Finds the zones whose loss would stop a group although all other nodes run, and says how to change that.
//! Other findings describe what a node that is down adds to these risks.

use std::collections::{BTreeMap, BTreeSet};

use quoring_api::{
    bodies::diagnosis::{Finding, Severity},
    format::ClusterVersion,
    ids::NodeId,
};
use quoring_core::config::Settings;

use super::{home, layout::Layout};
use crate::{
    cluster::diagnosis::{groups::Group, kinds::ZONE_AT_RISK, words},
    runtime::shell::quote,
};

/// The fewest voters, and the fewest zones, that survive the loss of one.
const SAFE_COUNT: usize = 3;

struct Risks<'a> {
    layout: &'a Layout<'a>,
    /// The workers that are not drained, by their zones.
    workers: BTreeMap<&'a str, Vec<NodeId>>,
    /// The number of such workers without a zone.
    unlabelled_workers: usize,
    /// With workers in only two zones, the one that `home_zones` has chosen to have every majority.
    home: Option<&'a str>,
}

pub(in crate::cluster::diagnosis) fn findings(layout: &Layout<'_>) -> Vec<Finding> {
    if layout.names().len() < 2 {
        return Vec::new();
    }
    let mut risks = Risks { layout, workers: BTreeMap::new(), unlabelled_workers: 0, home: None };
    for (node, _) in layout.nodes.map.workers.iter().filter(|(_, worker)| !worker.draining) {
        match layout.zone(node) {
            Some(zone) => risks.workers.entry(zone).or_default().push(*node),
            None => risks.unlabelled_workers += 1,
        }
    }
    let home = layout.homes.iter().map(String::as_str).find(|zone| risks.workers.contains_key(zone));
    let sites = risks.workers.len().max(1 + usize::from(risks.unlabelled_workers > 0));
    risks.home = home.filter(|_| sites == 2);

    let mut findings = Vec::new();
    let mut shards: BTreeMap<&str, Vec<&Group>> = BTreeMap::new();
    for group in layout.groups {
        let needed = risks.of(&group.sets);
        if group.is_shard() {
            needed.into_iter().for_each(|zone| shards.entry(zone).or_default().push(group));
        } else {
            findings.extend(needed.iter().map(|zone| risks.of_coordinators(zone, group)));
            findings.extend(risks.of_unlabelled_coordinators(group));
        }
    }
    findings.extend(shards.iter().map(|(zone, groups)| risks.of_shards(zone, groups)));
    findings.extend(risks.of_unlabelled_workers());
    findings
}

impl Risks<'_> {
    fn has_two_sites(&self) -> bool {
        self.workers.len() == 2 && self.unlabelled_workers == 0
    }

    /// Returns the zones that these voters need, except for the home.
    fn of(&self, sets: &[BTreeSet<NodeId>]) -> BTreeSet<&str> {
        let mut needed = self.layout.needed_by(sets, |_| true);
        needed.retain(|zone| Some(*zone) != self.home);
        needed
    }

    /// Returns how many of a group's voters a zone may have.
    fn room(&self, zone: &str, voters: usize) -> usize {
        if Some(zone) == self.home { voters } else { (voters - 1) / 2 }
    }

    /// Describes a risk. It is only a notice if the changes that are under way end it.
    fn finding(&self, zone: &str, groups: &[&Group], effect: &str, remedy: impl Fn() -> String) -> Finding {
        let home = self.home.map(|home| format!("; the home {home} lacks that majority")).unwrap_or_default();
        let detail = format!("the loss of zone {zone} would stop {effect}{home}");
        let lasts = |group: &&Group| self.of(std::slice::from_ref(&group.planned)).contains(zone);
        let mut finding = match groups.iter().any(lasts) {
            true => ZONE_AT_RISK.finding(detail, remedy()),
            false => as_notice(ZONE_AT_RISK.finding(detail, wait())),
        };
        let voters = groups.iter().flat_map(|group| group.sets.iter().flatten());
        let inside: BTreeSet<_> =
            voters.filter(|node| self.layout.zone(node) == Some(zone)).copied().collect();
        finding.nodes = self.layout.nodes.addrs(inside);
        finding
    }

    fn of_coordinators(&self, zone: &str, group: &Group) -> Finding {
        let voters: BTreeSet<_> = group.sets.iter().flatten().collect();
        let inside = voters.iter().filter(|node| self.layout.zone(node) == Some(zone)).count();
        let tokens = if self.layout.nodes.map.auth.enabled { ", and tokens would be refused" } else { "" };
        let effect = format!(
            "the coordinators, as that zone has {inside} of {}; the cluster would be neither changed nor \
             repaired{tokens}",
            voters.len()
        );
        self.finding(zone, &[group], &effect, || self.spread_coordinators())
    }

    /// Returns whether the voters without a zone may make a group need a further zone.
    fn is_unsure(&self, group: &Group) -> bool {
        let needed = self.of(&group.sets);
        self.layout.names().into_iter().any(|zone| {
            Some(zone) != self.home
                && !needed.contains(zone)
                && !self.layout.surely_survive(&group.sets, zone, |_| true)
        })
    }

    /// Describes the workers without a zone. Placement takes each for a zone of its own, wherever it stands.
    fn of_unlabelled_workers(&self) -> Option<Finding> {
        let layout = self.layout;
        let groups = || layout.groups.iter().filter(|group| group.is_shard() && self.is_unsure(group));
        let voters = groups().flat_map(|group| group.sets.iter().flatten());
        let is_unlabelled = |node: &&NodeId| {
            layout.nodes.map.workers.get(node).is_some_and(|it| it.zone.is_none() && !it.draining)
        };
        let unlabelled: BTreeSet<NodeId> = voters.filter(is_unlabelled).copied().collect();
        let addrs = Some(layout.nodes.addrs(unlabelled)).filter(|addrs| !addrs.is_empty())?;
        let shards: Vec<_> = groups().map(|group| group.counted.group).collect();
        let names = words::list(&addrs);
        let mut finding = ZONE_AT_RISK.finding(
            format!(
                "the loss of a zone may stop {}, as no zone is known for {names}",
                words::shards(&shards)
            ),
            format!("restart {names} with --zone, one node at a time"),
        );
        finding.nodes = addrs;
        finding.shards = shards;
        Some(as_notice(finding))
    }

    fn of_unlabelled_coordinators(&self, group: &Group) -> Option<Finding> {
        if !self.is_unsure(group) {
            return None;
        }
        let layout = self.layout;
        let map = layout.nodes.map;
        let unlabelled = || map.coordinators.keys().copied().filter(|node| layout.zone(node).is_none());
        let addrs = Some(layout.nodes.addrs(unlabelled())).filter(|addrs| !addrs.is_empty())?;
        let names = words::list(&addrs);
        let raise = self.raise().filter(|_| unlabelled().any(|node| !map.workers.contains_key(&node)));
        let mut finding = ZONE_AT_RISK.finding(
            format!("the loss of a zone may stop the coordinators, as no zone is known for {names}"),
            format!("{}restart {names} with --zone, one node at a time", raise.unwrap_or_default()),
        );
        finding.nodes = addrs;
        Some(as_notice(finding))
    }

    fn of_shards(&self, zone: &str, groups: &[&Group]) -> Finding {
        let shards: Vec<_> = groups.iter().map(|group| group.counted.group).collect();
        let effect =
            format!("{}, as the other zones have no majority of the replicas", words::shards(&shards));
        let mut finding = self.finding(zone, groups, &effect, || self.spread_shards());
        finding.shards = shards;
        finding
    }

    /// Returns the steps to an odd group in which no zone has more than its room. Each addition precedes its
    /// removal. For example, three coordinators in one of three zones need: add, remove, add, remove.
    fn spread_coordinators(&self) -> String {
        let layout = self.layout;
        let nodes = layout.nodes;
        let mut seats: BTreeMap<&str, usize> = layout.names().into_iter().map(|zone| (zone, 0)).collect();
        if seats.len() < SAFE_COUNT && self.home.is_none() {
            return self.add_zones();
        }
        let mut members: Vec<NodeId> = nodes.map.coordinators.keys().copied().collect();
        let size = (members.len().saturating_sub(1) | 1).max(SAFE_COUNT);
        // The asked node keeps its seat, because the commands go to that node.
        members.sort_by_key(|node| (*node != nodes.me, !nodes.runs(*node)));
        let mut surplus = Vec::new();
        for (node, zone) in members.iter().filter_map(|node| Some((*node, layout.zone(node)?))) {
            match seats.entry(zone).or_default() {
                taken if *taken < self.room(zone, size) => *taken += 1,
                _ => surplus.push(node),
            }
        }
        let step = |verb: &str, node| {
            format!("run `quoring coordinators {verb} {}`", quote(&nodes.addrs([node]).concat()))
        };
        let mut steps = Vec::new();
        let mut count = members.len();
        while count < size || !surplus.is_empty() {
            if count > size
                && let Some(node) = surplus.pop()
            {
                steps.push(step("remove", node));
                count -= 1;
                continue;
            }
            let is_free = |node: &NodeId| !members.contains(node) && nodes.may_coordinate(*node);
            let free = |zone: &str| self.workers.get(zone)?.iter().copied().find(is_free);
            let open = seats.iter_mut().filter(|(zone, taken)| **taken < self.room(zone, size));
            let best =
                open.min_by_key(|(zone, taken)| (Some(**zone) != self.home, free(zone).is_none(), **taken));
            let Some((zone, taken)) = best else { break };
            let Some(node) = free(zone) else {
                steps.push(format!(
                    "start a coordinator with --join --zone {}, and add its address with quoring coordinators \
                     add; for the next step, run `quoring status`",
                    quote(zone)
                ));
                break;
            };
            steps.push(step("add", node));
            members.push(node);
            *taken += 1;
            count += 1;
        }
        steps.join(", then ")
    }

    /// Returns what placement lacks to give no zone more than its room.
    fn spread_shards(&self) -> String {
        let nodes = self.layout.nodes;
        if self.workers.len() + self.unlabelled_workers < SAFE_COUNT && self.home.is_none() {
            return self.add_zones();
        }
        let running = |zone: &str| self.workers[zone].iter().filter(|node| nodes.runs(**node)).count();
        let fits = |replicas: &usize| {
            let places = self.workers.keys().map(|zone| running(zone).min(self.room(zone, *replicas)));
            places.sum::<usize>() + self.unlabelled_workers >= *replicas
        };
        let replication = nodes.map.settings.replication as usize;
        let odd = (replication | 1).max(SAFE_COUNT)..=Settings::MAX_REPLICATION as usize;
        match odd.step_by(2).find(fits) {
            Some(replicas) if replicas == replication => wait(),
            Some(replicas) => format!("run `quoring settings set replication={replicas}`"),
            None => {
                let smallest = self.workers.keys().copied().min_by_key(|zone| running(zone));
                let zone = quote(self.home.or(smallest).unwrap_or_default());
                format!("start another worker with --zone {zone}; for the next step, run `quoring status`")
            }
        }
    }

    /// Returns the remedy for too few zones. Of two sites, the one with more coordinators is the better home.
    fn add_zones(&self) -> String {
        let coordinators = || self.layout.nodes.map.coordinators.keys();
        let seats = |zone: &&str| coordinators().filter(|node| self.layout.zone(node) == Some(zone)).count();
        match self.workers.keys().copied().rev().max_by_key(seats).filter(|_| self.has_two_sites()) {
            Some(zone) => format!(
                "start nodes in a third zone; or, to give zone {zone} every majority, so that it survives the \
                 loss of the other zone, {}{}",
                self.raise().unwrap_or_default(),
                home::command(&[zone])
            ),
            None => "start nodes in further zones, until three zones have workers".to_owned(),
        }
    }

    /// Returns the step that an earlier cluster version needs first.
    fn raise(&self) -> Option<&'static str> {
        let is_old = self.layout.nodes.map.settings.version < ClusterVersion::ZONES;
        is_old.then_some("upgrade all nodes, and run `quoring version raise`, then ")
    }
}

fn wait() -> String {
    "wait for the changes that spread the voters; to see their progress, run `quoring status`".to_owned()
}

fn as_notice(mut finding: Finding) -> Finding {
    finding.severity = Severity::Notice;
    finding
}
