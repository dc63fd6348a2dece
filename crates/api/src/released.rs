//! Released methods of bodies whose signatures name types of `quoring-core`.
//!
//! Only this crate can give its types a method, and it does not know the core. These methods are therefore
//! generic over traits that only the core implements. New code calls the core's functions.

use std::ops::Deref;

use crate::{
    bodies::{
        status::{Cluster, Pending, Warning},
        verification::Report,
        versions::Versions,
    },
    command::Timestamp,
    error::Error,
    format::ClusterVersion,
};

/// The cluster map.
pub trait Map {
    type Observed;
    type Verification;

    fn warnings(&self, cluster: &Cluster) -> Vec<Warning>;
    fn pending(&self, observed: &Self::Observed) -> Pending;
    fn report(&self, verification: &Self::Verification, show: fn(Timestamp) -> String) -> Report;
}

/// A generic argument is not dereferenced by itself, and most maps are in an `Arc`.
impl<M: Map, P: Deref<Target = M>> Map for P {
    type Observed = M::Observed;
    type Verification = M::Verification;

    fn warnings(&self, cluster: &Cluster) -> Vec<Warning> {
        M::warnings(self, cluster)
    }

    fn pending(&self, observed: &M::Observed) -> Pending {
        M::pending(self, observed)
    }

    fn report(&self, verification: &M::Verification, show: fn(Timestamp) -> String) -> Report {
        M::report(self, verification, show)
    }
}

/// A command of the coordinators.
pub trait Command: Sized {
    fn raise(versions: &Versions, to: Option<ClusterVersion>) -> Result<(ClusterVersion, Self), Error>;
}

#[doc(hidden)]
impl Cluster {
    pub fn warnings(&self, map: &impl Map) -> Vec<Warning> {
        map.warnings(self)
    }
}

#[doc(hidden)]
impl Pending {
    pub fn of<M: Map>(map: &M, observed: &M::Observed) -> Self {
        map.pending(observed)
    }
}

#[doc(hidden)]
impl Report {
    pub fn of<M: Map>(verification: &M::Verification, map: &M, show: fn(Timestamp) -> String) -> Self {
        map.report(verification, show)
    }
}

#[doc(hidden)]
impl Versions {
    pub fn raise<C: Command>(&self, to: Option<ClusterVersion>) -> Result<(ClusterVersion, C), Error> {
        C::raise(self, to)
    }
}
