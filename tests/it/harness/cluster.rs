//! A cluster of real processes.

use std::{
    fs,
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use serde_json::{Value, json};
use tokio::sync::{OnceCell, Semaphore, SemaphorePermit};

use super::{HEAL, Http, Network, Node, Role, START, Spec, Workdir, decided, eventually, free_port, host_of};

/// Maximum number of private clusters at once: each is up to six processes that sync to one disk.
const PRIVATE_CLUSTERS: usize = 6;

static PRIVATE: Semaphore = Semaphore::const_new(PRIVATE_CLUSTERS);

/// Waits for a permit to start a private cluster.
pub(crate) async fn private_cluster_permit() -> SemaphorePermit<'static> {
    PRIVATE.acquire().await.expect("it is never closed")
}

/// A cluster. All its processes are killed when it is dropped.
#[derive(Debug)]
pub(crate) struct Cluster {
    pub(crate) spec: Spec,
    pub(crate) nodes: Vec<Node>,
    /// Number of shards created by splits.
    split_off: AtomicUsize,
    // Dropped after the nodes, whose files are in it.
    pub(crate) dir: Workdir,
    _permit: Option<SemaphorePermit<'static>>,
}

impl Cluster {
    /// Starts a cluster for one test, and waits until it is healthy.
    pub(crate) async fn start(name: &str, spec: Spec) -> Self {
        let cluster = Self::unstarted(name, spec).await;
        cluster.nodes.iter().for_each(Node::start);
        cluster.until_healthy_within(START).await;
        cluster
    }

    /// Prepares a cluster for one test without starting any node.
    pub(crate) async fn unstarted(name: &str, spec: Spec) -> Self {
        Self::prepare(name, spec, Some(private_cluster_permit().await))
    }

    /// Prepares a second cluster for a test that has one. Waiting for a second permit could block all tests.
    pub(crate) fn beside(name: &str, spec: Spec) -> Self {
        Self::prepare(name, spec, None)
    }

    /// Starts a cluster in a network, and waits until it is healthy.
    pub(crate) async fn start_in(network: &Network, name: &str, spec: Spec) -> Self {
        let mut cluster = Self::unstarted(name, spec).await;
        let mut coordinators = Vec::new();
        for node in &mut cluster.nodes {
            let host = network.add(node.port).await;
            node.listen_on(host);
            node.set_command_prefix(network.command_prefix(node.port));
            if node.role != Role::Worker {
                coordinators.push(format!("{host}:{}", node.port));
            }
        }
        cluster.nodes.iter_mut().for_each(|node| node.set_coordinators(&coordinators.join(",")));
        cluster.restart_all().await;
        cluster
    }

    /// Returns the cluster shared by all tests that neither harm it nor depend on what others write.
    pub(crate) async fn shared() -> &'static Self {
        static SHARED: OnceCell<Cluster> = OnceCell::const_new();
        SHARED
            .get_or_init(|| async {
                let cluster = Self::prepare("shared", Spec::default(), None);
                cluster.nodes.iter().for_each(Node::start);
                cluster.until_healthy_within(START).await;
                // Tests compare what different nodes show of the map.
                cluster.until_at_rest().await;
                cluster
            })
            .await
    }

    fn prepare(name: &str, spec: Spec, permit: Option<SemaphorePermit<'static>>) -> Self {
        let dir = Workdir::new(name);
        let ports = |count: usize| (0..count).map(|_| free_port()).collect::<Vec<_>>();
        let (coordinators, workers, both) =
            (ports(spec.coordinators), ports(spec.workers), ports(spec.nodes));
        fs::write(dir.path().join("cluster.toml"), spec.toml(&coordinators, &workers, &both)).unwrap();
        let peers = coordinators.iter().chain(&both);
        let addresses: Vec<_> = peers.map(|port| format!("127.0.0.1:{port}")).collect();
        let peers = addresses.join(",");
        let node = |role| {
            let (root, peers, further) = (dir.path().to_owned(), peers.clone(), spec.args);
            move |port: &u16| Node::new(&root, role, *port, &peers, further)
        };
        let coordinators = coordinators.iter().map(node(Role::Coordinator));
        let nodes = coordinators.chain(both.iter().map(node(Role::Both)));
        let nodes = nodes.chain(workers.iter().map(node(Role::Worker)));
        Self { nodes: nodes.collect(), spec, split_off: AtomicUsize::new(0), dir, _permit: permit }
    }

    /// Starts another worker, and returns its port.
    pub(crate) fn start_worker(&mut self, zone: Option<&str>) -> u16 {
        let peers: Vec<_> = self.coordinators().map(|node| format!("127.0.0.1:{}", node.port)).collect();
        let node = Node::new(self.dir.path(), Role::Worker, free_port(), &peers.join(","), &[]);
        let node = zone.into_iter().fold(node, Node::in_zone);
        node.start();
        self.nodes.push(node);
        self.nodes.last().unwrap().port
    }

    pub(crate) fn coordinators(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| node.role != Role::Worker)
    }

    pub(crate) fn workers(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| node.role != Role::Coordinator)
    }

    pub(crate) fn worker(&self, index: usize) -> &Node {
        self.workers().nth(index).expect("there are so many")
    }

    /// Returns every node, as a client sees it.
    pub(crate) fn each(&self) -> impl Iterator<Item = Http> + Clone + '_ {
        self.nodes.iter().map(Node::http)
    }

    pub(crate) fn ports(&self) -> Vec<u16> {
        self.nodes.iter().map(|node| node.port).collect()
    }

    /// Returns one of the running nodes.
    pub(crate) fn any(&self) -> Http {
        self.nodes.iter().rev().find(|node| node.is_up()).expect("some node runs").http()
    }

    /// Returns the worker with this id.
    pub(crate) fn named(&self, id: &str) -> &Node {
        self.workers().find(|worker| worker.id() == id).unwrap_or_else(|| panic!("no worker is named {id}"))
    }

    /// Returns `/cluster`, from a node that answers it.
    pub(crate) async fn status(&self) -> Result<Value, String> {
        let response =
            self.any().get("/cluster").attempt().await.map_err(|failure| format!("{failure:?}"))?;
        if response.status == 200 { Ok(response.json()) } else { Err(response.text()) }
    }

    /// Returns the worker that leads the shard of a key, and the others.
    pub(crate) async fn leader_and_followers(&self, key: &str) -> (&Node, Vec<&Node>) {
        let found = eventually("a shard has a leader", HEAL, async || {
            let ring = self.any().get(format!("/ring?key={key}")).await.is(200).json();
            let shard = self.shard(&ring["shard"]).await?;
            shard["leader"].as_str().map(str::to_owned).ok_or_else(|| shard.to_string())
        });
        let id = found.await;
        let leader = self.named(&id);
        (leader, self.workers().filter(|worker| worker.port != leader.port).collect())
    }

    async fn shard(&self, id: &Value) -> Result<Value, String> {
        let status = self.status().await?;
        let shards = status["shards"].as_array().unwrap().clone();
        shards.into_iter().find(|shard| shard["id"] == *id).ok_or_else(|| format!("no shard {id}"))
    }

    /// Waits until every running node is ready, and every shard has all its replicas and a leader.
    pub(crate) async fn until_healthy(&self) {
        self.until_healthy_within(HEAL).await;
    }

    async fn until_healthy_within(&self, within: Duration) {
        eventually("the cluster is whole", within, async || {
            for node in self.nodes.iter().filter(|node| node.is_up()) {
                node.check_alive();
                let response = node.http().get("/readyz").attempt().await;
                let response = response.map_err(|failure| format!("{}: {failure:?}", node.port))?;
                if response.status != 200 {
                    return Err(format!("{}: {}", node.port, response.text()));
                }
            }
            self.check_healthy(&self.status().await?)
        })
        .await;
    }

    /// Checks that `/cluster` matches the specification, given the workers that run.
    pub(crate) fn check_healthy(&self, status: &Value) -> Result<(), String> {
        let up = self.workers().filter(|worker| worker.is_up()).count();
        let active = status["workers"].as_array().unwrap().iter();
        let active = active.filter(|worker| worker["active"] == true && worker["joined"] == true).count();
        let shards = status["shards"].as_array().unwrap();
        let whole = |shard: &&Value| {
            !shard["leader"].is_null() && shard["replicas"].as_array().unwrap().len() == self.spec.copies()
        };
        let still = status["moves"].as_array().unwrap().is_empty();
        let fixed = self.spec.shards as usize + self.split_off.load(Ordering::Relaxed);
        if active >= up
            && (shards.len() == fixed || (self.spec.auto_shards && !shards.is_empty()))
            && shards.iter().all(|s| whole(&s))
            && still
        {
            return Ok(());
        }
        Err(format!("{up} workers run, {active} are active; {} shards: {status}", shards.len()))
    }

    /// Changes settings, and waits until the change is in force at every running node.
    pub(crate) async fn change_settings(&self, patch: &Value) {
        eventually("every running node has the new settings", HEAL, async || {
            let change = self.any().patch("/cluster/settings", patch).header("if-match", "*");
            let pending = decided(change).await.is(202).json()["pending"].take();
            let unreached = pending["nodes"].as_array().unwrap();
            let is_unreached =
                |node: &Node| unreached.contains(&json!(format!("{}:{}", host_of(node.port), node.port)));
            let is_late = self.nodes.iter().any(|node| node.is_up() && is_unreached(node));
            if is_late { Err(pending.to_string()) } else { Ok(()) }
        })
        .await;
    }

    /// Shortens `request_timeout`, for requests that must expire. An ordinary request may then expire as well
    /// on a busy machine, so until [`Self::restore_timeout`] each must be repeated or allowed to fail.
    pub(crate) async fn shorten_timeout(&self, timeout: &str) {
        self.change_settings(&json!({ "request_timeout": timeout })).await;
    }

    /// Sets `request_timeout` to its default.
    pub(crate) async fn restore_timeout(&self) {
        self.change_settings(&json!({ "request_timeout": null })).await;
    }

    /// Returns the ids of all shards.
    pub(crate) async fn shards(&self) -> Vec<u64> {
        let status = eventually("the cluster tells its state", HEAL, async || self.status().await).await;
        status["shards"].as_array().unwrap().iter().map(|shard| shard["id"].as_u64().unwrap()).collect()
    }

    /// Requests a split until it is accepted, and returns the new shard's id and start.
    pub(crate) async fn split(&self, shard: u64, query: &str) -> (u64, String) {
        let response = eventually("a split is taken", HEAL, async || {
            let call = self.any().call("POST", format!("/cluster/shards/{shard}/split{query}"));
            let response = call.attempt().await.map_err(|failure| format!("{failure:?}"))?;
            // The answer while leaders change, or the shard is still being split.
            if matches!(response.status, 409 | 503 | 504) { Err(response.text()) } else { Ok(response) }
        })
        .await
        .is(202)
        .json();
        self.split_off.fetch_add(1, Ordering::Relaxed);
        assert_eq!(response["id"], shard);
        (response["into"].as_u64().unwrap(), response["at"].as_str().unwrap().to_owned())
    }

    /// Moves the selected nodes, which must be stopped, to new ports.
    pub(crate) fn move_to_new_ports(&mut self, moves: impl Fn(&Node) -> bool) {
        self.nodes.iter_mut().filter(|node| moves(node)).for_each(|node| node.move_to(free_port()));
        let coordinators: Vec<_> =
            self.coordinators().map(|node| format!("127.0.0.1:{}", node.port)).collect();
        self.nodes.iter_mut().for_each(|node| node.set_coordinators(&coordinators.join(",")));
    }

    /// Moves every coordinator to the port of the next one. All of them must be stopped.
    pub(crate) fn rotate_coordinator_ports(&mut self) {
        let mut ports: Vec<_> = self.coordinators().map(|node| node.port).collect();
        ports.rotate_left(1);
        let coordinators = self.nodes.iter_mut().filter(|node| node.role != Role::Worker);
        coordinators.zip(ports).for_each(|(node, port)| node.move_to(port));
    }

    /// Kills every node at once.
    pub(crate) fn kill_all(&self) {
        self.nodes.iter().for_each(Node::kill);
    }

    /// Starts every node that does not run, and waits until the cluster is healthy.
    pub(crate) async fn restart_all(&self) {
        self.nodes.iter().filter(|node| !node.is_up()).for_each(Node::start);
        self.until_healthy_within(START).await;
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for node in &self.nodes {
                eprintln!("--- {:?} {} ---\n{}", node.role, node.port, node.log_tail());
            }
        }
        self.kill_all();
    }
}
