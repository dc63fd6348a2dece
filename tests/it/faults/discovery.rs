//! Service discovery and an election, while nodes are killed and shards split and merge. The watcher gets no
//! `reset`, misses nothing and sees nothing twice, and each leader has a greater token than the last.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
};

use serde_json::json;

use crate::harness::{
    Call, Cluster, Event, HEAL, Http, Response, Spec, Stream, eventually, merge_down_to, new_lease, token_of,
};

const SERVICES: &str = "/watch/services";

/// The events of each row, in their order.
type History = BTreeMap<String, Vec<String>>;

/// What the clients know. They all run in one task.
#[derive(Default)]
struct Clients {
    nodes: Vec<Http>,
    turn: Cell<usize>,
    is_over: Cell<bool>,
    registrations: Cell<usize>,
    acknowledged: RefCell<History>,
    seen: RefCell<History>,
    tokens: RefCell<Vec<u64>>,
    has_leader: Cell<bool>,
}

impl Clients {
    fn next_node(&self) -> Http {
        self.turn.set(self.turn.get() + 1);
        self.nodes[self.turn.get() % self.nodes.len()]
    }

    /// Sends a request to one node after the other, until an answer tells its outcome.
    async fn send(&self, call: impl Fn(Http) -> Call) -> Response {
        Box::pin(eventually("a request is answered", HEAL, async || {
            match call(self.next_node()).attempt().await {
                Ok(response) if matches!(response.status, 202 | 429 | 503 | 504) => Err(response.text()),
                Ok(response) => Ok(response),
                Err(failure) => Err(format!("{failure:?}")),
            }
        }))
        .await
    }

    async fn lease(&self) -> String {
        self.send(new_lease).await.is(201).json()["id"].as_str().unwrap().to_owned()
    }

    /// Ends a lease, or lets it run out. A repeat of either request may find that it has ended.
    async fn end(&self, lease: &str, by_itself: bool) {
        let (method, query) = if by_itself { ("PATCH", "?ttl=1s") } else { ("DELETE", "") };
        let ended = self.send(|node| node.call(method, format!("/leases/{lease}{query}"))).await;
        assert!(matches!(ended.status, 200 | 404), "{ended:?}");
    }

    async fn put(&self, row: &str, value: usize, query: &str) {
        let put = |node: Http| node.put(format!("/data/services/{row}/c{query}"), value.to_string());
        self.send(|node| put(node).header("idempotency-key", format!("{row}-{value}"))).await.is(200);
        self.expect(row, format!("put {row} c {value}"));
    }

    fn expect(&self, row: &str, event: String) {
        self.acknowledged.borrow_mut().entry(row.to_owned()).or_default().push(event);
    }

    /// Registers one instance after the other, and reports the load of the service in rows that stay.
    async fn serve(&self, service: &str) {
        for number in (0_usize..).take_while(|_| !self.is_over.get()) {
            let (lease, row) = (self.lease().await, format!("{service}-{number}"));
            self.put(&row, number, &format!("?lease={lease}")).await;
            self.put(&format!("{service}-load-{}", number % 4), number, "").await;
            self.end(&lease, number.is_multiple_of(3)).await;
            self.expect(&row, format!("delete {row} c"));
            self.registrations.set(self.registrations.get() + 1);
        }
    }

    /// Stands for election again and again, and counts each term by a fenced write.
    async fn stand(&self, name: &'static str) {
        while !self.is_over.get() {
            let lease = self.lease().await;
            let path = format!("/locks/leader?lease={lease}&wait=2s");
            let token = token_of(self.send(|node| node.put(&path, name)).await);
            assert!(!self.has_leader.replace(true), "{name} is a second leader, with {token}");
            let last = self.tokens.borrow().last().copied();
            assert!(Some(token) > last, "{token} follows {last:?}");
            self.tokens.borrow_mut().push(token);

            let shown = self.send(|node| node.get("/locks/leader")).await.is(200).json();
            assert!(shown["token"] == token && shown["value"] == name, "{name} has {token}: {shown}");
            let count = json!({
                "if": [{"lock": "leader", "lease": lease, "token": token}],
                "then": [{"op": "add", "key": "terms", "by": 1}],
            });
            let once =
                |node: Http| node.post("/txn", &count).header("idempotency-key", format!("term-{token}"));
            self.send(once).await.is(200);
            self.has_leader.set(false);
            self.end(&lease, false).await;
            self.send(|node| node.post("/txn", &count)).await.problem(412);
        }
    }

    /// Follows the table from node to node, for ever. An event counts once an `id` has followed it.
    async fn watch(&self, mut position: String) {
        loop {
            let open = eventually("a stream is opened", HEAL, async || {
                Stream::try_open(self.next_node(), SERVICES, &[("last-event-id", position.as_str())]).await
            });
            let (mut stream, mut held) = (Box::pin(open).await, Vec::<Event>::new());
            while let Some(event) = stream.next().await {
                assert_ne!(event.name, "reset", "after {position}");
                let id = event.id.clone();
                held.push(event);
                let Some(id) = id else { continue };
                position = id;
                for event in held.drain(..).filter(Event::is_change) {
                    self.seen
                        .borrow_mut()
                        .entry(event.text("row").to_owned())
                        .or_default()
                        .push(event.brief());
                }
            }
        }
    }

    /// Waits until services and candidates have both done more.
    async fn until_more(&self) {
        let counts = || (self.registrations.get(), self.tokens.borrow().len());
        let before = counts();
        eventually("the clients go on", HEAL, async || {
            let now = counts();
            if now.0 >= before.0 + 4 && now.1 >= before.1 + 3 { Ok(()) } else { Err(format!("{now:?}")) }
        })
        .await;
    }

    /// Returns the first row whose events are not those that were acknowledged.
    fn compare(&self) -> Result<(), String> {
        let (acknowledged, seen) = (self.acknowledged.borrow(), self.seen.borrow());
        match acknowledged.keys().chain(seen.keys()).find(|row| acknowledged.get(*row) != seen.get(*row)) {
            Some(row) => {
                Err(format!("{:?} happened, and {:?} was seen", acknowledged.get(row), seen.get(row)))
            }
            None => Ok(()),
        }
    }
}

async fn disturb(cluster: &Cluster, clients: &Clients) {
    clients.until_more().await;
    cluster.split(cluster.shards().await[0], "").await;
    cluster.nodes[0].kill();
    clients.until_more().await;
    cluster.restart_all().await;
    cluster.split(cluster.shards().await[2], "").await;
    clients.until_more().await;
    cluster.kill_all();
    cluster.restart_all().await;
    clients.until_more().await;
    merge_down_to(cluster, 3).await;
    cluster.nodes[1].kill();
    clients.until_more().await;
    cluster.nodes[1].start();
    merge_down_to(cluster, 2).await;
    clients.until_more().await;
    clients.is_over.set(true);
}

#[tokio::test]
async fn services_are_found_and_leaders_elected_through_kills_splits_and_merges() {
    let cluster = Cluster::start("discovery", Spec { shards: 2, ..Spec::both_roles() }).await;
    let clients = Clients { nodes: cluster.each().collect(), ..Clients::default() };
    let start = Stream::from_now(cluster.any(), SERVICES).await.position;
    let run = async {
        tokio::join!(
            Box::pin(disturb(&cluster, &clients)),
            Box::pin(clients.serve("api")),
            Box::pin(clients.serve("web")),
            Box::pin(clients.stand("ann")),
            Box::pin(clients.stand("bob")),
        );
        eventually("the watcher has seen everything once", HEAL, async || clients.compare()).await;
    };
    tokio::select! {
        () = run => {}
        () = Box::pin(clients.watch(start.clone())) => unreachable!("the watcher never ends"),
    }
    let terms = clients.tokens.borrow().len();
    clients.send(|node| node.get("/kv/terms")).await.says(&terms.to_string());

    // A watcher that was away all the time has a position in shards that no longer exist.
    let mut history = History::new();
    for event in Stream::since(cluster.any(), SERVICES, &start).await {
        history.entry(event.text("row").to_owned()).or_default().push(event.brief());
    }
    clients.seen.replace(history);
    assert_eq!(clients.compare(), Ok(()));
}
