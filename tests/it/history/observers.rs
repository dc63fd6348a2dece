//! Watchers and lock holders, which work beside the clients of a history and meet the same faults.

use std::time::Duration;

use quoring::tools::check::{
    Gateway, Ruling, locks::LockClients, transactions::TransactionWorkload, watches::WatchClients,
};
use quoring_client::Client;

/// Few and slow clients, which leave the processors to the others.
const CLIENTS: u32 = 2;
const INTERVAL: Duration = Duration::from_millis(40);

pub(super) struct Observers {
    watches: WatchClients,
    locks: LockClients,
}

impl Observers {
    /// Starts them with the timeout of the other clients, so that they take no longer to stop.
    pub(super) fn start(client: &Client) -> Self {
        let gateways = Gateway::of_servers(client).into_iter().map(|node| node.with_streams(None, None));
        let mut workload = TransactionWorkload::new(gateways.collect(), "observed", "history");
        (workload.clients, workload.interval) = (CLIENTS, INTERVAL);
        Self { watches: WatchClients::start(workload.clone()), locks: LockClients::start(workload) }
    }

    pub(super) async fn verify(mut self) {
        tokio::join!(Box::pin(self.watches.stop()), Box::pin(self.locks.stop()));
        let (watches, locks) = (self.watches.findings(), self.locks.findings());
        println!("{watches}\n{locks}");
        assert_eq!((watches.verdict, watches.warning), (Ruling::Correct, None));
        assert_eq!((locks.verdict, locks.warning), (Ruling::Correct, None));
        assert!(watches.events > 0 && watches.streams > 0);
    }
}
