//! Random reads of lists and appends to them, plain, in transactions and under conditions, and their history.

use http::Method;
use parking_lot::Mutex;
use quoring_api::{command::Version, units::format_duration_ms};
use quoring_client as client;
use serde_json::json;

use crate::tools::check::{
    appends::{Element, Ending, Transaction, parse, text},
    requests::{Exchange, Manner, Sender, transaction},
};

/// The number of lists in use at a time: few, so that clients contend for them.
const OPEN_LISTS: usize = 6;

/// Maximum number of appends to a list. A new list then takes its place, so that reads stay short.
const MAX_LIST_APPENDS: Element = 32;

/// A list as it was read, with its name and version.
type Snapshot = (String, Vec<Element>, Version);

/// The lists of all clients.
#[derive(Debug, Default)]
pub(super) struct Lists {
    /// For each place, the number of appends that its lists have been given.
    appends: Mutex<[u64; OPEN_LISTS]>,
    pub history: Mutex<Vec<Transaction>>,
}

fn name(place: usize, generation: u64) -> String {
    format!("list-{place}-{generation}")
}

impl Lists {
    /// Returns the names of all lists that may exist.
    pub(super) fn names(&self) -> Vec<String> {
        let places = (*self.appends.lock()).into_iter().enumerate();
        let names = |(place, appends): (usize, u64)| {
            (0..appends.div_ceil(MAX_LIST_APPENDS)).map(move |generation| name(place, generation))
        };
        places.flat_map(names).collect()
    }

    /// Returns the name of the list at a place.
    fn current(&self, place: usize) -> String {
        name(place, self.appends.lock()[place] / MAX_LIST_APPENDS)
    }

    /// Returns a new element for the list at a place.
    fn next(&self, place: usize) -> (String, Element) {
        let appends = &mut self.appends.lock()[place];
        let earlier = std::mem::replace(appends, *appends + 1);
        (name(place, earlier / MAX_LIST_APPENDS), earlier % MAX_LIST_APPENDS + 1)
    }

    /// Runs one random operation. `manner` is for its write.
    pub(super) async fn step(&self, sender: &Sender, manner: Manner) {
        let place = || rand::random_range(0..OPEN_LISTS);
        let some_lists = |count| (0..count).map(|_| self.current(place())).collect::<Vec<_>>();
        match rand::random_range(0..8) {
            0 => self.get(sender, self.current(place())).await,
            1 => self.patch(sender, manner, self.next(place())).await,
            2 | 3 => drop(self.read(sender, &some_lists(rand::random_range(2..=4))).await),
            4 | 5 => {
                let gets = some_lists(rand::random_range(0..=2));
                let appends = (0..rand::random_range(1..=3)).map(|_| self.next(place())).collect();
                self.write(sender, manner, Vec::new(), &gets, appends).await;
            }
            // Appending to one of two lists that are both demanded invites lost updates and write skew.
            _ => {
                let (one, other) = (place(), place());
                let Ok(mut seen) = self.read(sender, &[self.current(one), self.current(other)]).await else {
                    return;
                };
                seen.truncate(rand::random_range(1..=2));
                self.write(sender, manner, seen, &[], vec![self.next(other)]).await;
            }
        }
    }

    async fn get(&self, sender: &Sender, name: String) {
        let exchange = sender.send(sender.workload.plain(Method::GET, &name, ""), Manner::Read, &[404]).await;
        let list = match &exchange.answer {
            Ok(response) => parse(&response.body),
            Err(error) if error.is_not_found() => Vec::new(),
            Err(_) => return,
        };
        self.record(&Exchange { ending: Ending::Ok, ..exchange }, vec![(name, list)], Vec::new());
    }

    async fn patch(&self, sender: &Sender, manner: Manner, (name, element): (String, Element)) {
        let ttl = sender.workload.ttl_ms.map(|ttl_ms| format!("&ttl={}", format_duration_ms(ttl_ms)));
        let query = format!("?op=append{}", ttl.unwrap_or_default());
        let mut request = sender.workload.plain(Method::PATCH, &name, &query);
        request.body = text(&[element]).into();
        self.record(&sender.send(request, manner, &[]).await, Vec::new(), vec![(name, element)]);
    }

    /// Reads lists in one transaction.
    async fn read(&self, sender: &Sender, names: &[String]) -> Result<Vec<Snapshot>, client::Error> {
        let (exchange, seen) = snapshot(sender, names).await?;
        self.record(
            &exchange,
            seen.iter().map(|(name, list, _)| (name.clone(), list.clone())).collect(),
            vec![],
        );
        Ok(seen)
    }

    /// Reads many lists, and records each read by itself, so that a report shows only the one that matters.
    pub(super) async fn read_each(&self, sender: &Sender, names: &[String]) -> Result<(), client::Error> {
        let (exchange, seen) = snapshot(sender, names).await?;
        seen.into_iter().for_each(|(name, list, _)| self.record(&exchange, vec![(name, list)], Vec::new()));
        Ok(())
    }

    /// Appends and reads in one transaction, on the condition that some lists are as they were `seen`.
    async fn write(
        &self,
        sender: &Sender,
        manner: Manner,
        seen: Vec<Snapshot>,
        gets: &[String],
        appends: Vec<(String, Element)>,
    ) {
        let workload = &sender.workload;
        let condition = |(name, list, version): &Snapshot| match rand::random() {
            true if list.is_empty() => workload.item(name, json!({"exists": false})),
            true => workload.item(name, json!({"value": text(list)})),
            false => workload.item(name, json!({"version": version})),
        };
        let append = |(name, element): &(String, Element)| {
            workload.write(name, json!({"op": "append", "value": text(&[*element])}))
        };
        // The gets come last, where they could most easily see the appends by mistake.
        let reads = gets.iter().map(|name| workload.item(name, json!({"op": "get"})));
        let operations: Vec<_> = appends.iter().map(append).chain(reads).collect();
        let request = transaction(&seen.iter().map(condition).collect::<Vec<_>>(), &operations);
        let exchange = sender.send(request, manner, if seen.is_empty() { &[] } else { &[412] }).await;

        let results =
            exchange.answer.as_ref().ok().and_then(|answer| sender.results(answer, operations.len()));
        let got = gets.iter().zip(results.into_iter().flatten().skip(appends.len()));
        let got = got.map(|(name, result)| (name.clone(), parse(result.text().as_bytes())));
        self.record(
            &exchange,
            seen.into_iter().map(|(name, list, _)| (name, list)).chain(got).collect(),
            appends,
        );
    }

    pub(super) fn record(
        &self,
        exchange: &Exchange,
        reads: Vec<(String, Vec<Element>)>,
        appends: Vec<(String, Element)>,
    ) {
        let &Exchange { ref origin, called, returned, ending, .. } = exchange;
        self.history.lock().push(Transaction {
            origin: origin.clone(),
            reads,
            appends,
            ending,
            called,
            returned,
        });
    }
}

async fn snapshot(sender: &Sender, names: &[String]) -> Result<(Exchange, Vec<Snapshot>), client::Error> {
    let gets: Vec<_> = names.iter().map(|name| sender.workload.item(name, json!({"op": "get"}))).collect();
    let exchange = sender.send(transaction(&[], &gets), Manner::Read, &[]).await;
    let results = sender.results(exchange.answer.as_ref().map_err(Clone::clone)?, names.len());
    let seen = names.iter().zip(results.into_iter().flatten());
    let seen = seen.map(|(name, result)| (name.clone(), parse(result.text().as_bytes()), result.version));
    Ok((exchange, seen.collect()))
}
