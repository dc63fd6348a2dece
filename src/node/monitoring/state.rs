//! What a node with a gateway keeps to answer operators.

use std::{sync::Arc, time::Duration};

use metrics_exporter_prometheus::PrometheusHandle;
use parking_lot::Mutex;
use quoring_api::bodies::diagnosis::{Finding, Vitals};
use quoring_core::config;
use tokio::{
    sync::{Notify, watch},
    time::Instant,
};

use super::samples::Samples;
use crate::runtime::tls::Tls;

/// The measurements of a node, and what taking them needs.
pub(in crate::node) struct Monitor {
    pub(super) config: config::Node,
    pub(super) tls: Option<Arc<Tls>>,
    pub(super) prometheus: PrometheusHandle,
    pub(super) started: Instant,
    pub(super) samples: Mutex<Samples>,
    pub(super) measured: watch::Sender<Measured>,
    /// Asks for a measurement before the next interval ends.
    pub(super) wanted: Notify,
}

/// The result of the last measurement.
#[derive(Clone)]
pub(super) struct Measured {
    pub(super) at: Instant,
    /// A report that comes sooner after it takes it as it is.
    pub(super) fresh_for: Duration,
    pub(super) vitals: Vitals,
    pub(super) findings: Vec<Finding>,
}

impl Monitor {
    pub(in crate::node) fn new(
        config: config::Node,
        tls: Option<Arc<Tls>>,
        prometheus: PrometheusHandle,
    ) -> Self {
        let started = Instant::now();
        let none = Measured {
            at: started,
            fresh_for: Duration::ZERO,
            vitals: Vitals::default(),
            findings: Vec::new(),
        };
        let (samples, measured) = (Samples::new(started).into(), watch::Sender::new(none));
        Self { config, tls, prometheus, started, samples, measured, wanted: Notify::new() }
    }
}
