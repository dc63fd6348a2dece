//! Released methods of bodies whose signatures name types of `quoring-core`.
//!
//! Only this crate can give its types a method, and it does not know the core. These methods are therefore
//! generic. Each trait has one implementation, in the core, so the compiler infers the types as if the
//! methods named them. New code calls the core's functions.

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

pub trait Warnings<M> {
    fn warnings(cluster: &Cluster, map: &M) -> Vec<Warning>;
}

pub trait PendingOf<M, O> {
    fn pending(map: &M, observed: &O) -> Pending;
}

pub trait ReportOf<V, M> {
    fn report(verification: &V, map: &M, show: fn(Timestamp) -> String) -> Report;
}

pub trait Raise<C> {
    fn raise(versions: &Versions, to: Option<ClusterVersion>) -> Result<(ClusterVersion, C), Error>;
}

#[doc(hidden)]
impl Cluster {
    pub fn warnings<M>(&self, map: &M) -> Vec<Warning>
    where
        Self: Warnings<M>,
    {
        <Self as Warnings<M>>::warnings(self, map)
    }
}

#[doc(hidden)]
impl Pending {
    pub fn of<M, O>(map: &M, observed: &O) -> Self
    where
        Self: PendingOf<M, O>,
    {
        Self::pending(map, observed)
    }
}

#[doc(hidden)]
impl Report {
    pub fn of<V, M>(verification: &V, map: &M, show: fn(Timestamp) -> String) -> Self
    where
        Self: ReportOf<V, M>,
    {
        Self::report(verification, map, show)
    }
}

#[doc(hidden)]
impl Versions {
    pub fn raise<C>(&self, to: Option<ClusterVersion>) -> Result<(ClusterVersion, C), Error>
    where
        Self: Raise<C>,
    {
        <Self as Raise<C>>::raise(self, to)
    }
}
