//! The core's half of [`quoring_api::released`].

use quoring_api::{
    bodies::{
        status::{Cluster, Pending, Warning},
        verification::Report,
        versions::Versions,
    },
    command::Timestamp,
    error::Error,
    format::ClusterVersion,
    released,
};

use super::{
    command::Command,
    observed::Observed,
    settings, status,
    verification::{report::report, runs::Verification},
};
use crate::ring::map::ClusterMap;

impl released::Map for ClusterMap {
    type Observed = Observed;
    type Verification = Verification;

    fn warnings(&self, cluster: &Cluster) -> Vec<Warning> {
        status::warnings(cluster, self)
    }

    fn pending(&self, observed: &Observed) -> Pending {
        settings::pending(self, observed)
    }

    fn report(&self, verification: &Verification, show: fn(Timestamp) -> String) -> Report {
        report(verification, self, show)
    }
}

impl released::Command for Command {
    fn raise(versions: &Versions, to: Option<ClusterVersion>) -> Result<(ClusterVersion, Self), Error> {
        settings::version::raise(versions, to)
    }
}
