//! Clients that follow a stream for a while, pause, and resume at any node from their last position.

use std::collections::BTreeMap;

use quoring::{
    cluster::router::{
        Router,
        watch::{Place, Resume, Rows, Selection, Start, Step, Stream},
    },
    tools::check::watches::{self, Change, ChangeKind, Item},
};
use quoring_api::{changes::EventKind, command::Cell, error::Error};
use rand::{RngExt as _, rngs::StdRng};
use tokio::sync::mpsc::{self, Sender, error::TryRecvError};

use super::script::Caller;
use crate::requests::ANSWER_MS;

/// The version of each cell, by row and column.
pub(super) type Versions = BTreeMap<(String, String), u64>;

/// What a stream sends at once, and the position after it.
type Piece = (Vec<Item>, Option<Place>);

pub(super) struct Watcher {
    rng: StdRng,
    selection: Selection,
    start: watches::Start,
    place: Option<Place>,
    /// The cells that the events have left, since the watcher last began anew.
    copy: Versions,
    /// Whether the last stream has sent `synced`.
    is_synced: bool,
    pub(super) seen: watches::Watcher,
}

impl Watcher {
    pub(super) fn new(rng: StdRng, table: &str, rows: Rows, start: watches::Start) -> Self {
        let name = format!("the watcher of {rows:?} from {start:?}");
        let selection = Selection::new(table, rows, None);
        let seen = watches::Watcher { name, prefix: selection.prefix().to_owned(), items: Vec::new() };
        Self { rng, selection, start, place: None, copy: Versions::new(), is_synced: false, seen }
    }

    /// Watches until the run ends. A stream and a pause each last about `beat_ms`.
    pub(super) async fn run(&mut self, caller: &Caller, beat_ms: u64) {
        let mut pause_ms = 0;
        while caller.next_turn(pause_ms).await {
            // A watcher that began anew while it is behind would hide a gap.
            if self.is_synced && self.rng.random_bool(0.2) {
                self.place = None;
            }
            let leaves_at = caller.now() + self.rng.random_range(1..=2 * beat_ms);
            // A reader that is slow at first lets its stream fall behind.
            let reads_at = self.rng.random_range(caller.now()..leaves_at);
            let reads_at = if self.rng.random_bool(0.2) { reads_at } else { 0 };
            let is_over = |_| caller.now() >= leaves_at || caller.is_ending.get();
            let is_cut_off = self.follow(caller, reads_at, is_over).await.is_err();
            pause_ms = self.rng.random_range(1..=if is_cut_off { beat_ms.div_ceil(2) } else { 2 * beat_ms });
        }
    }

    /// Resumes until `synced`.
    pub(super) async fn sync(&mut self, caller: &Caller) -> Result<(), Error> {
        let due = caller.now() + ANSWER_MS;
        self.follow(caller, 0, |is_synced| is_synced || caller.now() >= due).await?;
        if self.is_synced { Ok(()) } else { Err(Error::Unavailable("the stream is not synced".into())) }
    }

    /// Fails if the watcher has a cell that is not stored like that, or if it began with a snapshot and lacks
    /// one.
    pub(super) fn agrees_with(&self, stored: &Versions) -> Result<(), Error> {
        let is_copy = self.start == watches::Start::Snapshot;
        let owed = stored.keys().filter(|(row, _)| is_copy && row.starts_with(&self.seen.prefix));
        let Some(cell) = self.copy.keys().chain(owed).find(|cell| self.copy.get(cell) != stored.get(cell))
        else {
            return Ok(());
        };
        let (name, own, stored) = (&self.seen.name, self.copy.get(cell), stored.get(cell));
        Err(Error::Unavailable(format!("{name} has version {own:?} of {cell:?}, and the data {stored:?}")))
    }

    /// Follows one stream, which it reads from the time `reads_at` on. `is_over` is told whether it is
    /// synced.
    async fn follow(
        &mut self,
        caller: &Caller,
        reads_at: u64,
        is_over: impl Fn(bool) -> bool,
    ) -> Result<(), Error> {
        self.note(caller.called(), Item::Connect { start: self.start, resumes: self.place.is_some() });
        let (selection, start, place) = (self.selection.clone(), self.start, self.place.clone());
        let (sender, mut pieces) = mpsc::channel(1);
        caller.send(move |router, _| async move {
            let served = serve(router, selection, start, place, &sender);
            tokio::select! {
                biased;
                () = sender.closed() => {}
                Err(error) = served => drop(sender.send(Err(error)).await),
            }
        });
        let mut ended = Ok(());
        let read = || {
            while caller.now() >= reads_at && ended.is_ok() {
                match pieces.try_recv() {
                    Ok(Ok((items, place))) => {
                        items.into_iter().for_each(|item| self.note(caller.returned(), item));
                        self.place = place.or(self.place.take());
                    }
                    Ok(Err(error)) => ended = Err(error),
                    Err(TryRecvError::Empty) => break,
                    Err(TryRecvError::Disconnected) => {
                        ended = Err(Error::Unavailable("the node is gone".into()))
                    }
                }
            }
            ended.is_err() || is_over(self.is_synced)
        };
        caller.until(read).await;
        ended.inspect_err(|error| caller.judge(error))
    }

    fn note(&mut self, at: u64, item: Item) {
        match &item {
            Item::Connect { resumes: true, .. } => self.is_synced = false,
            Item::Connect { resumes: false, .. } | Item::Reset => {
                (self.place, self.copy, self.is_synced) = (None, Versions::new(), false);
            }
            Item::Change(Change { kind, row, column, version, .. }) => {
                let cell = (row.clone(), column.clone());
                if *kind == ChangeKind::Put {
                    self.copy.insert(cell, *version);
                } else {
                    self.copy.remove(&cell);
                }
            }
            Item::Synced => self.is_synced = true,
            Item::Position | Item::Progress => {}
        }
        self.seen.items.push((at, item));
    }
}

/// Runs a stream on a node, as its front-end would.
async fn serve(
    router: Router,
    selection: Selection,
    start: watches::Start,
    place: Option<Place>,
    client: &Sender<Result<Piece, Error>>,
) -> Result<(), Error> {
    let start = if start == watches::Start::Now { Start::Now } else { Start::Snapshot { values: true } };
    let mut stream = Stream::open(router, selection, start, place.map(Resume::From)).await?;
    loop {
        stream.ready().await;
        let Some(step) = stream.step().await? else { continue };
        let place = stream.place().filter(|_| !matches!(step, Step::Reset));
        if client.send(Ok((items(step, place.is_some()), place))).await.is_err() {
            return Ok(());
        }
    }
}

fn items(step: Step, has_position: bool) -> Vec<Item> {
    let item = |row: &str, column: &str, event: &EventKind| {
        let text = |cell: &Cell| Some(String::from_utf8_lossy(&cell.bytes).into_owned());
        let (kind, version, value) = match event {
            EventKind::Put(cell) | EventKind::PutLarge(cell) => (ChangeKind::Put, cell.version, text(cell)),
            EventKind::Delete(version) => (ChangeKind::Delete, *version, None),
            EventKind::Expire(version) => (ChangeKind::Expire, *version, None),
        };
        Item::Change(Change { kind, row: row.into(), column: column.into(), version, value })
    };
    let mut items = Vec::new();
    match step {
        Step::Cells(rows) => {
            for (row, cells) in rows {
                items.extend(
                    cells.into_iter().map(|(column, cell)| item(&row, &column, &EventKind::Put(cell))),
                );
            }
        }
        Step::Changes(changes) => {
            for change in changes.iter().map(|change| &change.of_row) {
                let events = change.events.iter().flatten();
                items.extend(events.map(|event| item(&change.row, &event.column, &event.kind)));
            }
        }
        Step::Synced => return vec![Item::Synced],
        Step::Progress => return Vec::from_iter(has_position.then_some(Item::Progress)),
        Step::Reset => return vec![Item::Reset],
    }
    items.extend(has_position.then_some(Item::Position));
    items
}
