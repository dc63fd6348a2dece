//! A cluster with TLS and tokens, and its operator.

use std::{cell::RefCell, collections::BTreeSet, fs, path::PathBuf, thread};

use serde_json::Value;

use crate::harness::{
    Cluster, HEAL, Node, Output, Role, Spec, WallClock, eventually,
    findings::{addr, commands_in, find_in, kind_of, paste, row, shown_words},
    free_port, host_of, quoring, set_authority,
};

const SETTINGS: &str = "ping_interval = \"200ms\"\ninactive_after = \"2s\"\nreplace_after = \"24h\"";

pub(super) struct Site {
    pub(super) cluster: Cluster,
    /// The operator's directory. It has no `cluster.toml`, and the names of its files need quotes.
    pub(super) desk: PathBuf,
    /// The clock of all nodes.
    pub(super) clock: WallClock,
    /// The node that the operator asks.
    pub(super) asked: usize,
    /// The kinds of the findings that were seen, and have not been seen to go.
    open: RefCell<BTreeSet<&'static str>>,
}

impl Site {
    pub(super) async fn start(name: &str, spec: Spec) -> Self {
        let site = Self::unstarted(name, spec).await;
        site.open().await;
        site
    }

    pub(super) async fn unstarted(name: &str, spec: Spec) -> Self {
        let spec = Spec { shards: spec.shards.min(2), settings: SETTINGS, ..spec };
        Self::of(Cluster::unstarted(name, spec).await).await
    }

    /// Takes a cluster whose nodes are down.
    pub(super) async fn of(cluster: Cluster) -> Self {
        let root = cluster.dir.path().to_owned();
        let hosts: BTreeSet<_> = cluster.nodes.iter().map(|node| host_of(node.port).to_string()).collect();
        let hosts = hosts.iter().map(String::as_str).chain(["localhost"]);
        quoring(&root, &["cert", "ca"]).await.exits(0);
        quoring(&root, &["cert", "node"].into_iter().chain(hosts).collect::<Vec<_>>()).await.exits(0);
        let (desk, clock) = (root.join("desk"), WallClock::new(&root.join("clock")));
        fs::create_dir(&desk).unwrap();
        fs::copy(root.join("tls/ca.pem"), desk.join("our ca.pem")).unwrap();
        let mut site = Self { cluster, desk, clock, asked: 0, open: RefCell::default() };
        for node in &mut site.cluster.nodes {
            node.add_command_prefix(site.clock.command_prefix());
            secure(node);
        }
        site
    }

    /// Starts the nodes, turns tokens on, and writes a key.
    pub(super) async fn open(&self) {
        self.cluster.restart_all().await;
        self.enable_tokens().await;
        self.until_passes("put key kept").await;
    }

    pub(super) async fn enable_tokens(&self) {
        fs::write(self.desk.join("root's token"), self.run("auth enable").await.exits(0).stdout).unwrap();
    }

    /// The token is empty until tokens are turned on.
    pub(super) fn token(&self) -> String {
        fs::read_to_string(self.desk.join("root's token")).unwrap_or_default().trim().to_owned()
    }

    pub(super) fn node(&self, index: usize) -> &Node {
        &self.cluster.nodes[index]
    }

    pub(super) async fn paste(&self, command: &str) -> Output {
        paste(&self.desk, command).await
    }

    pub(super) async fn run(&self, arguments: &str) -> Output {
        let server = addr(self.node(self.asked)).replace("127.0.0.1", "localhost");
        let token = if self.token().is_empty() { "" } else { "--token-file \"root's token\"" };
        self.paste(&format!("quoring {arguments} --server https://{server} --ca 'our ca.pem' {token}")).await
    }

    pub(super) async fn until_passes(&self, arguments: &str) -> String {
        eventually(arguments, HEAL, async || match self.run(arguments).await {
            Output { code: Some(0), stdout, .. } => Ok(stdout),
            output => Err(format!("{output:?}")),
        })
        .await
    }

    /// Adds a node that would join the first one, without starting it.
    pub(super) fn add(&mut self, role: Role) -> &mut Node {
        let seed = addr(self.node(0));
        let mut node = Node::new(self.cluster.dir.path(), role, free_port(), &seed, &[]);
        node.change_role(role, &seed);
        node.set_command_prefix(self.clock.command_prefix());
        secure(&mut node);
        self.cluster.nodes.push(node);
        self.cluster.nodes.last_mut().unwrap()
    }

    /// Starts a new node, and waits until it is ready.
    pub(super) async fn join(&mut self, role: Role) {
        self.add(role);
        self.restart(self.cluster.nodes.len() - 1).await;
    }

    /// Kills a node if it runs, starts it, and waits until it is ready.
    pub(super) async fn restart(&self, index: usize) {
        let node = self.node(index);
        node.kill();
        node.start();
        let wait = format!("quoring health --wait 1m --server https://{} --ca 'our ca.pem'", addr(node));
        self.paste(&wait).await.exits(0);
    }

    /// Starts a node again on an empty directory, from which it joins the first node.
    pub(super) fn wipe(&mut self, index: usize) {
        let (seed, node) = (addr(self.node(0)), &mut self.cluster.nodes[index]);
        node.kill();
        fs::remove_dir_all(&node.dir).unwrap();
        node.change_role(node.role, &seed);
        secure(node);
        node.start();
    }

    /// Some findings tell of the last minutes or the last hour, so they go only after that time.
    pub(super) fn skip_an_hour(&self) {
        self.clock.skip(3_660);
    }

    /// Lets the skipped time count for stored data too. Running nodes would distrust it for five minutes.
    pub(super) async fn agree_on_the_time(&self) {
        let running: Vec<_> = self.cluster.nodes.iter().filter(|node| node.is_up()).collect();
        self.cluster.kill_all();
        running.into_iter().for_each(Node::start);
        self.until_passes("health --check linearizable").await;
    }

    async fn findings(&self) -> Result<Value, String> {
        let output = self.run("status --json").await;
        Ok(serde_json::from_str::<Value>(&output.stdout).map_err(|_| format!("{output:?}"))?["findings"]
            .take())
    }

    /// Checks that the status names a failure now, and returns the commands of its remedy.
    pub(super) async fn check(
        &self,
        failure: &str,
        failed: usize,
        problems: Option<usize>,
    ) -> Result<Vec<String>, String> {
        let words = shown_words(&self.findings().await?, failure, Some(self.node(failed)))?;
        let (status, token) = (self.run("status").await.stdout, self.token());
        assert!(token.is_empty() || !status.contains(&token));
        let shown = status.matches("\nwarning: ").count() + status.matches("\ncritical: ").count();
        let finding = find_in(&status, &words).filter(|_| problems.is_none_or(|it| it == shown));
        let commands = finding.map(commands_in).ok_or(status)?;
        self.open.borrow_mut().insert(kind_of(failure));
        Ok(commands)
    }

    /// Waits until the status names a failure, and returns the commands of its remedy.
    pub(super) async fn see(&self, failure: &str, failed: usize) -> Vec<String> {
        eventually(failure, HEAL, async || self.check(failure, failed, None).await).await
    }

    /// Does the same, and the status must show this number of problems in all.
    pub(super) async fn see_among(&self, problems: usize, failure: &str, failed: usize) -> Vec<String> {
        eventually(failure, HEAL, async || self.check(failure, failed, Some(problems)).await).await
    }

    /// Waits until the status fails with the words of a failure, and returns the commands among them. A node
    /// that has never joined cannot check tokens, so it tells only why it is not ready.
    pub(super) async fn see_outsider(&mut self, failure: &str, failed: usize) -> Vec<String> {
        self.asked = failed;
        let (kind, words) = row(failure, Some(self.node(failed)));
        self.open.borrow_mut().insert(kind);
        eventually(failure, HEAL, async || {
            let why = self.run("status").await.exits(1).stderr.replace("localhost", "127.0.0.1");
            let in_backticks = |text: &str| text.split('`').skip(1).step_by(2).map(str::to_owned).collect();
            find_in(&why, &words).map(in_backticks).ok_or(why)
        })
        .await
    }

    /// Pastes the commands of a remedy, which must all pass.
    pub(super) async fn paste_all(&self, commands: &[String]) {
        assert!(!commands.is_empty(), "the remedy has no command");
        for command in commands {
            // A person would be slower than the coordinators, which may not have noticed the failure yet.
            eventually(command, HEAL, async || {
                let mut output = self.paste(command).await;
                // At a terminal, the command would ask.
                if output.code == Some(2) && output.stderr.contains("--yes") {
                    output = self.paste(&format!("{command} --yes")).await;
                }
                if output.code == Some(0) { Ok(()) } else { Err(format!("{output:?}")) }
            })
            .await;
        }
    }

    /// Waits until the finding of one failure has gone.
    pub(super) async fn until_gone(&self, failure: &str) {
        self.open.borrow_mut().remove(kind_of(failure));
        self.until_without(&[kind_of(failure)].into()).await;
    }

    /// Waits until all findings that were seen have gone.
    pub(super) async fn until_all_gone(&self) {
        self.until_without(&self.open.take()).await;
    }

    /// A node that is late with its report shows no findings, so only a status with all reports counts.
    async fn until_without(&self, kinds: &BTreeSet<&str>) {
        assert!(!kinds.is_empty(), "no finding was seen");
        let diagnosis = self.node(self.asked).http().get("/cluster/diagnosis").bearer(&self.token());
        eventually(&format!("{kinds:?} have gone"), HEAL, async || {
            let answer = diagnosis.attempt().await.map_err(|why| format!("{why:?}"))?.json();
            let all = |list: &str, holds: &dyn Fn(&Value) -> bool| {
                answer[list].as_array().is_some_and(|it| it.iter().all(holds))
            };
            let has_gone = all("findings", &|it| !kinds.contains(it["kind"].as_str().unwrap()))
                && all("nodes", &|it| it["state"] != "running" && it["state"] != "unreachable");
            if has_gone { Ok(()) } else { Err(answer.to_string()) }
        })
        .await;
    }

    /// Pastes the commands of a remedy, and waits until all findings that were seen have gone.
    pub(super) async fn follow(&self, commands: &[String]) {
        self.paste_all(commands).await;
        self.until_all_gone().await;
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        let open = self.open.take();
        assert!(open.is_empty() || thread::panicking(), "the test has not seen {open:?} go");
    }
}

fn secure(node: &mut Node) {
    let files = node.log.with_file_name("tls");
    node.set_tls(&files, Some("required"));
    set_authority(node.port, Some(&files.join("ca.pem")));
}
