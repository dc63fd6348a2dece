//! Tests of what the judge says about zones.

use quoring_api::{bodies::diagnosis::Finding, command::Timestamp};
use quoring_core::config::ClusterSettings;

use super::*;
use crate::cluster::diagnosis::zones::silent;

impl Scene {
    /// Gives each worker the zone that one letter names. A dash stands for none.
    fn zoned(zones: &str, shards: &[&[u64]]) -> Self {
        let mut scene = Scene::new(zones.len() as u64, shards);
        for (worker, zone) in scene.map.workers.values_mut().zip(zones.chars()) {
            worker.zone = (zone != '-').then(|| zone.to_string());
        }
        scene
    }

    fn at_home(mut self, homes: &[&str]) -> Self {
        let mut settings = ClusterSettings::default();
        settings.home_zones = homes.iter().map(|home| (*home).to_owned()).collect();
        self.options = settings.options();
        self
    }

    fn coordinated_by(mut self, nodes: &BTreeSet<NodeId>) -> Self {
        let seats = self.map.workers.iter().filter(|(node, _)| nodes.contains(node));
        self.map.coordinators =
            seats.map(|(node, it)| (*node, Coordinator { addr: it.addr.clone(), store: it.store })).collect();
        let views = self.reports().flat_map(|report| &mut report.replicas);
        views
            .filter(|view| view.group == GroupId::COORDINATOR)
            .for_each(|view| view.voters = vec![nodes.clone()]);
        self
    }

    fn risks(&self) -> Vec<Finding> {
        self.judge().findings.into_iter().filter(|it| ZONE_AT_RISK.is(it)).collect()
    }

    /// Returns the zones whose loss the cluster survives.
    fn survived(&self) -> String {
        self.judge().zones.zones.into_iter().filter(|zone| zone.survives_loss).map(|zone| zone.name).collect()
    }
}

#[test]
fn one_zone_is_no_finding_and_three_zones_survive_each_loss() {
    assert_eq!(Scene::three().judge().zones, Default::default());
    for (zones, survived) in [("aaa", ""), ("abc", "abc")] {
        let scene = Scene::zoned(zones, &[&[1, 2, 3]]);
        assert_eq!((text(&scene.judge()), scene.survived()), (String::new(), survived.to_owned()));
    }
}

#[test]
fn the_zones_count_what_they_have_and_what_runs() {
    let scene = Scene::zoned("abcc", &[&[1, 2, 3], &[1, 2, 4]]).lose(4, Answer::Closed);
    let counts = |it: &quoring_api::bodies::diagnosis::ZoneState| {
        [it.workers, it.workers_up, it.coordinators, it.replicas, it.leaders, it.loss_stops_shards]
    };
    let counted: Vec<_> = scene.judge().zones.zones.iter().map(counts).collect();
    assert_eq!(counted, [[1, 1, 1, 2, 2, 1], [1, 1, 1, 2, 0, 1], [2, 1, 1, 2, 0, 0]]);
    assert_eq!((scene.survived(), scene.risks()), ("c".to_owned(), vec![]));
}

#[test]
fn coordinators_in_one_zone_are_told_how_to_spread() {
    let mut scene = Scene::zoned("aaabc", &[&[1, 4, 5]]);
    scene.map.auth.enabled = true;
    assert_eq!(
        text(&scene.judge()),
        "the loss of zone a would stop the coordinators, as that zone has 3 of 3; the cluster would be neither \
         changed nor repaired, and tokens would be refused; run `quoring coordinators add n:4`, then run \
         `quoring coordinators remove n:3`, then run `quoring coordinators add n:5`, then run \
         `quoring coordinators remove n:2`"
    );
    assert_eq!(scene.survived(), "bc");
    scene.reports().for_each(|report| report.is_only_worker = true);
    let remedy = &scene.risks()[0].remedy;
    assert!(remedy.starts_with("start a coordinator with --join --zone b") && !remedy.contains("remove"));
}

#[test]
fn the_commands_end_the_risk_of_every_group_of_coordinators() {
    let layouts: [(&str, &[u64], &[&str]); 2] =
        [("aaaabbbccc", &[1, 5, 8], &[]), ("aaaaabbbbb", &[6, 7, 1], &["b"])];
    for (zones, shard, homes) in layouts {
        for chosen in (1_u32..1 << zones.len()).filter(|chosen| chosen.count_ones() <= 7) {
            let scene = |members: &_| Scene::zoned(zones, &[shard]).at_home(homes).coordinated_by(members);
            let mut members = (1..=10).filter(|node| chosen >> (node - 1) & 1 == 1).map(NodeId).collect();
            let Some(Finding { remedy, .. }) = scene(&members).risks().pop() else { continue };
            for command in remedy.split('`').skip(1).step_by(2) {
                let (verb, node) = command.split_once(" n:").expect(&remedy);
                let node = NodeId(node.parse().unwrap());
                assert!(if verb.ends_with("add") { members.insert(node) } else { members.remove(&node) });
            }
            assert!(scene(&members).risks().is_empty() && members.len() >= 3, "{chosen:b}: {remedy}");
        }
    }
}

#[test]
fn shards_are_judged_by_their_voters_and_not_by_the_plan() {
    let mut scene = Scene::zoned("abca", &[&[1, 2, 4]]);
    assert_eq!((scene.risks()[0].severity, &scene.risks()[0].shards), (Severity::Warning, &vec![GroupId(1)]));
    scene.map.shards.values_mut().for_each(|shard| shard.replicas[2] = NodeId(3));
    assert_eq!((scene.risks()[0].severity, scene.survived()), (Severity::Notice, "bc".to_owned()));
}

#[test]
fn the_remedy_for_shards_names_what_placement_lacks() {
    let cases: [(&str, &[u64], &str); 4] = [
        ("abc", &[1], "run `quoring settings set replication=3`"),
        ("abcab", &[1, 2, 3, 4], "run `quoring settings set replication=5`"),
        ("abcaa", &[1, 2, 3, 4, 5], "start another worker with --zone b;"),
        ("abca", &[1, 2, 4], "wait "),
    ];
    for (zones, shard, start) in cases {
        let mut scene = Scene::zoned(zones, &[shard]);
        scene.map.settings.replication = shard.len() as u32;
        assert!(scene.risks()[0].remedy.starts_with(start), "{}", scene.risks()[0]);
    }
}

#[test]
fn two_zones_need_a_home_that_has_every_majority() {
    let mut scene = Scene::zoned("bbaa", &[&[1, 2, 3], &[3, 4, 1]]);
    let diagnosis = scene.judge();
    assert_eq!((diagnosis.findings.len(), causes::group(&diagnosis.findings).len()), (3, 1));
    let remedy = &diagnosis.findings[0].remedy;
    assert!(remedy.contains("third zone") && remedy.ends_with(r#"set 'home_zones=["b"]'`"#), "{remedy}");
    scene.map.settings.version = ClusterVersion::BIRTHS;
    assert!(scene.risks()[0].remedy.contains("`quoring version raise`"));

    let chosen = Scene::zoned("bbaa", &[&[1, 2, 3]]).at_home(&["b"]);
    assert_eq!((chosen.risks(), chosen.survived()), (vec![], "a".to_owned()));

    let away = text(&Scene::zoned("bbaa", &[&[3, 4, 1]]).at_home(&["a", "b"]).judge());
    assert!(away.starts_with("the loss of zone b would stop the coordinators"), "{away}");
    assert!(away.contains("the home a lacks that majority; run `quoring coordinators add n:4`"), "{away}");

    // With a third zone, the cluster can survive the loss of its home.
    assert_eq!(Scene::zoned("aabc", &[&[1, 3, 4]]).at_home(&["a"]).risks().len(), 1);
}

#[test]
fn coordinators_without_zones_do_not_pass_as_safe() {
    let mut scene = Scene::zoned("---abc", &[&[4, 5, 6]]);
    scene.map.workers.retain(|node, _| node.0 > 3);
    assert!(scene.risks()[0].detail.ends_with("no zone is known for n:1, n:2 and n:3"));
    assert_eq!(scene.survived(), "");

    scene.options.set_coordinator_zones(&(1..).map(NodeId).zip(["a", "b", "c"].map(String::from)).collect());
    assert_eq!((scene.risks(), scene.survived()), (vec![], "abc".to_owned()));
    assert_eq!(scene.lose(2, Answer::Closed).judge().zones.coordinator_zones["2"], "b");
}

#[test]
fn a_worker_without_a_zone_does_not_pass_as_safe() {
    let risks = Scene::zoned("abc-", &[&[1, 2, 3], &[1, 2, 4]]).risks();
    assert_eq!(
        risks.iter().map(Finding::to_string).collect::<Vec<_>>(),
        [
            "the loss of a zone may stop shard 2, as no zone is known for n:4; restart n:4 with --zone, one node at \
          a time"
        ]
    );
    assert_eq!(Scene::zoned("aab-", &[&[1, 2, 3], &[1, 2, 4]]).at_home(&["a"]).risks(), []);
}

#[test]
fn a_voter_that_misses_its_leader_helps_to_survive_no_loss() {
    let scene = Scene::zoned("abc", &[&[2, 3, 1]]).cut(2, Answer::Silent(None));
    assert_eq!(scene.survived(), "a");
}

#[test]
fn two_spellings_of_a_zone_are_a_finding() {
    for (other, is_alike) in [("us-east ", true), ("US_East", true), ("us-east1", false)] {
        let mut scene = Scene::three();
        for (worker, zone) in scene.map.workers.values_mut().zip(["us-east", other, "west"]) {
            worker.zone = Some(zone.to_owned());
        }
        assert_eq!(kinds(&scene.judge()) == [ZONES_ALIKE.name], is_alike, "{other}");
    }
}

#[test]
fn an_unknown_home_gets_the_nearest_zone() {
    let mut scene = Scene::three().at_home(&["eats", "west", "moon"]);
    for (worker, zone) in scene.map.workers.values_mut().zip(["east", "west", "far"]) {
        worker.zone = Some(zone.to_owned());
    }
    let diagnosis = scene.judge();
    assert_eq!(kinds(&diagnosis), [HOME_UNKNOWN.name; 2]);
    assert_eq!(
        diagnosis.findings[0].to_string(),
        "home_zones lists eats, but no worker has that zone, so no leader moves there; the workers are in east, \
         far and west; did you mean 'east'?; start workers with --zone eats, or run \
         `quoring settings set 'home_zones=[\"east\",\"west\"]'`"
    );
}

#[test]
fn a_silent_zone_is_the_one_cause_of_the_findings_about_its_nodes() {
    let scene = Scene::zoned("abcc", &[&[1, 2, 3], &[1, 2, 4]]);
    let mut scene = scene.lose(3, Answer::Closed).lose(4, Answer::Closed);
    let awaited = [("c", Duration::from_secs(600))].into();
    let reported = silent::findings(&scene.indexed(), &awaited, Timestamp(60_000));
    scene.reports().next().unwrap().findings = reported;
    let diagnosis = scene.judge();
    assert_eq!((diagnosis.findings.len(), causes::group(&diagnosis.findings).len()), (5, 1));
    assert_eq!(
        diagnosis.findings[0].to_string(),
        "all workers of zone c are silent; the cluster waits for them until 1970-01-01T00:11:00.000Z (in 10m), and \
         then replaces their copies; meanwhile, shards 1 and 2 have 2 copies; \
         restart worker w3 at n:3 and worker w4 at n:4; if the zone is lost for good, start a new node with \
         --join n:1 --zone c, and run `quoring replace n:3`, then run `quoring remove w4`"
    );
}
