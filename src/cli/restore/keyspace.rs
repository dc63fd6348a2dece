//! `quoring restore --keyspace`: asks, and replaces one etcd keyspace of a running cluster.

use quoring_client::{Target, TargetError};
use quoring_core::shard::etcd::{
    self, Original, Phase, Rise, Status,
    upkeep::{LargeKeys, MOST_REQUEST_BYTES},
};

use super::{
    inspect::{content, moment, verify_with},
    progress::progress_in,
    question::{confirms, terminal},
    source::{failed, warn},
};
use crate::{
    cli::{
        exit::{Failure, print_line},
        show::counted,
    },
    runtime::backup::Backup,
    tools::restore::keyspace::{Attempt, Keyspaces},
};

/// The replacement of a cluster's keyspace by a backup's.
pub(super) struct Replacement<'a> {
    pub(super) from: &'a str,
    pub(super) into: &'a str,
    pub(super) is_dry_run: bool,
    pub(super) is_confirmed: bool,
}

impl Replacement<'_> {
    pub(super) async fn run(
        &self,
        backup: &mut Backup,
        reach: impl Future<Output = Result<Target, Failure>>,
    ) -> Result<(), Failure> {
        [self.from, self.into].into_iter().try_for_each(check_name)?;
        let mut found = Keyspaces::wanting(self.from);
        verify_with(backup, &mut found, &mut |_| false).await?;
        let status = self.status_in(&found)?;
        let target = reach.await?;
        // A keyspace can be restored while the coordinators are down, so this is asked only once.
        let version = target.client().versions().await.ok().map(|versions| versions.version);
        let attempt = Attempt::new(target, self.into, version);
        let before = attempt.present().await.map_err(failed)?;
        let request_bytes = found.request_limits.get(self.from).copied().filter(|_| attempt.keeps_revisions);
        warn_of_losses(&attempt, self.into, &found.large_keys, before.max_request_bytes.or(request_bytes));
        // The keys of an interrupted restore are no loss.
        let lost_keys = if before.state == "open" { before.keys } else { 0 };
        let plan = format!(
            "{} as of {} into keyspace {:?}, in place of its {}",
            content(&status),
            moment(backup),
            self.into,
            counted(lost_keys, "key")
        );
        if self.is_dry_run {
            return print_line(&format!("dry run: would restore {plan}"));
        }
        if lost_keys > 0 && !self.is_confirmed {
            let no_terminal = || Failure::Usage(format!("add --yes to restore {plan}"));
            if !confirms(&mut *terminal().ok_or_else(no_terminal)?, &format!("Restore {plan}?")) {
                return Err(failed(
                    "not confirmed; nothing was changed. To make a copy instead, add --into NAME",
                ));
            }
        }
        // As with the quota, a keyspace that exists keeps its own.
        let retention_ms = found.retention_ms.filter(|_| before.state.is_empty());
        let head = &backup.manifest().head;
        let is_own = self.from == self.into && attempt.cluster().await.map_err(failed)? == Some(head.cluster);
        let rise = Rise::Since { at: head.at, is_own };
        let Status { revision, quota_bytes, .. } = status;
        begin(&attempt, Original { revision, rise, quota_bytes, retention_ms, request_bytes }).await?;
        Box::pin(fill(&attempt, backup, found, status.keys))
            .await
            .inspect_err(|_| warn("the keyspace serves no client until a restore of it is complete"))?;
        if let Some(ms) = retention_ms.filter(|_| !attempt.keeps_revisions)
            && let Err(why) = attempt.retain(ms).await
        {
            warn(&format!(
                "the keyspace lacks its automatic compaction; set it with quoring keyspace update: {why}"
            ));
        }
        if !is_own && attempt.keeps_revisions {
            warn_of_raised_source();
        }
        print_line(&format!("restored {plan}"))
    }

    fn status_in(&self, found: &Keyspaces) -> Result<Status, Failure> {
        let why = match found.statuses.get(self.from) {
            Some(status) if status.phase == Phase::Open => return Ok(status.clone()),
            Some(_) => "it was being restored at that moment, so take another backup",
            None => "quoring backup verify lists those that it has",
        };
        Err(Failure::NotFound(format!("the backup has no keyspace {:?}; {why}", self.from)))
    }
}

pub(super) fn check_name(name: &str) -> Result<(), Failure> {
    let why =
        || format!("{name:?} is not the name of a keyspace, which has up to 64 letters, digits and -_.:@");
    if etcd::is_name(name) { Ok(()) } else { Err(Failure::Usage(why())) }
}

/// Names what the clients of the keyspace will miss. `limit` is its largest request, unless that is the
/// default.
pub(super) fn warn_of_losses(attempt: &Attempt, name: &str, large_keys: &LargeKeys, limit: Option<u32>) {
    if !attempt.keeps_revisions {
        warn(
            "below cluster version 14, the keys get new values of mod_revision, which reorders queues and can \
             give a lock a second holder; to keep them, upgrade every node, and run `quoring version raise`",
        );
    }
    for (key, bytes) in large_keys.above(limit) {
        let remedy = match *bytes > MOST_REQUEST_BYTES as usize {
            true => "no keyspace allows that".to_owned(),
            false => format!("allow that with `quoring keyspace update {name} --max-request 3MiB`"),
        };
        warn(&format!(
            "the key \"{}\" can be read and deleted, but its update needs a request of {bytes} bytes; {remedy}",
            key.escape_ascii()
        ));
    }
}

/// A restore elsewhere steps over the revisions that writes can have taken since the backup. It cannot ask
/// its source whether an operator has raised the revision by more than that.
pub(super) fn warn_of_raised_source() {
    warn(
        "if an import, restore, recovery or --min-revision has raised a keyspace since this backup, its clients \
         know higher revisions than the restored keyspace has; restart them, or pass the highest one to `quoring \
         keyspace update NAME --min-revision`",
    );
}

/// Empties the keyspace. A request without an answer may still be applied when its shard returns.
pub(super) async fn begin(attempt: &Attempt, original: Original) -> Result<(), Failure> {
    let begun = attempt.begin(original).await;
    if let Err(TargetError::Unavailable(_)) = begun {
        warn("the keyspace may lose its keys, and then serves no client until this command has succeeded");
    }
    begun.map_err(failed)
}

/// Loads the emptied keyspace, and opens it.
async fn fill(attempt: &Attempt, backup: &mut Backup, found: Keyspaces, keys: u64) -> Result<(), Failure> {
    attempt.load(backup, found, &progress_in("keys", keys)).await.map_err(failed)?;
    open(attempt, keys).await
}

/// Lets the clients into a keyspace that has all its keys.
pub(super) async fn open(attempt: &Attempt, keys: u64) -> Result<(), Failure> {
    // A forced recovery may have lost acknowledged parts meanwhile.
    let loaded = attempt.present().await.map_err(failed)?;
    if loaded.keys != keys {
        return Err(failed(format!(
            "the keyspace has {} of {keys} keys; run this command again",
            loaded.keys
        )));
    }
    if loaded.size_bytes > loaded.quota_bytes {
        warn("the keyspace exceeds its quota; raise the quota with quoring keyspace update");
    }
    attempt.finish().await.map_err(failed)
}
