//! Answers the calls that inform operators.

use std::time::Duration;

use quoring_api::error::Error;
use tokio::time::timeout;

use super::{
    backups, debug, faults,
    leaders::{self, PeerContacts},
    standby,
    state::Monitor,
    zones,
};
use crate::{
    cluster::rpc::monitoring::{Interval, Report},
    node::roles::Roles,
    runtime::build::BUILD,
};

/// How long a report waits for a new measurement, before it takes the last one. A disk that hangs may hold up
/// a measurement, and must not hide itself that way.
const MEASUREMENT_TIMEOUT: Duration = Duration::from_millis(100);

fn monitor(roles: &Roles) -> Result<&Monitor, Error> {
    let monitor = roles.monitor.get().map(|monitor| &**monitor);
    monitor.ok_or_else(|| Error::Unavailable("this node measures nothing".into()))
}

pub(in crate::node) async fn report(roles: &Roles) -> Result<Report, Error> {
    let (node, monitor) = (&roles.node, monitor(roles)?);
    let mut measured = monitor.measured.subscribe();
    let is_old = {
        let last = measured.borrow();
        last.at.elapsed() >= last.fresh_for
    };
    if is_old {
        monitor.wanted.notify_one();
        let _ = timeout(MEASUREMENT_TIMEOUT, measured.changed()).await;
    }
    let measured = measured.borrow().clone();
    let mut vitals = measured.vitals;
    (vitals.version, vitals.commit) = (BUILD.version.to_owned(), BUILD.commit.map(str::to_owned));
    vitals.uptime_ms = monitor.started.elapsed().as_millis() as u64;
    vitals.room_bytes = vitals.disk_bytes.map(|all| all.min(node.host.store().available_bytes()));
    let contacts = PeerContacts::of(node);
    Ok(Report {
        addr: node.advertise.to_string(),
        is_secure: node.links.requires_tls(),
        is_ready: roles.sound().is_ok(),
        vitals,
        findings: [
            faults::present(roles),
            backups::findings(roles),
            standby::findings(roles),
            zones::findings(roles),
            measured.findings,
        ]
        .concat(),
        replicas: leaders::views(node, &contacts),
        hears: contacts.hears,
        misses: contacts.misses,
        ..Report::default()
    })
}

pub(in crate::node) fn history(roles: &Roles) -> Result<Vec<Interval>, Error> {
    Ok(monitor(roles)?.samples.lock().intervals())
}

pub(in crate::node) fn debug_report(roles: &Roles) -> Result<String, Error> {
    Ok(debug::report(roles, monitor(roles)?).to_string())
}
