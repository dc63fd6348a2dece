//! Shows the state of a cluster to people.

use std::time::Duration;

use indicatif::HumanBytes;
use quoring_api::{
    bodies::{
        backups::ScheduleStatus,
        diagnosis::{Diagnosis, Finding, ZoneState},
        standby::{StandbyState, StandbyStatus},
    },
    ids::WorkerId,
    text::printable,
};
use quoring_core::{
    config::{Config, Tls, TlsMode},
    coordinator::{
        backups::Job,
        status::{Cluster, CoordinatorChangeKind, Coordinators, ShardStatus},
    },
};

use super::{
    exit::{Failure, print_line},
    hints, table,
};
use crate::{
    cluster::diagnosis::{causes, words},
    runtime::shell::quote,
    tools::launcher::Status,
};

/// Formats the commands to try on a cluster that is up, or still starting if it is not `ready`.
pub(super) fn urls(config: &Config, ready: bool) -> String {
    let workers: Vec<u16> = config.nodes.iter().chain(&config.workers).map(|worker| worker.port).collect();
    // A cluster has a coordinator, but may have no worker yet.
    let port = config.initial_coordinators().first().copied().unwrap_or_default();
    let (first, last) = (workers.first().unwrap_or(&port), workers.last().unwrap_or(&port));
    let (server, mut option, mut variables) = match &config.tls {
        Some(Tls { mode: TlsMode::Required, ca, .. }) => {
            let ca = quote(&ca.to_string_lossy()).into_owned();
            let servers: Vec<_> = config
                .initial_coordinators()
                .iter()
                .map(|port| format!("https://127.0.0.1:{port}"))
                .collect();
            let variables = format!("export QUORING_SERVER={} QUORING_CA={ca}\n  ", servers.join(","));
            ("https://127.0.0.1", format!("--cacert {ca} "), variables)
        }
        _ => ("http://127.0.0.1", String::new(), String::new()),
    };
    if config.settings.auth {
        variables +=
            &format!("export QUORING_TOKEN=$(quoring auth enable --server {server}:{port})  # once\n  ");
        option += "--oauth2-bearer $QUORING_TOKEN ";
    }
    format!(
        "\nThe cluster \"{}\" {}. Try:\n  \
         {variables}curl {option}-X PUT --data-binary hello {server}:{first}/data/t/r/c\n  \
         curl {option}{server}:{last}/data/t/r/c\n  \
         curl {option}{server}:{port}/workers\n\
         and in a browser: {server}:{port}/\n",
        config.settings.name,
        if ready { "is up" } else { "is starting" },
    )
}

pub(super) fn or_dash<T: ToString>(value: Option<T>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

fn shards(shards: &[ShardStatus]) -> Result<(), Failure> {
    let rows: Vec<_> = shards
        .iter()
        .map(|shard| {
            let shown = |(id, state): (&WorkerId, &str)| match state {
                "" => id.to_string(),
                state => format!("{id} ({state})"),
            };
            let copies: Vec<_> = shard.copies().map(shown).collect();
            let (id, start) = (shard.id.to_string(), shard.start.to_string());
            vec![id, start, or_dash(shard.leader.as_ref()), copies.join(",")]
        })
        .collect();
    table::print(&["SHARD", "START", "LEADER", "REPLICAS"], &rows)
}

/// Prints backup jobs.
pub(super) fn backups(jobs: &[Job]) -> Result<(), Failure> {
    let row = |job: &Job| {
        let shards = format!("{}/{}", job.progress.shards_done, job.progress.shards);
        let (moment, size) = (or_dash(job.moment.as_ref()), HumanBytes(job.progress.bytes).to_string());
        vec![job.id.clone(), job.state.to_string(), moment, shards, size, job.node.clone(), job.to.clone()]
    };
    table::print(
        &["BACKUP", "STATE", "MOMENT", "SHARDS", "SIZE", "NODE", "TO"],
        &jobs.iter().map(row).collect::<Vec<_>>(),
    )
}

/// Prints the output of `quoring status`.
pub(super) fn status(status: &Status) -> Result<(), Failure> {
    let rows: Vec<_> = status
        .nodes
        .iter()
        .map(|node| {
            vec![
                node.role.as_str().to_owned(),
                or_dash(node.id.as_ref()),
                node.addr.clone(),
                or_dash(node.pid),
                node.health.as_str().to_owned(),
                node.log.display().to_string(),
            ]
        })
        .collect();
    table::print(&["ROLE", "ID", "ADDR", "PID", "HEALTH", "LOG"], &rows)?;
    backups_and_shards(&status.backups, &status.shards)
}

/// Prints what follows the nodes in the output of `quoring status`.
pub(super) fn backups_and_shards(jobs: &[Job], all: &[ShardStatus]) -> Result<(), Failure> {
    print_line("")?;
    if !jobs.is_empty() {
        backups(jobs)?;
        print_line("")?;
    }
    if all.is_empty() { print_line("No node reports any shards.") } else { shards(all) }
}

/// Prints the zones with the effects of their losses, and the home. A cluster without zones gets no line.
pub(super) fn zones(Diagnosis { nodes, zones: all, .. }: &Diagnosis) -> Result<(), Failure> {
    if all.zones.is_empty() {
        return Ok(());
    }
    let is_sure = nodes.iter().filter(|node| node.coordinates).count() == all.coordinator_zones.len();
    let row = |zone: &ZoneState| {
        let shards = counted(zone.loss_stops_shards.into(), "shard");
        let loss = match (zone.loss_stops_shards, zone.loss_stops_coordinators, is_sure) {
            (0, false, _) => "the cluster survives".to_owned(),
            (0, true, true) => "stops the coordinators".to_owned(),
            (0, true, false) => "may stop the coordinators".to_owned(),
            (_, false, _) => format!("stops {shards}"),
            (_, true, true) => format!("stops {shards} and the coordinators"),
            (_, true, false) => format!("stops {shards}, and may stop the coordinators"),
        };
        let [coordinators, leads, holds] =
            [zone.coordinators, zone.leaders, zone.replicas].map(|it| it.to_string());
        vec![
            zone.name.clone(),
            format!("{}/{}", zone.workers_up, zone.workers),
            coordinators,
            leads,
            holds,
            loss,
        ]
    };
    print_line("")?;
    let rows: Vec<_> = all.zones.iter().map(row).collect();
    table::print(&["ZONE", "WORKERS", "COORDINATORS", "LEADS", "HOLDS", "LOSS"], &rows)?;
    match all.home_zones.as_slice() {
        [] => Ok(()),
        homes => print_line(&format!("home: {}", printable::line(&homes.join(", then ")))),
    }
}

/// Prints the lag of a standby, or else the last good backup.
pub(super) fn backups_or_standby(
    schedule: Option<&ScheduleStatus>,
    standby: Option<&StandbyStatus>,
) -> Result<(), Failure> {
    let Some(standby) = standby.filter(|standby| standby.state != StandbyState::Promoted) else {
        return schedule.map_or(Ok(()), last_backup);
    };
    let lag = words::duration(Duration::from_secs(standby.lag_seconds.unwrap_or(0)));
    let reach = standby
        .moment
        .as_ref()
        .map_or("it is loading a backup".to_owned(), |at| format!("it has the data as of {at}"));
    let part = if standby.moment.is_some() && standby.applying.is_some() {
        ", and a part of the next backup"
    } else {
        ""
    };
    let reach = reach + part;
    print_line(&format!(
        "\nstandby of {}: lag {lag}; {}",
        printable::line(&standby.from),
        printable::line(&reach)
    ))
}

/// Prints the age of the last good backup, and the schedule.
fn last_backup(status: &ScheduleStatus) -> Result<(), Failure> {
    let last = match status.last_good.as_ref().zip(status.last_good_age_seconds) {
        Some((job, age)) => format!("{} ago, to {}", words::duration(Duration::from_secs(age)), job.to),
        None => "none".to_owned(),
    };
    let schedule = match &status.schedule {
        Some(_) if status.paused => "the schedule is paused".to_owned(),
        Some(schedule) => format!("scheduled every {}", schedule.every),
        None => "no schedule".to_owned(),
    };
    print_line(&format!("\nlast good backup: {} ({schedule})", printable::line(&last)))?;
    reach(status).map_or(Ok(()), |reach| print_line(&format!("a restore can go {}", printable::line(&reach))))
}

/// Returns how far back the scheduled backups reach.
pub(super) fn reach(status: &ScheduleStatus) -> Option<String> {
    let since = status.restorable_since.as_ref()?;
    Some(match status.unrestorable {
        0 => format!("back to {since}"),
        lost => {
            format!("back to {since}; {} within --keep cannot be restored", words::counted(lost, "backup"))
        }
    })
}

/// Prints one finding for each cause, with its further effects and its remedy.
pub(super) fn findings<'a>(findings: impl IntoIterator<Item = &'a Finding>) -> Result<(), Failure> {
    for group in causes::group(findings) {
        let describe = |finding: &Finding| hints::complete(&printable::line(&finding.detail));
        let headline = describe(group[0]);
        print_line(&format!("\n{}: {headline}", group[0].severity))?;
        for effect in group.iter().copied().map(describe).filter(|effect| !headline.contains(effect)) {
            print_line(&format!("  also, {effect}"))?;
        }
        hints::print(&format!("  to fix it, {}", printable::line(&group[0].remedy)))?;
    }
    Ok(())
}

/// Prints the coordinator group: its members, and those being added or removed.
pub(super) fn coordinators(group: &Coordinators) -> Result<(), Failure> {
    let members = group.members.iter().map(|(node, addr)| {
        let role = if group.leader == Some(*node) {
            "leader".to_owned()
        } else if let Some(change) = group.changes.iter().find(|change| change.node == *node) {
            let behind = change.behind.map(|behind| format!(", {behind} entries behind")).unwrap_or_default();
            format!("being added{behind}")
        } else if group.silent.contains(node) {
            "does not respond".to_owned()
        } else {
            "member".to_owned()
        };
        vec![node.to_string(), addr.clone(), role]
    });
    let leaving = group.changes.iter().filter(|change| change.change == CoordinatorChangeKind::Removing);
    let leaving =
        leaving.map(|change| vec![change.node.to_string(), "-".to_owned(), "being removed".to_owned()]);
    table::print(&["COORDINATOR", "ADDR", "ROLE"], &members.chain(leaving).collect::<Vec<_>>())
}

/// Prints the output of `STATUS` in the shell.
pub(super) fn cluster(cluster: &Cluster) -> Result<(), Failure> {
    print_line(&format!("cluster {}, map epoch {}\n", cluster.name, cluster.epoch))?;
    coordinators(&cluster.coordinators)?;
    print_line("")?;
    let rows: Vec<_> = cluster
        .workers
        .iter()
        .map(|worker| {
            let state = match (worker.joined, worker.active, worker.draining) {
                (false, _, _) => "not joined",
                (true, false, _) => "inactive",
                (true, true, true) => "draining",
                (true, true, false) => "active",
            };
            vec![
                worker.id.to_string(),
                worker.addr.clone(),
                or_dash(worker.zone.as_ref()),
                state.to_owned(),
                worker.leads.to_string(),
                worker.holds.to_string(),
            ]
        })
        .collect();
    table::print(&["WORKER", "ADDR", "ZONE", "STATE", "LEADS", "HOLDS"], &rows)?;
    print_line("")?;
    shards(&cluster.shards)
}

/// Returns a number with its noun, such as `1 key` or `2 keys`.
pub(super) fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
