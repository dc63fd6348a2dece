//! The findings and the metrics of a standby. Only the coordinators' leader knows its lag.

use std::time::Duration;

use metrics::gauge;
use quoring_api::bodies::{
    diagnosis::{Finding, Severity},
    standby::{StandbyState, StandbyStatus},
};

use super::faults::own;
use crate::{
    cluster::diagnosis::{
        kinds::{STANDBY_LAGGING, STANDBY_STOPPED},
        words,
    },
    node::{coordinator::standby, not_ready::NotReady, roles::Roles},
    runtime::{metrics as name, shell::quote},
};

fn status(roles: &Roles) -> Option<StandbyStatus> {
    standby::status(roles.coordinator.as_ref().filter(|coordinator| coordinator.led_group().is_ok())?)
}

pub(super) fn update_gauges(roles: &Roles) {
    let status = status(roles).unwrap_or_default();
    gauge!(name::STANDBY).set(f64::from(matches!(roles.ready(), Err(NotReady::Standby))));
    gauge!(name::STANDBY_LAG_SECONDS).set(status.lag_seconds.unwrap_or(0) as f64);
    gauge!(name::STANDBY_LAGGING).set(f64::from(status.lagging));
    gauge!(name::STANDBY_STOPPED).set(f64::from(status.problem.is_some()));
}

pub(super) fn findings(roles: &Roles) -> Vec<Finding> {
    let Some(status) = status(roles) else { return Vec::new() };
    let from = quote(&status.from);
    let lag = words::duration(Duration::from_secs(status.lag_seconds.unwrap_or(0)));
    let lagging = |detail, remedy| own(&roles.node, STANDBY_LAGGING, detail, remedy);
    let finding = match (&status.problem, status.state) {
        (_, StandbyState::Promoting) => lagging(
            "the promotion of this standby has not ended".into(),
            format!("run `quoring restore {from} --promote` again"),
        ),
        (Some(problem), _) => own(
            &roles.node,
            STANDBY_STOPPED,
            format!("the standby has stopped following, {lag} behind its source: {problem}"),
            format!(
                "repair the destination, or have the source take a backup by its schedule's --now; the standby \
                 then goes on by itself, unless another history has begun; to see the backups, run \
                 `quoring backup list {from}`"
            ),
        ),
        (None, StandbyState::Loading) => {
            let mut loading = lagging(
                format!("the standby is loading a backup that is {lag} old, and has no whole one yet"),
                format!("make sure that `quoring restore {from} --follow` runs, and wait"),
            );
            loading.severity = if status.lagging { loading.severity } else { Severity::Notice };
            loading
        }
        (None, _) if status.lagging => lagging(
            format!("the standby is {lag} behind its source"),
            format!(
                "check that the source writes backups, and that `quoring restore {from} --follow` runs; if the \
                 source is lost, run `quoring restore {from} --promote`"
            ),
        ),
        (None, _) => return Vec::new(),
    };
    vec![finding]
}
