//! Asks all nodes for their reports, and has the answers judged.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::future::{join_all, join3};
use parking_lot::Mutex;
use quoring_api::{bodies::diagnosis::Diagnosis, error::Error, ids::NodeId};
use tokio::time::{Instant, timeout_at};

use super::{fitness, judge::judge, latest::Latest, nodes::Answer, tokens::Tokens};
use crate::{
    cluster::{
        error_text::ConnectFailure,
        peer::{CallError, ConnectionClass, Peer},
        router::Router,
        rpc::{
            EncodedCall,
            coordinator::GetBootstrapState,
            decode_reply, decode_result,
            monitoring::{ReadReport, Report},
        },
    },
    runtime::{authenticator::Authenticator, distance::CONNECTION_ROUND_TRIPS},
};

/// Time for a node to answer, beside the round trips of a new connection.
pub(crate) const REPORT_CALL_TIMEOUT: Duration = Duration::from_millis(800);

/// A node that has let that time pass gets only a short one, until its next full trial is due. A node that
/// hangs thus delays few answers.
const SILENT_NODE_TIMEOUT: Duration = Duration::from_millis(150);
const FULL_TRIAL_INTERVAL: Duration = Duration::from_secs(10);

/// With fewer coordinators than this, or with zones, a remedy may propose further ones.
const SAFE_COORDINATORS: usize = 3;

/// Returns the time for a node to answer. This node may have to connect to it first.
pub(crate) fn report_call_time(router: &Router) -> Duration {
    REPORT_CALL_TIMEOUT + router.clock().distance() * CONNECTION_ROUND_TRIPS
}

/// Diagnoses the cluster from this node.
pub(crate) struct Surveyor {
    router: Router,
    latest: Latest<Diagnosis>,
    /// The nodes that were silent at their last full trial, and when that was.
    silent: Arc<Mutex<BTreeMap<NodeId, Instant>>>,
}

impl Surveyor {
    pub(crate) fn new(router: Router) -> Self {
        Self { router, latest: Latest::default(), silent: Arc::default() }
    }

    /// Returns the present diagnosis, within [`report_call_time`].
    pub(crate) async fn diagnose(&self, authenticator: &Authenticator) -> Result<Arc<Diagnosis>, Error> {
        self.latest
            .get(&self.router, || survey(self.router.clone(), self.silent.clone(), Tokens::of(authenticator)))
            .await
    }
}

async fn survey(router: Router, silent: Arc<Mutex<BTreeMap<NodeId, Instant>>>, tokens: Tokens) -> Diagnosis {
    // A node that was fenced talks to no other, so it would find all of them silent.
    let map = router.map().filter(|_| router.links().rolled_back_from().is_none());
    let (me, began) = (router.me(), Instant::now());
    let mut nodes = map.as_ref().map(|map| map.members()).unwrap_or_default();
    nodes.entry(me).or_default();
    silent.lock().retain(|_, since| began < *since + FULL_TRIAL_INTERVAL);
    let needs_coordinators = map.as_ref().is_some_and(|map| {
        map.coordinators.len() < SAFE_COORDINATORS || map.workers.values().any(|worker| worker.zone.is_some())
    });
    let (short, full) = (SILENT_NODE_TIMEOUT + router.clock().distance(), report_call_time(&router));
    let ask_in_time = async |node: NodeId| {
        let time = if silent.lock().contains_key(&node) { short } else { full };
        let deadline = began + 2 * full;
        let role = async { needs_coordinators && is_only_worker(&router, node, deadline).await };
        let (mut answer, role, fitness) = join3(
            timeout_at(began + time, ask(&router, node, deadline)),
            timeout_at(began + time, role),
            timeout_at(began + time, fitness::ask(&router, node, deadline)),
        )
        .await;
        if let Ok(Answer::Report(report)) = &mut answer {
            report.is_only_worker = role == Ok(true);
            report.fitness = match (fitness, &map) {
                (Ok(Ok(fitness)), _) => fitness,
                (_, map) => map.as_ref().map(|map| fitness::infer(map, node, report)).unwrap_or_default(),
            };
        }
        match &answer {
            Ok(_) => drop(silent.lock().remove(&node)),
            Err(_) => drop(silent.lock().entry(node).or_insert(began)),
        }
        (node, answer.unwrap_or(Answer::Silent(None)))
    };
    let answers = join_all(nodes.into_keys().map(&ask_in_time)).await.into_iter().collect();
    judge(map.as_deref(), me, &answers, &tokens)
}

/// Returns whether a node refuses a call that every possible coordinator answers.
async fn is_only_worker(router: &Router, node: NodeId, deadline: Instant) -> bool {
    matches!(router.call_node(&Peer::Node(node), &GetBootstrapState, deadline).await, Err(Error::Refused(_)))
}

async fn ask(router: &Router, node: NodeId, deadline: Instant) -> Answer {
    let (peer, call) = (Peer::Node(node), EncodedCall::new(&ReadReport));
    let answered =
        |report: Result<Report, Error>| report.map_or(Answer::Bare, |it| Answer::Report(Box::new(it)));
    if node == router.me() {
        return answered(router.call_node(&peer, &ReadReport, deadline).await);
    }
    // Silence counts against the node, so the call does not queue behind data.
    let send =
        || router.links().call(&peer, ConnectionClass::Control, call.method, call.body(deadline), deadline);
    let reply = match send().await {
        // Only a new connection shows whether the process has ended.
        Err(CallError::Broken) => send().await,
        reply => reply,
    };
    match reply {
        Ok(reply) => answered(decode_result(reply).and_then(|reply| decode_reply::<ReadReport>(&reply))),
        Err(error) => match (ConnectFailure::of(&error), error) {
            (Some(ConnectFailure::PortClosed), _) => Answer::Closed,
            (Some(ConnectFailure::OtherSecret), _) => Answer::OtherSecret,
            (Some(ConnectFailure::Tls), error) => Answer::Distrusted(error.to_string()),
            (Some(ConnectFailure::OtherNode), _) => Answer::Displaced,
            (None, CallError::Busy) => Answer::Bare,
            (None, CallError::NotSent(why)) => Answer::Silent(Some(why)),
            (None, CallError::Refused(why)) => Answer::Refused(why),
            (None, CallError::Broken | CallError::Timeout) => Answer::Silent(None),
        },
    }
}
