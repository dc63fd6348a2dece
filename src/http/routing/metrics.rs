//! Counts requests. The handle of each metric is created once, at its first use, so that counting a
//! request allocates nothing.

use std::{sync::OnceLock, time::Duration};

use hyper::StatusCode;
use metrics::{Counter, Gauge, Histogram};

use super::route::{Route, RouteMatch};
use crate::{
    http::error::Kind,
    runtime::metrics::{HTTP_REQUEST_SECONDS, HTTP_REQUESTS_IN_FLIGHT, HTTP_REQUESTS_TOTAL},
};

/// The statuses of responses that have no [`Kind`] of problem.
const SUCCESSES: [u16; 6] = [200, 304, 201, 202, 204, 101];

/// The metric handles of all routes.
pub(crate) struct RequestMetrics {
    in_flight: Gauge,
    /// Indexed as in [`RouteMatch::Operation`].
    operations: Vec<Vec<OperationMetrics>>,
    /// Requests that match no operation: their paths and methods are the client's choice, and no label
    /// may have such values.
    others: OperationMetrics,
}

/// The metric handles of one operation.
pub(crate) struct OperationMetrics {
    method: &'static str,
    route: &'static str,
    latency: OnceLock<Histogram>,
    statuses: [OnceLock<Counter>; SUCCESSES.len() + Kind::ALL.len()],
}

/// A request in flight; no longer counted once dropped, even if its client has disconnected.
pub(crate) struct InFlightRequest(Gauge);

impl Drop for InFlightRequest {
    fn drop(&mut self) {
        self.0.decrement(1.0);
    }
}

impl RequestMetrics {
    pub(crate) fn new(routes: &[Route]) -> Self {
        let operations = routes.iter().map(|route| {
            route
                .operations
                .iter()
                .map(|operation| OperationMetrics::new(operation.verb.as_str(), route.template))
                .collect()
        });
        Self {
            in_flight: metrics::gauge!(HTTP_REQUESTS_IN_FLIGHT),
            operations: operations.collect(),
            others: OperationMetrics::new("other", "other"),
        }
    }

    /// Counts a request as in flight.
    pub(crate) fn begin(&self) -> InFlightRequest {
        self.in_flight.increment(1.0);
        InFlightRequest(self.in_flight.clone())
    }

    /// Counts the response to a request. `HEAD` counts as `GET`.
    pub(crate) fn end(&self, route_match: RouteMatch, status: StatusCode, took: Duration) {
        let operation_metrics = match route_match {
            RouteMatch::Operation(route, operation) => &self.operations[route][operation],
            RouteMatch::MethodNotAllowed(_) | RouteMatch::NotFound => &self.others,
        };
        operation_metrics.record(status, took);
    }
}

impl OperationMetrics {
    pub(crate) fn new(method: &'static str, route: &'static str) -> Self {
        Self { method, route, latency: OnceLock::new(), statuses: std::array::from_fn(|_| OnceLock::new()) }
    }

    pub(crate) fn record(&self, status: StatusCode, took: Duration) {
        self.latency().record(took);
        if let Some(counter) = self.counter(status) {
            counter.increment(1);
        }
    }

    /// Creates the histogram at the first request: routes that a node has never served are not in its
    /// metrics.
    fn latency(&self) -> &Histogram {
        self.latency.get_or_init(
            || metrics::histogram!(HTTP_REQUEST_SECONDS, "method" => self.method, "route" => self.route),
        )
    }

    fn counter(&self, status: StatusCode) -> Option<&Counter> {
        let code = status.as_u16();
        let index = SUCCESSES.iter().position(|success| *success == code).or_else(|| {
            let kind = Kind::ALL.iter().position(|kind| kind.problem_type().status == status)?;
            Some(SUCCESSES.len() + kind)
        })?;
        Some(self.statuses[index].get_or_init(|| {
            let labels = [
                ("method", self.method.to_owned()),
                ("route", self.route.to_owned()),
                ("status", code.to_string()),
            ];
            metrics::counter!(HTTP_REQUESTS_TOTAL, &labels)
        }))
    }
}
