//! Tests of the judge: which answers give which words.

mod zones;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quoring_api::{
    bodies::diagnosis::{Diagnosis, Severity},
    format::ClusterVersion,
    ids::{GroupId, NodeId},
};
use quoring_core::{
    config::{ClusterOptions, Settings, WithOptions},
    quorum::fitness::Lack,
    ring::map::{ClusterMap, Coordinator, IndexedMap, sample::MapBuilder},
};

use super::{causes, fitness::infer, judge::judge, kinds::*, nodes::Answer, tokens::Tokens};
use crate::cluster::rpc::monitoring::{ReplicaView, Report};

/// A healthy cluster whose first three workers coordinate, and whose first node asks. The first voter of each
/// group leads it.
struct Scene {
    map: ClusterMap,
    options: ClusterOptions,
    answers: BTreeMap<NodeId, Answer>,
    tokens: Tokens,
}

impl Scene {
    fn new(workers: u64, shards: &[&[u64]]) -> Self {
        let shards = (0..).zip(shards.iter().copied());
        let mut map = MapBuilder::new(Settings::default()).workers("w", 1..=workers).shards(shards).build();
        map.shards.values_mut().for_each(|shard| shard.initialized = true);
        map.workers.iter_mut().for_each(|(node, worker)| worker.addr = format!("n:{node}"));
        let coordinators = map.workers.iter().take(3);
        map.coordinators = coordinators
            .map(|(node, it)| (*node, Coordinator { addr: it.addr.clone(), store: it.store }))
            .collect();
        let mut groups: Vec<_> =
            map.shards.values().map(|shard| (shard.group, shard.replicas.clone())).collect();
        groups.push((GroupId::COORDINATOR, map.coordinators.keys().copied().collect()));
        let report = |node: &NodeId| {
            let own = || groups.iter().filter(|(_, voters)| voters.contains(node));
            let view = |(group, voters): &(GroupId, Vec<NodeId>)| ReplicaView {
                group: *group,
                leader: Some(voters[0]),
                leaderless_ms: 0,
                voters: vec![voters.iter().copied().collect()],
            };
            let hears = own().flat_map(|(_, voters)| voters).copied().filter(|it| it != node).collect();
            let mut report =
                Report { is_ready: true, hears, replicas: own().map(view).collect(), ..Report::default() };
            report.vitals.uptime_ms = 60_000;
            (*node, Answer::Report(Box::new(report)))
        };
        Self {
            answers: map.workers.keys().map(report).collect(),
            map,
            options: ClusterOptions::default(),
            tokens: Tokens::default(),
        }
    }

    fn three() -> Self {
        Self::new(3, &[&[1, 2, 3], &[1, 3, 2]])
    }

    fn reports(&mut self) -> impl Iterator<Item = &mut Report> {
        self.answers.values_mut().filter_map(|answer| match answer {
            Answer::Report(report) => Some(&mut **report),
            _ => None,
        })
    }

    /// Makes a node answer the asking one in this way, and no other node at all.
    fn lose(mut self, node: u64, answer: Answer) -> Self {
        self.answers.insert(NodeId(node), answer);
        for report in self.reports() {
            report.misses.extend(report.hears.take(&NodeId(node)));
        }
        self
    }

    /// Makes a node answer the asking one in this way, and the others as before.
    fn cut(mut self, node: u64, answer: Answer) -> Self {
        self.answers.insert(NodeId(node), answer);
        self.reports().next().unwrap().hears.remove(&NodeId(node));
        self
    }

    fn lacking(mut self, node: u64, group: GroupId, lack: Lack) -> Self {
        self.reports().nth(node as usize - 1).unwrap().fitness.replicas.push((group, lack));
        self
    }

    fn indexed(&self) -> IndexedMap {
        WithOptions::new(self.map.clone(), self.options.clone()).into()
    }

    fn judge(&self) -> Diagnosis {
        judge(Some(&self.indexed()), NodeId(1), &self.answers, &self.tokens)
    }
}

fn kinds(diagnosis: &Diagnosis) -> Vec<&str> {
    diagnosis.findings.iter().map(|finding| finding.kind.as_str()).collect()
}

fn text(diagnosis: &Diagnosis) -> String {
    diagnosis.findings.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
}

#[test]
fn a_healthy_cluster_has_no_findings_even_with_older_binaries() {
    let mut scene = Scene::new(5, &[&[2, 1, 3], &[4, 5, 2]]);
    for _ in 0..2 {
        let diagnosis = scene.judge();
        assert_eq!((kinds(&diagnosis), diagnosis.linearizable), (vec![], true));
        scene.answers.extend([2, 4, 5].map(|node| (NodeId(node), Answer::Bare)));
    }
}

#[test]
fn a_lost_majority_names_its_nodes() {
    let diagnosis = Scene::three().lose(2, Answer::Closed).lose(3, Answer::Closed).judge();
    let expected = [SHARDS_UNAVAILABLE, NO_COORDINATOR_LEADER, NODE_DOWN, NODE_DOWN].map(|kind| kind.name);
    assert_eq!((kinds(&diagnosis), diagnosis.linearizable), (expected.into(), false));
    assert_eq!(
        diagnosis.findings[0].to_string(),
        "all 2 shards have no majority, so only stale reads work there: worker w2 at n:2 is down and worker w3 at \
         n:3 is down; restart worker w2 at n:2 and worker w3 at n:3; only if a majority is lost for good, run \
         `quoring recover coordinators`, then run `quoring recover shard`; a recovery shows what may be lost, and \
         asks first"
    );
    assert_eq!(diagnosis.findings[0].nodes, ["n:2", "n:3"]);
}

#[test]
fn only_a_node_that_is_down_is_to_be_started() {
    let others =
        || [Answer::Silent(None), Answer::Silent(Some("no route".into())), Answer::Refused("why".into())];
    let scenes = others().map(|answer| Scene::three().lose(2, answer)).into_iter();
    let scenes = scenes.chain(others().map(|answer| Scene::three().lose(2, answer.clone()).lose(3, answer)));
    let scenes = scenes.chain(others().map(|answer| Scene::new(4, &[&[4]]).lose(4, answer)));
    // A firewall may refuse connections, too.
    for scene in scenes.chain([Scene::three().cut(2, Answer::Closed)]) {
        let text = text(&scene.judge()).replace("start a new node", "");
        assert!(text.contains("worker w") && !text.contains("start "), "{text}");
    }
    assert!(text(&Scene::three().lose(2, Answer::Closed).judge()).contains("restart worker w2 at n:2"));
}

#[test]
fn a_node_is_cut_off_only_if_others_may_serve_more() {
    let scene = || Scene::new(4, &[&[1, 2, 3], &[2, 3, 1], &[4]]);
    assert!(!scene().lose(4, Answer::Closed).judge().is_cut_off);
    assert!(scene().cut(2, Answer::Silent(None)).judge().is_cut_off);
    assert!(Scene::three().lose(2, Answer::Silent(None)).lose(3, Answer::Silent(None)).judge().is_cut_off);
}

#[test]
fn a_cut_is_told_from_a_death() {
    let diagnosis = Scene::new(3, &[&[1, 2, 3], &[2, 3, 1]]).cut(2, Answer::Silent(None)).judge();
    assert_eq!(kinds(&diagnosis), [SHARDS_UNAVAILABLE.name, NETWORK_CUT.name]);
    assert_eq!((&diagnosis.findings[0].shards, diagnosis.linearizable), (&vec![GroupId(2)], false));
    assert_eq!(diagnosis.findings[1].detail, "worker w2 at n:2 runs, but cannot be reached from n:1");

    let mut scene = Scene::three();
    scene.reports().last().unwrap().misses = BTreeSet::from([NodeId(2)]);
    assert_eq!(scene.judge().findings[0].detail, "worker w2 at n:2 runs, but cannot be reached from n:3");
}

#[test]
fn a_late_report_of_a_node_that_is_heard_is_no_finding() {
    let mut scene = Scene::three();
    scene.answers.insert(NodeId(2), Answer::Silent(None));
    let diagnosis = scene.judge();
    assert_eq!((kinds(&diagnosis), diagnosis.nodes[1].state.as_str()), (vec![], "running"));
}

#[test]
fn an_election_is_a_notice_until_it_takes_too_long() {
    for (leaderless_ms, severity) in [(0, Severity::Notice), (5_000, Severity::Critical)] {
        let mut scene = Scene::three();
        for report in scene.reports() {
            report.replicas[0] = ReplicaView { leader: None, leaderless_ms, ..report.replicas[0].clone() };
        }
        let diagnosis = scene.judge();
        assert_eq!(kinds(&diagnosis), [SHARDS_UNAVAILABLE.name]);
        assert_eq!((diagnosis.findings[0].severity, diagnosis.linearizable), (severity, false));
    }
}

#[test]
fn disks_that_hang_cost_a_majority() {
    let mut scene = Scene::three();
    for report in scene.reports().skip(1) {
        report.findings.push(DISK_STALLED.finding("it hangs".into(), "look".into()));
    }
    assert!(
        scene.judge().findings[0].detail.contains("no majority, so only stale reads work there: the disk of")
    );
}

#[test]
fn five_replicas_lack_one_without_being_at_risk() {
    let diagnosis = Scene::new(5, &[&[1, 2, 3, 4, 5]]).lose(5, Answer::Closed).judge();
    assert_eq!(kinds(&diagnosis), [NODE_DOWN.name, SHARDS_UNDER_REPLICATED.name]);
}

#[test]
fn many_faults_of_a_kind_stay_short() {
    let shards: Vec<[u64; 3]> =
        (0..1_024).map(|shard| [0, 1, 2].map(|copy| (shard + copy) % 100 + 1)).collect();
    let scene = Scene::new(100, &shards.iter().map(|replicas| &replicas[..]).collect::<Vec<_>>());
    let diagnosis = (51..=100).fold(scene, |scene, node| scene.lose(node, Answer::Closed)).judge();
    assert!(text(&diagnosis).len() < 4_096, "{}", text(&diagnosis));
    let down = diagnosis.findings.iter().filter(|finding| NODE_DOWN.is(finding));
    assert_eq!(down.flat_map(|finding| &finding.nodes).count(), 50);
}

#[test]
fn a_fenced_leader_serves_nothing() {
    let mut scene = Scene::new(3, &[&[2], &[2, 1, 3], &[1, 2, 3]]);
    let report = scene.reports().nth(1).unwrap();
    let mut own = REPLICA_DIVERGED.finding("it differs".into(), "look".into());
    own.nodes = vec![report.addr.clone()];
    report.findings.push(own);
    let diagnosis = scene.judge();
    let outages = diagnosis.findings.iter().filter(|finding| SHARDS_UNAVAILABLE.is(finding));
    let outages: Vec<_> = outages.map(|finding| (finding.severity, finding.shards.clone())).collect();
    assert_eq!(outages, [(Severity::Critical, vec![GroupId(1)]), (Severity::Notice, vec![GroupId(2)])]);
    assert!(!diagnosis.linearizable && diagnosis.findings[0].remedy.contains("remove the file DIVERGED"));
}

#[test]
fn a_remedy_fits_the_cause_and_can_be_carried_out() {
    let remedy =
        |scene: Scene| scene.judge().findings.into_iter().find(|it| NODE_DOWN.is(it)).unwrap().remedy;
    let displaced = remedy(Scene::new(4, &[&[1, 2, 4]]).lose(4, Answer::Displaced));
    assert!(displaced.ends_with("run `quoring remove w4`") && !displaced.contains("health"), "{displaced}");
    assert!(
        remedy(Scene::three().lose(2, Answer::OtherSecret)).starts_with("give all nodes the same secret")
    );

    assert!(remedy(Scene::three().lose(2, Answer::Distrusted("why".into()))).contains("the same CA file"));

    let mut secure = Scene::three().lose(2, Answer::Refused("why".into()));
    secure.reports().for_each(|report| report.is_secure = true);
    assert!(remedy(secure).contains("--server https://n:2`"));

    // A removal needs the majorities.
    let only_copy = Scene::new(4, &[&[4]]).lose(4, Answer::Closed);
    let two_dead = Scene::three().lose(2, Answer::Closed).lose(3, Answer::Closed);
    for scene in [only_copy, two_dead] {
        assert!(!text(&scene.judge()).contains(" remove "), "{}", text(&scene.judge()));
    }

    let mut lone = Scene::new(4, &[&[1, 3, 4]]).lose(2, Answer::Closed);
    lone.map.coordinators.retain(|node, _| *node == NodeId(1));
    lone.reports().for_each(|report| report.replicas.retain(|view| view.group != GroupId::COORDINATOR));
    assert!(text(&lone.judge()).contains("add n:3`, then run `quoring coordinators add n:4`"));
    lone.reports().for_each(|report| report.is_only_worker = true);
    assert!(!text(&lone.judge()).contains("coordinators add"));
}

#[test]
fn findings_share_a_number_only_with_their_cause() {
    let sizes =
        |scene: Scene| causes::group(&scene.judge().findings).iter().map(Vec::len).collect::<Vec<_>>();
    assert_eq!(sizes(Scene::three().lose(2, Answer::Closed)), [3]);
    assert_eq!(sizes(Scene::three().lose(2, Answer::Closed).lose(3, Answer::Closed)), [4]);
    assert_eq!(sizes(Scene::new(1, &[&[1]])), [2]);
    assert_eq!(sizes(Scene::new(6, &[&[4, 5, 6]]).lose(2, Answer::Closed).lose(5, Answer::Closed)), [2, 2]);

    // The remedy of the shard must not give up coordinators that may come back.
    let apart =
        [2, 3, 5, 6].into_iter().fold(Scene::new(6, &[&[4, 5, 6]]), |it, node| it.lose(node, Answer::Closed));
    assert!(!apart.judge().findings[0].remedy.contains("quoring recover"));
    assert_eq!(sizes(apart), [3, 3]);
}

#[test]
fn stale_reads_are_promised_only_while_tokens_work() {
    let mut scene = Scene::three().lose(2, Answer::Closed).lose(3, Answer::Closed);
    (scene.map.auth.enabled, scene.tokens.local_options) = (true, Some("--token-file local".into()));
    for (seconds, said) in [(0, "fail, even stale reads"), (20, "in 20s stale reads will fail")] {
        scene.tokens.time_left = Duration::from_secs(seconds);
        let text = text(&scene.judge());
        assert!(text.contains(said) && !text.contains("stale reads work"), "{text}");
        assert!(text.contains("`quoring recover coordinators --token-file local`"), "{text}");
    }
}

#[test]
fn an_abandoned_node_is_never_to_be_started() {
    for lost in [&[2][..], &[2, 3]] {
        let mut scene = lost.iter().fold(Scene::three(), |scene, node| scene.lose(*node, Answer::Closed));
        scene.map.given_up = lost.iter().map(|node| scene.map.workers[&NodeId(*node)].store).collect();
        let text = text(&scene.judge());
        assert!(text.contains("switched off") && !text.contains("restart"), "{text}");
    }
}

#[test]
fn a_full_disk_refuses_writes_only_without_a_majority_that_has_room() {
    let (old, new) = (ClusterVersion(10), ClusterVersion::FULL_DISKS);
    for (version, full, dead, refuses) in
        [(new, 1, None, false), (new, 2, None, true), (new, 1, Some(3), true), (old, 1, None, true)]
    {
        let mut scene = dead.into_iter().fold(Scene::three(), |scene, node| scene.lose(node, Answer::Closed));
        scene.map.settings.version = version;
        let mut finding = DISK_FULL.finding("it is full".into(), "look".into());
        finding.shards = vec![GroupId(1)];
        scene.reports().take(full).for_each(|report| report.findings.push(finding.clone()));
        assert_eq!(text(&scene.judge()).contains("refused in shard 1"), refuses);
    }
}

#[test]
fn a_replica_that_lacks_its_state_counts_for_no_majority() {
    for lack in [Lack::Discarded, Lack::BelowFloor, Lack::Empty, Lack::Behind] {
        for (group, kind) in [(GroupId(2), SHARDS_AT_RISK), (GroupId::COORDINATOR, COORDINATORS_AT_RISK)] {
            let diagnosis = Scene::three().lacking(2, group, lack).judge();
            assert_eq!((kinds(&diagnosis), diagnosis.linearizable), (vec![kind.name], true));
            assert_eq!(diagnosis.findings[0].nodes, ["n:2"]);
            assert!(text(&diagnosis).contains(lack.describe()) && !text(&diagnosis).contains("restart"));
        }
        let five = Scene::new(5, &[&[1, 2, 3, 4, 5]]).lacking(5, GroupId(1), lack).judge();
        assert_eq!(kinds(&five), [SHARDS_UNDER_REPLICATED.name]);

        let stopped = Scene::three().lacking(2, GroupId(2), lack).lose(3, Answer::Closed).judge();
        let outage = &stopped.findings[0];
        assert!(SHARDS_UNAVAILABLE.is(outage) && outage.shards == [GroupId(2)] && !stopped.linearizable);
        assert!(
            outage.remedy.starts_with("restart worker w3") && !outage.remedy.contains("recover"),
            "{outage}"
        );
    }
}

#[test]
fn the_report_of_an_older_binary_shows_its_lacks() {
    let mut scene = Scene::three();
    let map = scene.map.clone();
    let report = scene.reports().next().unwrap();
    assert_eq!(infer(&map, NodeId(1), report), report.fitness);
    report.replicas.retain(|view| view.group != GroupId(2));
    let mut copy = SNAPSHOTS_RUNNING.finding("it copies".into(), "wait".into());
    copy.nodes = vec!["n:3".into()];
    copy.shards = vec![GroupId(1)];
    report.findings = vec![copy, DISK_FULL.finding("it is full".into(), "look".into())];
    let fitness = infer(&map, NodeId(1), report);
    assert_eq!(fitness.node, [Lack::Full]);
    assert_eq!(fitness.replicas, [(GroupId(2), Lack::Unopened)]);
    assert_eq!(fitness.behind, [(GroupId(1), NodeId(3))]);
}
