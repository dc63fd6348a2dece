//! Clients that follow several watches on one stream, ask for progress, read slowly, and resume at any node.

use std::time::Duration;

use quoring::cluster::router::etcd::{Failure, Keyspace, Notice, Order, WatchSpec, Watches};
use quoring_api::error::Error;
use quoring_core::shard::etcd::{Revision, Span};
use rand::{RngExt as _, rngs::StdRng};
use tokio::{
    sync::mpsc::{self, Sender, UnboundedReceiver},
    time::{Instant, sleep_until},
};

use super::{
    clients::span,
    journal::{Delivery, Tenant},
};
use crate::requests::ANSWER_MS;

/// The longest stream, and the longest pause of its reader, ms. A node's feed keeps its events for less time.
const STREAM_MS: u64 = 3_000;
const RETRY: Duration = Duration::from_millis(50);

struct Watch {
    span: Span,
    /// The revision up to which it has had its events. Without one, it begins at the present.
    position: Option<Revision>,
    is_running: bool,
}

pub(super) struct Reader<'a> {
    tenant: &'a Tenant<'a>,
    rng: StdRng,
    /// Their ids count from 1.
    watches: [Watch; 3],
    /// While a request for progress is open: the highest revision that any client had seen before it.
    asked_at: Option<Revision>,
}

impl<'a> Reader<'a> {
    pub(super) fn new(tenant: &'a Tenant<'a>, mut rng: StdRng) -> Self {
        let watches = [(); 3].map(|()| Watch { span: span(&mut rng), position: None, is_running: false });
        Self { tenant, rng, watches, asked_at: None }
    }

    pub(super) async fn run(&mut self) {
        while self.tenant.caller.next_turn(self.rng.random_range(1..300)).await {
            let ms = self.rng.random_range(1..STREAM_MS);
            self.follow(ms).await;
        }
    }

    /// Once the run is ending: resumes all watches until they have reached the present.
    pub(super) async fn sync(&mut self) -> Result<(), Error> {
        self.follow(ANSWER_MS).await;
        self.asked_at.map_or(Ok(()), |at| Err(Error::Unavailable(format!("no progress to {at}"))))
    }

    /// Reads a new stream for `ms` milliseconds, not counting the pauses.
    async fn follow(&mut self, ms: u64) {
        let (tenant, caller, name) = (self.tenant, self.tenant.caller, self.tenant.name);
        let ((orders, ordered), (sender, mut notices)) = (mpsc::unbounded_channel(), mpsc::channel(1));
        caller.send(move |router, _| Box::pin(serve(Keyspace::new(&router, name), ordered, sender)));
        let (is_last, floor, mut created) = (caller.is_ending.get(), tenant.floor(), 0);
        self.watches.iter_mut().for_each(|watch| watch.is_running = false);
        self.asked_at = None;
        for _ in 0..ms {
            // A watch that joins later is behind the others.
            let mut has_joined = false;
            while let Some(watch) = self.watches.get(created)
                && (is_last || created == 0 || self.rng.random_bool(0.005))
            {
                (created, has_joined) = (created + 1, true);
                let mut spec = WatchSpec::default();
                (spec.id, spec.span, spec.wants_previous) = (created as i64, watch.span.clone(), true);
                spec.start = watch.position.map_or(0, |position| position + 1);
                let _ = orders.send(Order::Create(spec));
            }
            if self.asked_at.is_none() && (has_joined || self.rng.random_bool(0.005)) {
                self.asked_at = Some(tenant.floor());
                let _ = orders.send(Order::Progress);
            }
            if !is_last && self.rng.random_bool(0.0005) {
                tenant.count("paused readers");
                caller.rest(self.rng.random_range(1..STREAM_MS)).await;
            }
            let now = caller.now();
            caller.until(|| caller.now() > now).await;
            if !is_last && caller.is_ending.get() {
                return;
            }
            while let Ok((revision, notice)) = notices.try_recv() {
                if !self.accept(revision, &notice, floor) {
                    caller.judge(&Error::Invalid(format!("a stream of {name} has {notice:?} at {revision}")));
                }
                tenant.see(revision);
            }
            if notices.is_closed() || (is_last && self.asked_at.is_none()) {
                return;
            }
        }
    }

    /// Records a notice of a stream that began after the revision `floor`. Returns whether it was allowed.
    fn accept(&mut self, reached: Revision, notice: &Notice, floor: Revision) -> bool {
        let tenant = self.tenant;
        let deliver = |watch: &mut Watch, events| {
            let (span, after) = (watch.span.clone(), watch.position.replace(reached).unwrap_or(0));
            tenant.journal.borrow_mut().deliveries.push(Delivery { span, after, reached, events });
            watch.is_running && after <= reached
        };
        match notice {
            Notice::Created(id) => {
                let watch = &mut self.watches[*id as usize - 1];
                tenant.count(if watch.position.is_some() { "resumed watches" } else { "new watches" });
                watch.position.get_or_insert(reached);
                !std::mem::replace(&mut watch.is_running, true) && reached >= floor
            }
            Notice::Events { id, events, .. } => {
                tenant.count("notices with events");
                deliver(&mut self.watches[*id as usize - 1], events.clone())
            }
            Notice::Progress(-1) => {
                tenant.count("notices of progress");
                // An earlier request may get a second answer.
                self.asked_at.take_if(|asked_at| reached >= *asked_at);
                self.watches.iter_mut().filter(|it| it.is_running).all(|watch| deliver(watch, Vec::new()))
                    && reached >= floor
            }
            Notice::Canceled { id, compacted } => {
                tenant.count("compacted watches");
                let watch = &mut self.watches[*id as usize - 1];
                std::mem::take(&mut watch.is_running)
                    && watch.position.take().is_some_and(|position| position + 1 < *compacted)
                    && *compacted <= tenant.journal.borrow().maybe_compacted
            }
            _ => false,
        }
    }
}

/// Runs a stream on a node, as a gateway does. It goes on after a round that a fault has stopped.
async fn serve(keyspace: Keyspace, mut orders: UnboundedReceiver<Order>, client: Sender<(Revision, Notice)>) {
    let mut watches = Watches::new(keyspace);
    loop {
        tokio::select! {
            biased;
            order = orders.recv() => {
                let Some(order) = order else { return };
                watches.order(order);
                continue;
            }
            () = watches.ready() => {}
        }
        if let Err(failure) = watches.begin_round(Instant::now() + Duration::from_millis(ANSWER_MS)).await {
            assert!(matches!(failure, Failure::Failed(_)), "a stream has met {failure:?}");
            sleep_until(Instant::now() + RETRY).await;
            continue;
        }
        while let Some(notice) = watches.take() {
            if client.send(notice).await.is_err() {
                return;
            }
        }
    }
}
