//! `GET /`: the cluster as a page, rendered here whole for curl and for browsers without scripts. In other
//! browsers the [`console`] takes its place. Its data comes from the coordinator group or, if that cannot be
//! asked, from this node's own map, and the page says which.

use std::collections::BTreeMap;

use hyper::header::HOST;
use indicatif::HumanBytes;
use maud::{Html, html};
use quoring_api::{bodies::diagnosis::Finding, ids::WorkerId};
use quoring_core::{
    coordinator::status::{
        Cluster, CoordinatorChangeKind, Coordinators, Move, Range, ShardStatus, WorkerStatus,
        single_points::Warning,
    },
    ring::map::ClusterMap,
};
use tokio::time::Instant;

use super::ring_svg::{self, Colours};
use crate::{
    cluster::rpc::coordinator::GetCluster,
    http::{
        console,
        context::{Identity, Role},
        error::{Kind, Problem},
        limits::{MAX_SHARDS_SHOWN, PAGE_TIMEOUT},
        routing::{
            request::Call,
            response::{self, Response},
        },
        server::signals::{ClientConnection, Security},
    },
};

/// The data on the page.
struct View {
    /// The scheme of the request, and of the links to other nodes.
    scheme: &'static str,
    /// The address at which the request has reached this node, which may not be the advertised one.
    host: Option<String>,
    /// The public URLs of nodes, by advertised address.
    urls: BTreeMap<String, String>,
    identity: Identity,
    ready: Result<(), String>,
    cluster: Option<Cluster>,
    /// The reason why the data does not come from the coordinator group.
    coordinator_error: Option<String>,
    warnings: Vec<Warning>,
}

impl View {
    /// Returns the URL of the page of the node that advertises `addr`.
    fn link(&self, addr: &str) -> String {
        if let Some(url) = self.urls.get(addr) {
            return format!("{url}/");
        }
        let own = self.host.as_deref().filter(|_| addr == self.identity.addr);
        format!("{}://{}/", self.scheme, own.unwrap_or(addr))
    }

    fn name(&self) -> &str {
        self.cluster.as_ref().map_or("no cluster yet", |cluster| cluster.name.as_str())
    }
}

/// `GET /`.
pub(crate) async fn get(call: Call) -> Result<Response, Problem> {
    let deadline = call.deadline.min(Instant::now() + PAGE_TIMEOUT);
    let reply = tokio::time::timeout_at(deadline, call.backend().coordinate(GetCluster, deadline));
    let (reply, diagnosis) = tokio::join!(reply, call.gateway.diagnose());
    let (cluster, coordinator_error) = match reply {
        Ok(Ok(cluster)) => (Some(cluster), None),
        Ok(Err(error)) => (call.backend().map().map(|map| from_map(&map)), Some(error.to_string())),
        Err(_) => (call.backend().map().map(|map| from_map(&map)), Some("no reply within a second".into())),
    };
    let node = &call.gateway.node;
    let security = call.parts.extensions.get::<ClientConnection>().map(|client| client.security);
    let scheme = if security == Some(Security::Tls) { "https" } else { "http" };
    let host = call.parts.uri.authority().map(ToString::to_string);
    let host = host.or_else(|| call.parts.headers.get(HOST)?.to_str().ok().map(str::to_owned));
    let (urls, identity, ready) = (node.public_urls(), node.identity(), node.ready());
    let warnings = diagnosis.iter().flat_map(|it| &it.findings).filter_map(Finding::warning).collect();
    let view = View { scheme, host, urls, identity, ready, cluster, coordinator_error, warnings };
    let mut response = response::text("");
    console::set_page(&mut response, view.name(), &render(&view));
    Ok(response)
}

/// `GET /console/{folder}/{name}`. The files are the same for every cluster, and signing in needs them.
pub(crate) async fn file(call: Call) -> Result<Response, Problem> {
    let missing = || Problem::new(Kind::NotFound, "the console has no such file; its page is at /");
    let (content_type, text) = console::file(&call.names.join("/")).ok_or_else(missing)?;
    Ok(response::with_content_type(content_type, text))
}

/// Returns what the map alone says about the cluster. The map does not know whether workers are active,
/// nor which node leads which shard.
fn from_map(map: &ClusterMap) -> Cluster {
    let name = |node: &quoring_api::ids::NodeId| map.workers.get(node).map(|worker| worker.id.clone());
    let shards = map.arcs().map(|(key_range, shard)| ShardStatus {
        spread: map.is_spread(shard),
        id: shard.group,
        start: key_range.start,
        end: key_range.end,
        replicas: shard.replicas.iter().filter_map(name).collect(),
        ..ShardStatus::default()
    });
    let shards: Vec<_> = shards.collect();
    let workers = map.workers.iter().map(|(node, worker)| WorkerStatus {
        id: worker.id.clone(),
        node: Some(*node),
        addr: worker.addr.clone(),
        zone: worker.zone.clone(),
        active: true,
        joined: true,
        draining: worker.draining,
        last_ping: None,
        clock_off_ms: None,
        leads: 0,
        holds: count(&shards, |shard| shard.replicas.contains(&worker.id)),
        ranges: shards
            .iter()
            .filter(|shard| shard.replicas.first() == Some(&worker.id))
            .map(|shard| Range { start: shard.start, end: shard.end })
            .collect(),
    });
    let workers = workers.collect();
    let members = map.coordinators.iter().map(|(node, coordinator)| (*node, coordinator.addr.clone()));
    Cluster {
        epoch: map.epoch,
        cluster: map.cluster,
        name: map.settings.name.clone(),
        version: map.settings.version,
        pending: Default::default(),
        coordinators: Coordinators { members: members.collect(), ..Coordinators::default() },
        workers,
        shards,
        moves: Vec::new(),
        backups: Vec::new(),
    }
}

fn count(shards: &[ShardStatus], which: impl Fn(&ShardStatus) -> bool) -> u32 {
    u32::try_from(shards.iter().filter(|shard| which(shard)).count()).unwrap_or(u32::MAX)
}

fn render(view: &View) -> Html {
    html! {
        (heading(view))
        @match &view.cluster {
            Some(cluster) => (body(cluster, view, view.coordinator_error.is_none())),
            None => p { "This node has not joined a cluster yet." },
        }
        footer {
            a href="/cluster" { "cluster as JSON" } " · " a href="/workers" { "workers" } " · "
            a href="/metrics" { "metrics" } " · " a href="/openapi.json" { "API" }
        }
    }
}

fn heading(view: &View) -> Html {
    let Identity { role, id, addr, version } = &view.identity;
    html! {
        header {
            h1 { (view.name()) }
            p.node data-addr=(addr) {
                @match role { Role::Coordinator => "coordinator ", Role::Worker => "worker ", Role::Both => "node " }
                strong { (id) } " at " (addr) ", version " (version)
                @if let Some(cluster) = &view.cluster { ", cluster version " (cluster.version) ", map epoch " (cluster.epoch) }
            }
        }
        @if let Err(why) = &view.ready { p.notice role="status" { "This node is not ready: " (why) } }
        @for warning in &view.warnings { p.notice role="status" { "Warning: " (warning) } }
        @if let Some(why) = &view.coordinator_error {
            p.notice role="status" {
                "The coordinator group did not respond (" (why) "). "
                "The cluster is shown by this node's own map, which does not include activity and leaders."
            }
        }
    }
}

fn body(cluster: &Cluster, view: &View, is_live: bool) -> Html {
    let colours = Colours::new(cluster.workers.iter().map(|worker| &worker.id));
    let (active, inactive): (Vec<_>, Vec<_>) = cluster.workers.iter().partition(|worker| worker.active);
    html! {
        (health(cluster, active.len(), is_live))
        @if cluster.pending.shards > 0 {
            p { "Shards that have yet to reach their number of replicas: " (cluster.pending.shards) }
        }
        section.columns {
            div {
                h2 { @if is_live { "Active workers" } @else { "Workers" } }
                (workers(&active, view, &colours, is_live))
                @if !inactive.is_empty() {
                    h2 { "Not active" }
                    (workers(&inactive, view, &colours, is_live))
                }
                h2 { "Coordinators" }
                (coordinators(&cluster.coordinators, view))
            }
            div { (ring_svg::draw(&cluster.shards, &colours)) }
        }
        @if !cluster.moves.is_empty() {
            h2 { "Moves in progress" }
            (moves(&cluster.moves))
        }
        @if !cluster.backups.is_empty() { h2 { "Backups in progress" } }
        @for job in &cluster.backups {
            p {
                progress max=(job.progress.shards.max(1)) value=(job.progress.shards_done) {} " "
                a href={ "/backups/" (job.id) } { (job.to) } ": " (job.progress.shards_done) " of "
                (job.progress.shards) " shards, " (HumanBytes(job.progress.bytes))
            }
        }
        h2 { "Shards" }
        (shards(&cluster.shards, &colours))
    }
}

fn health(cluster: &Cluster, active: usize, is_live: bool) -> Html {
    let led = count(&cluster.shards, |shard| shard.leader.is_some()) as usize;
    let all = cluster.shards.len();
    html! {
        @if is_live {
            ul.health {
                // An id that has only pinged, and never joined, does not count as missing.
                @let missed = cluster.workers.iter().any(|worker| worker.joined && !worker.active);
                li class=(if missed { "badge bad" } else { "badge good" }) {
                    (active) " of " (cluster.workers.len()) " workers active"
                }
                li class=(if led == all { "badge good" } else { "badge bad" }) { (led) " of " (all) " shards have a leader" }
                li class=(if cluster.coordinators.leader.is_some() { "badge good" } else { "badge bad" }) {
                    @match cluster.coordinators.leader {
                        Some(leader) => { "coordinator " (leader) " leads" },
                        None => "the coordinators have no leader",
                    }
                }
                li.badge.good { (cluster.moves.len()) " moves in progress" }
            }
        }
    }
}

fn workers(workers: &[&WorkerStatus], view: &View, colours: &Colours, is_live: bool) -> Html {
    html! {
        div.table {
            table {
                thead {
                    tr {
                        th { "id" } th { "ip" } th { "port" } th { "page" } th { "zone" }
                        th.number { "leads" } th.number { "holds" } th { "state" }
                    }
                }
                tbody {
                    @for worker in workers {
                        @let (host, port) = split_addr(&worker.addr);
                        tr {
                            td { (dot(colours.of(Some(&worker.id)))) (worker.id) }
                            td { (host) }
                            td { (port) }
                            td { a href=(view.link(&worker.addr)) { "open" } }
                            td { (worker.zone.as_deref().unwrap_or("")) }
                            td.number { @if is_live { (worker.leads) } @else { "?" } }
                            td.number { (worker.holds) }
                            td {
                                @if !worker.joined { "pinged only" } @else if worker.draining { "draining" }
                                @if worker.clock_off_ms.is_some() { " its clock is wrong" }
                                @if let Some(at) = worker.last_ping.as_ref().filter(|_| !worker.active) {
                                    " last heard from " (at)
                                }
                            }
                        }
                    }
                    @if workers.is_empty() { tr { td colspan="8" { "none" } } }
                }
            }
        }
    }
}

/// Splits `host:port` into host and port; an IPv6 address loses its brackets.
fn split_addr(addr: &str) -> (&str, &str) {
    let (host, port) = addr.rsplit_once(':').unwrap_or((addr, ""));
    (host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host), port)
}

fn coordinators(group: &Coordinators, view: &View) -> Html {
    html! {
        div.table {
            table {
                thead { tr { th { "node" } th { "address" } th { "role" } } }
                tbody {
                    @for (node, addr) in &group.members {
                        tr {
                            td { (node) }
                            td { a href=(view.link(addr)) { (addr) } }
                            td {
                                @if group.leader == Some(*node) { "leader, term " (group.term) }
                                @else if group.changes.iter().any(|change| change.node == *node) { "being added" }
                                @else if group.silent.contains(node) { "does not respond" }
                                @else { "member" }
                            }
                        }
                    }
                    @for gone in group.changes.iter().filter(|change| change.change == CoordinatorChangeKind::Removing) {
                        tr { td { (gone.node) } td { } td { "being removed" } }
                    }
                }
            }
        }
    }
}

fn moves(moves: &[Move]) -> Html {
    html! {
        div.table {
            table {
                thead { tr { th { "shard" } th { "to" } th { "from" } th.number { "entries behind" } } }
                tbody {
                    @for moving in moves {
                        tr {
                            td { (moving.shard) }
                            td {
                                (names(&moving.adding))
                                @if let Some(into) = moving.into { "shard " (into) ", by a split or merge" }
                            }
                            td { (names(&moving.removing)) }
                            td.number { @if let Some(behind) = moving.behind { (behind) } }
                        }
                    }
                }
            }
        }
    }
}

fn shards(shards: &[ShardStatus], colours: &Colours) -> Html {
    html! {
        div.table {
            table {
                thead {
                    tr {
                        th { "shard" } th { "from" } th { "leader" } th { "copies, primary first" }
                        th.number { "term" } th.number { "applied" } th.number { "KiB" }
                    }
                }
                tbody {
                    @for shard in shards.iter().take(MAX_SHARDS_SHOWN) {
                        tr {
                            td { (dot(colours.of(shard.replicas.first()))) (shard.id) }
                            td.position { (shard.start) }
                            td { @match &shard.leader { Some(leader) => (leader), None => "–" } }
                            td { (copies(shard)) }
                            td.number { @if let Some(term) = shard.term { (term) } }
                            td.number { @if let Some(applied) = shard.applied { (applied) } }
                            td.number { @if let Some(bytes) = shard.bytes { (bytes.div_ceil(1024)) } }
                        }
                    }
                }
            }
        }
        @if shards.len() > MAX_SHARDS_SHOWN {
            p { (shards.len() - MAX_SHARDS_SHOWN) " more are in " a href="/cluster" { "/cluster" } "." }
        }
    }
}

fn dot(colour: &str) -> Html {
    html! { span class={ "dot " (colour) } {} }
}

/// Lists the copies of a shard, and marks those that do not count yet, or will soon be gone.
fn copies(shard: &ShardStatus) -> String {
    let shown = shard.copies().map(|(id, state)| match state {
        "" => id.to_string(),
        state => format!("{id} ({state})"),
    });
    shown.collect::<Vec<_>>().join(", ")
}

fn names(workers: &[WorkerId]) -> String {
    workers.iter().map(WorkerId::as_str).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    //! Tests of [`super`]: the page with and without the coordinator group.

    use std::collections::BTreeMap;

    use quoring_api::ids::{Epoch, NodeId, Position, StoreId};
    use quoring_core::{
        config::{Partitioner, Settings},
        ring::map::{Coordinator, Worker, sample::MapBuilder},
    };
    use uuid::Uuid;

    use super::*;

    fn map(shards: u64) -> ClusterMap {
        let settings = Settings {
            name: "demo <b>".into(),
            replication: 2,
            shards: shards as u32,
            partitioner: Partitioner::Xxh3,
            ping_interval_ms: 5_000,
            inactive_after_ms: 15_000,
            replace_after_ms: 60_000,
            request_timeout_ms: 5_000,
            max_value_bytes: 8 << 20,
            split_size_bytes: 0,
            ..Settings::default()
        };
        let worker = |id: &str, addr: &str| Worker {
            id: id.parse().unwrap(),
            addr: addr.into(),
            store: StoreId(Uuid::nil()),
            zone: None,
            draining: false,
        };
        let shard = |index: u64| (index * (u64::MAX / shards), [&[4, 5][..], &[5, 4]][index as usize % 2]);
        ClusterMap {
            epoch: Epoch(7),
            coordinators: BTreeMap::from([(
                NodeId(1),
                Coordinator { addr: "127.0.0.1:7001".into(), store: StoreId(Uuid::nil()) },
            )]),
            workers: BTreeMap::from([
                (NodeId(4), worker("abcde", "127.0.0.1:8001")),
                (NodeId(5), worker("fghij", "[::1]:8002")),
            ]),
            ..MapBuilder::new(settings).shards((0..shards).map(shard)).build()
        }
    }

    fn view(cluster: Option<Cluster>) -> View {
        let identity = Identity {
            role: Role::Worker,
            id: "abcde".into(),
            addr: "127.0.0.1:8001".into(),
            version: "0.1.0",
        };
        let (urls, warnings) = Default::default();
        View {
            scheme: "http",
            host: None,
            urls,
            identity,
            ready: Ok(()),
            cluster,
            coordinator_error: None,
            warnings,
        }
    }

    #[test]
    fn active_workers_are_in_a_table_with_absolute_links() {
        let mut cluster = from_map(&map(4));
        cluster.workers[1].active = false;
        cluster.workers[1].last_ping = Some("2026-01-01T00:00:00Z".into());
        cluster.shards[0].leader = Some("abcde".parse().unwrap());
        cluster.coordinators.leader = Some(NodeId(1));
        let page = render(&view(Some(cluster))).into_string();
        let (active, rest) = page.split_once("Not active").unwrap();
        assert!(active.contains(r#"<a href="http://127.0.0.1:8001/">open</a>"#), "{active}");
        assert!(active.contains("</span>abcde</td><td>127.0.0.1</td><td>8001</td>"), "{active}");
        assert!(!active.contains("fghij"), "{active}");
        assert!(rest.contains(r#"<td>::1</td><td>8002</td><td><a href="http://[::1]:8002/">"#), "{rest}");
        assert!(rest.contains("last heard from 2026-01-01T00:00:00Z"));
        assert!(page.contains("1 of 2 workers active") && page.contains("1 of 4 shards have a leader"));
        assert!(page.contains("leader, term"));
    }

    #[test]
    fn names_are_escaped() {
        let page = render(&view(Some(from_map(&map(1))))).into_string();
        assert!(page.contains("demo &lt;b&gt;") && !page.contains("demo <b>"));
    }

    #[test]
    fn the_link_to_this_node_has_the_host_of_the_request() {
        let view = View { host: Some("localhost:9".into()), ..view(None) };
        assert_eq!(view.link("127.0.0.1:8001"), "http://localhost:9/");
        assert_eq!(view.link("127.0.0.1:8002"), "http://127.0.0.1:8002/");
    }

    #[test]
    fn without_coordinators_the_page_says_so_and_shows_the_map() {
        let mut view = view(Some(from_map(&map(4))));
        view.coordinator_error = Some("no leader".into());
        view.ready = Err("the disk stalls".into());
        let page = render(&view).into_string();
        assert!(page.contains("did not respond (no leader)"));
        assert!(page.contains("not ready: the disk stalls"));
        assert!(page.contains("abcde") && page.contains("fghij, abcde"));
        assert!(!page.contains("workers active"));
    }

    #[test]
    fn a_node_without_a_cluster_says_what_it_waits_for() {
        let page = render(&view(None)).into_string();
        assert!(page.contains("has not joined a cluster yet"));
    }

    #[test]
    fn a_long_list_of_shards_is_cut() {
        let page = render(&view(Some(from_map(&map(600))))).into_string();
        assert!(page.contains("88 more are in"));
        assert_eq!(page.matches("<td class=\"position\">").count(), MAX_SHARDS_SHOWN);
    }

    #[test]
    fn ranges_and_replicas_come_from_the_map_alone() {
        let cluster = from_map(&map(4));
        assert_eq!(cluster.workers[0].ranges.len(), 2);
        assert_eq!(cluster.workers[0].holds, 4);
        assert_eq!(cluster.shards[3].end, Position(0));
        assert_eq!(cluster.shards[0].end, cluster.shards[1].start);
    }
}
