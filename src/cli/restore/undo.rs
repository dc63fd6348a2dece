//! `quoring restore --into`: finds the selected data in a backup, asks, and restores it into a running
//! cluster.

use std::{collections::BTreeSet, io::Write, path::Path};

use clap::{ArgGroup, Args};
use futures_util::FutureExt as _;
use hyper::{Method, http::uri::PathAndQuery};
use quoring_api::{bodies::cluster::NodeList, command::KV_TABLE, text::printable};
use quoring_client::{Request, Target};
use quoring_core::coordinator::backups::{self, JobState};
use quoring_core::shard::{consul, keys};

use super::{
    inspect::{moment, verify},
    keyspace::Replacement,
    progress::{bar, progress, say},
    question::{confirms, terminal},
    report::{self, Tally},
    source::{Own, Source, failed, warn},
};
use crate::{
    cli::{
        exit::{Failure, print_line},
        show::counted,
    },
    cluster::error_text::BACKUP_LOST,
    runtime::backup::Backup,
    tools::restore::{
        Error,
        undo::{self, Item, Items, Job, Namespace, Outcome, Policy, Selection},
    },
};

/// The most overwrites that a question lists, and the most equal values that a dry run lists.
const MAX_PREVIEW_LINES: u64 = 20;

/// The most names that a confirmation is limited to. Beyond that, it covers the whole selection.
const MAX_CONFIRMED_NAMES: u64 = 100_000;

/// What to restore into a running cluster, and how.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("running").args(["into", "keyspace"]).multiple(true)))]
pub(super) struct Undo {
    /// Restore into a running cluster: into this table, kv for the flat keys, or consul/DATACENTER; nothing
    /// is deleted. With --keyspace: the keyspace to replace [default: that of --keyspace]
    #[arg(long, value_name = "TABLE")]
    into: Option<String>,
    /// Restore this etcd keyspace into a running cluster, in place of all its present keys and leases
    #[arg(long, value_name = "NAME", conflicts_with_all = ["table", "prefix", "row", "missing", "consul"])]
    keyspace: Option<String>,
    /// The table or consul/DATACENTER to read from the backup [default: that of --into]
    #[arg(long, value_name = "TABLE", requires = "into")]
    table: Option<String>,
    /// Restore only the keys or rows with this prefix; may be repeated
    #[arg(long, requires = "into")]
    prefix: Vec<String>,
    /// Restore only this key or row; may be repeated
    #[arg(long, value_name = "NAME", requires = "into")]
    row: Vec<String>,
    /// Restore only what is missing, and overwrite nothing
    #[arg(long, aliases = ["only-missing", "missing-only"], requires = "into")]
    missing: bool,
    /// Read the Consul datacenter, although the backup also has a table named consul/DATACENTER
    #[arg(long, requires = "into")]
    consul: bool,
    /// Show what would be created, overwritten and left, and change nothing
    #[arg(long, requires = "running")]
    dry_run: bool,
    /// Overwrite without the question at a terminal; a script needs this to replace the keys of a keyspace,
    /// or to promote a standby whose source still writes
    #[arg(long, short)]
    pub(super) yes: bool,
}

fn datacenter_in(table: &str) -> Option<&str> {
    table.strip_prefix(&consul::row(""))
}

impl Undo {
    /// Returns the table, datacenter or keyspace to write, unless a new cluster is meant.
    pub(super) fn destination(&self) -> Option<&str> {
        self.into.as_deref().or(self.keyspace.as_deref())
    }

    /// Returns the selection, with the value of `--key`.
    pub(super) fn selection(&self, key: Option<&Path>) -> Result<Selection, Failure> {
        let usage = |why: &str| Failure::Usage(why.to_owned());
        let mut names = self.row.clone();
        if let Some(key) = key {
            if self.keyspace.is_some() {
                return Err(usage("a keyspace is restored as a whole; omit --key, or add --cert for TLS"));
            }
            self.into
                .as_ref()
                .ok_or_else(|| usage("--key needs --into to restore a key, or --cert for TLS"))?;
            names.push(key.to_str().ok_or_else(|| usage("--key must be UTF-8"))?.to_owned());
        }
        // That is what a script passes if its variable is not set.
        if names.iter().chain(&self.prefix).any(String::is_empty) {
            return Err(usage(
                "nothing was restored: --prefix or --row is empty; omit it to restore everything",
            ));
        }
        Ok(Selection { names: names.into_iter().collect(), prefixes: self.prefix.iter().cloned().collect() })
    }

    /// Restores into the destination. Only `--at` needs the cluster before the backup is verified.
    pub(super) async fn run(
        &self,
        source: &Source,
        selection: &Selection,
        into: &str,
        reach: impl Future<Output = Result<Target, Failure>>,
    ) -> Result<(), Failure> {
        let target = reach.shared();
        let cluster = if source.has_time() { own_cluster(target.clone().await?).await? } else { None };
        let ((mut backup, _), from) =
            (source.open_for(cluster, say).await?, self.table.as_deref().unwrap_or(into));
        if let Some(from) = &self.keyspace {
            let replacement = Replacement { from, into, is_dry_run: self.dry_run, is_confirmed: self.yes };
            return Box::pin(replacement.run(&mut backup, target)).await;
        }
        let (origin, count) = self.find(&mut backup, from, selection).await?;
        let (target, moment) = (target.await?, moment(&backup));
        let into = Box::pin(destination(&target, &origin, into)).await?;
        let items = Items::new(&mut backup, &origin, selection);
        let mut run = Run { items, count, target, into, moment };
        let is_whole_table = selection.is_all() && matches!(origin, Namespace::Table(_));
        let policy = match terminal() {
            _ if self.missing => Policy::Only(BTreeSet::new()),
            _ if self.yes || self.dry_run => Policy::All,
            Some(mut terminal) => run.ask(&mut *terminal).await?,
            // Scripts rely on this form's output, and on a new version for every cell.
            None if is_whole_table => return run.write_blindly().await,
            None => Policy::All,
        };
        let tally = if self.dry_run { run.list(policy).await? } else { run.write(policy).await? };
        // The backup may have held only the remains of a deleted tree.
        if tally.total() == 0 {
            return Err(nothing_selected(from, selection, None));
        }
        let verb = if self.dry_run { "dry run: would restore" } else { "restored" };
        let restored = counted(tally.restored(), run.noun());
        print_line(&format!(
            "{verb} {restored} as of {} into {}: {}",
            run.moment,
            run.place(),
            tally.summary()
        ))
    }

    /// Verifies the selected part of the backup. Returns what the name `from` means in it, and the number of
    /// selected items.
    async fn find(
        &self,
        backup: &mut Backup,
        from: &str,
        selection: &Selection,
    ) -> Result<(Namespace, u64), Failure> {
        let (mut consul_keys, mut elsewhere, key_columns) = (0, None, consul::key_column(""));
        let mut is_selected_cell = |key: &[u8]| {
            let Ok(name) = keys::read_cell(key) else { return false };
            let is_hidden = keys::is_of_leases(key);
            let (table, is_selected) = match name.column.strip_prefix(&key_columns) {
                Some(key) if is_hidden => (&name.row, selection.has_consul_key(key)),
                _ => (&name.table, !is_hidden && !self.consul && selection.has_row(&name.row)),
            };
            if is_selected && *table != from {
                elsewhere.get_or_insert_with(|| table.to_string());
                return false;
            }
            consul_keys += u64::from(is_selected && is_hidden);
            is_selected && !is_hidden
        };
        let mut cells = 0;
        if backup.is_small() {
            // This also finds a match in another table, for the hint.
            cells = verify(backup, is_selected_cell).await?;
        } else {
            let bar = bar("verifying", backup.manifest().cells());
            let mut count = |key: &[u8]| {
                cells += u64::from(is_selected_cell(key));
                bar.inc(1);
            };
            let datacenter = datacenter_in(from).map(|name| Namespace::Datacenter(name.to_owned()));
            for namespace in [Namespace::Table(from.to_owned())].into_iter().chain(datacenter) {
                Box::pin(undo::verify_selection(backup, &namespace, selection, &mut count))
                    .await
                    .map_err(failed)?;
            }
        }
        match (cells, datacenter_in(from).filter(|_| consul_keys > 0)) {
            (0, None) => Err(nothing_selected(from, selection, elsewhere)),
            (0, Some(name)) => Ok((Namespace::Datacenter(name.to_owned()), consul_keys)),
            _ => Ok((Namespace::Table(from.to_owned()), cells)),
        }
    }
}

/// Any token may read the cluster's id, but not its backups. A node of 0.2.0 does not name the id.
async fn own_cluster(target: Target) -> Result<Option<Own>, Failure> {
    let request = &Request::new(Method::GET, PathAndQuery::from_static("/nodes"));
    let listed = Box::pin(target.clone().call(|client| async move { client.send(request.clone()).await }))
        .await
        .map_err(failed)?;
    let cluster = serde_json::from_slice::<NodeList>(&listed.body).map_err(failed)?.cluster;
    // Keys can be restored while the coordinators are down, so this is asked only once.
    let jobs =
        Box::pin(target.call(|client| async move { Ok(client.backups().await.unwrap_or_default()) })).await;
    let was_good =
        |job: &backups::Job| job.state == JobState::Done || job.error.as_deref() == Some(BACKUP_LOST);
    let last_good =
        jobs.into_iter().flatten().rfind(|job| job.is_scheduled() && was_good(job)).map(|job| job.to);
    Ok(cluster.map(|cluster| Own { cluster, last_good }))
}

/// `elsewhere` is another table or datacenter in which the selection matches.
fn nothing_selected(from: &str, selection: &Selection, elsewhere: Option<String>) -> Failure {
    if from.starts_with("etcd/") {
        let advice = "to restore an etcd keyspace, use --keyspace NAME";
        return Failure::NotFound(format!(
            "the backup has nothing that matches in the table {from:?}; {advice}"
        ));
    }
    if selection.is_all() {
        return Failure::NotFound(format!("the backup has no table {from:?}: name one with --table"));
    }
    let names = selection.names.iter().map(|name| format!("the name {}", printable::json(name)));
    let prefixes = selection.prefixes.iter().map(|prefix| format!("the prefix {}", printable::json(prefix)));
    let wanted = names.chain(prefixes).collect::<Vec<_>>().join(" or ");
    let mut typed = selection.names.iter().chain(&selection.prefixes);
    let is_pattern = typed.any(|name| name.starts_with('/') || name.contains('*'));
    let earlier = "if the backup is from after the delete, take an earlier one";
    let advice = match elsewhere {
        Some(table) => format!("it has a match in {table:?}"),
        None if is_pattern => "a leading slash or a * counts as part of the name".to_owned(),
        None if !selection.names.is_empty() => format!("a folder needs --prefix; {earlier}"),
        None => earlier.to_owned(),
    };
    Failure::NotFound(format!("the backup has nothing with {wanted} in {from:?}; {advice}"))
}

/// Returns what `--into` means. A table may have any name, so only Consul's keys go to a datacenter.
async fn destination(target: &Target, origin: &Namespace, into: &str) -> Result<Namespace, Failure> {
    let Some(name) = datacenter_in(into) else { return Ok(Namespace::Table(into.to_owned())) };
    if let Namespace::Table(_) = origin {
        warn(&format!("{into:?} is taken as an ordinary table; to restore Consul's keys, add --consul"));
        Ok(Namespace::Table(into.to_owned()))
    } else if undo::serves_datacenter(target, name).await.map_err(failed)? {
        Ok(Namespace::Datacenter(name.to_owned()))
    } else {
        Err(failed(format!(
            "the cluster has no datacenter {name:?}: add it to the setting consul_datacenters"
        )))
    }
}

/// The selected items, and where they go.
struct Run<'a> {
    items: Items<'a>,
    count: u64,
    target: Target,
    into: Namespace,
    moment: String,
}

impl Run<'_> {
    fn noun(&self) -> &'static str {
        if matches!(&self.into, Namespace::Table(name) if name != KV_TABLE) { "cell" } else { "key" }
    }

    fn place(&self) -> String {
        match &self.into {
            Namespace::Table(name) => format!("table {name:?}"),
            Namespace::Datacenter(name) => format!("datacenter {name:?}"),
        }
    }

    fn job(&self, policy: Policy, is_dry_run: bool) -> Job {
        Job { target: self.target.clone(), into: self.into.clone(), policy, is_dry_run }
    }

    async fn write(&mut self, policy: Policy) -> Result<Tally, Failure> {
        let (job, mut tally) = (self.job(policy, false), Tally::default());
        let count = |_: &Item, outcome| _ = tally.add(outcome);
        let written = undo::run(job, &mut self.items, count, progress(self.count)).await;
        written
            .map_err(|error| failed(format!("{error}; a part of the data may have been restored already")))?;
        Ok(tally)
    }

    async fn write_blindly(&mut self) -> Result<(), Failure> {
        let tally = self.write(Policy::Blind).await?;
        print_line(&format!(
            "restored {} cells as of {} into {}",
            tally.restored(),
            self.moment,
            self.place()
        ))?;
        if let leased @ 1.. = tally.of(Outcome::Ephemeral) {
            let cells = counted(leased, "cell");
            print_line(&format!("left out {cells} with a lease, which would have become permanent"))?;
        }
        Ok(())
    }

    /// Prints what a restore would do.
    async fn list(&mut self, policy: Policy) -> Result<Tally, Failure> {
        let (job, mut tally, bar) = (self.job(policy, true), Tally::default(), bar("comparing", self.count));
        let show = |item: &Item, outcome| {
            bar.inc(1);
            if tally.add(outcome) <= MAX_PREVIEW_LINES || outcome != Outcome::Same {
                bar.suspend(|| say(&report::line(item, outcome)));
            }
        };
        undo::run(job, &mut self.items, show, |_| ()).await.map_err(failed)?;
        Ok(tally)
    }

    /// Asks before anything is overwritten. The answer covers only what differed before the question: a key
    /// that a client changes or creates while the operator thinks keeps its new value.
    async fn ask(&mut self, terminal: &mut dyn Write) -> Result<Policy, Failure> {
        let (job, bar) = (self.job(Policy::All, true), bar("comparing", self.count));
        let (mut tally, mut ids, mut lines) = (Tally::default(), BTreeSet::new(), Vec::new());
        let note = |item: &Item, outcome| {
            bar.inc(1);
            if let (count @ ..=MAX_CONFIRMED_NAMES, Outcome::Overwritten) = (tally.add(outcome), outcome) {
                ids.insert(item.id());
                lines.extend((count <= MAX_PREVIEW_LINES).then(|| report::line(item, outcome)));
            }
        };
        let compared = undo::run(job, &mut self.items, note, |_| ()).await;
        drop(bar);
        let (what, policy) = match (compared, tally.of(Outcome::Overwritten)) {
            (Ok(()), 0) => return Ok(Policy::Only(ids)),
            (Ok(()), count) => {
                if count > MAX_PREVIEW_LINES {
                    lines.push(format!("and {} more, which --dry-run lists", count - MAX_PREVIEW_LINES));
                }
                lines.push(format!("The result would be: {}.", tally.summary()));
                let policy = if count > MAX_CONFIRMED_NAMES { Policy::All } else { Policy::Only(ids) };
                (counted(count, self.noun()), policy)
            }
            (Err(Error::Cluster(why)), _) if undo::is_forbidden(&why) => {
                lines.push(printable::line(&format!("The values cannot be compared: {why}.")).into_owned());
                (format!("up to {}", counted(self.count, self.noun())), Policy::All)
            }
            (Err(error), _) => return Err(failed(error)),
        };
        lines.push(format!("Overwrite {what} in {} with the values of {}?", self.place(), self.moment));
        if !confirms(terminal, &lines.join("\n")) {
            return Err(failed(
                "not confirmed; nothing was changed. To restore only what is missing, add --missing",
            ));
        }
        Ok(policy)
    }
}
