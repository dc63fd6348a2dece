//! Requests about backups. Making one takes every right: it reveals all data and the hashes of all tokens,
//! and it reads and writes a node's files.

use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use hyper::{Method, StatusCode, Version, header::LOCATION};
use quoring_api::{
    bodies::{
        backups::{BackupRequest, BackupSchedule, Backups, Job, JobState},
        plans::Preview,
    },
    error::Error,
    format::ClusterVersion,
};
use quoring_core::{
    config::BackupPolicy,
    coordinator::{
        backups::{Change, unknown_job},
        command::Command,
    },
};
use tokio::time::Instant;

use super::plans;
use crate::{
    cluster::diagnosis::words,
    cluster::rpc::{
        backup::{
            ChangeBackup, ChangeSchedule, ForgetBackup, GetBackups, GetSchedule, GetScheduleDetails,
            PreviewSchedule, SetSchedule,
        },
        plans::DryRun,
    },
    http::{
        audit::record::Subject,
        backend,
        error::Problem,
        input::json::{Object, parse},
        limits::{MAX_BACKUP_REQUEST_BYTES, MAX_BACKUP_STREAMS},
        routing::{
            access,
            request::Call,
            response::{self, Body, Response},
            route::Needs,
        },
    },
    runtime::backup::{Location, scheduled::Concern},
};

/// The time for setting a schedule. It outlasts the first contact with S3, so that the error names a cause,
/// and ends before clients give up.
const SET_SCHEDULE_TIMEOUT: Duration = Duration::from_millis(9_500);

fn check_size(call: &Call) -> Result<(), Problem> {
    if call.body.len() > MAX_BACKUP_REQUEST_BYTES {
        return Err(Problem::invalid(format!("the body may have {MAX_BACKUP_REQUEST_BYTES} bytes at most")));
    }
    Ok(())
}

fn place(to: &str) -> Result<Location, Problem> {
    let place = to.parse().ok().filter(|_| to.contains("://"));
    place.ok_or_else(|| Problem::invalid("'to' must be file:///absolute/path or s3://bucket/prefix"))
}

/// `POST /backups`.
pub(crate) async fn create(call: Call) -> Result<Response, Problem> {
    check_size(&call)?;
    let Object::<BackupRequest>(request) =
        parse(&call.body, r#"an object such as {"to": "file:///backups/1"}"#)?;
    if call.is_dry_run {
        return dry_run(&call, &request.to).await;
    }
    // Any other URL may have a password.
    let target = request.to.parse::<Location>().is_ok().then(|| request.to.clone());
    call.audit.set_subjects([Subject { target, ..Subject::default() }]);
    call.audit.announce(call.deadline).await?;
    let job = call.gateway.node.begin_backup(request, call.deadline);
    let job = backend::bound(call.deadline, backend::unknown, job).await?;
    let mut response = response::json(&job)?;
    *response.status_mut() = StatusCode::ACCEPTED;
    if let Ok(location) = format!("/backups/{}", job.id).try_into() {
        response.headers_mut().insert(LOCATION, location);
    }
    Ok(response)
}

/// Answers the dry run of a backup. Trying its place would write there.
async fn dry_run(call: &Call, to: &str) -> Result<Response, Problem> {
    let place = place(to)?;
    let begin = Command::Backup(Change::Begin(Job { to: place.to_string(), ..Job::default() }.into()));
    let mut preview = call.backend().coordinate(DryRun::from(begin), call.deadline).await?;
    preview.add_risk("a dry run does not try the place, the base or the key of a backup".into());
    plans::respond(None, vec![format!("back up to {place}")], preview)
}

/// `GET /backups`.
pub(crate) async fn list(call: Call) -> Result<Response, Problem> {
    response::sorted_json(&Backups { backups: call.backend().coordinate(GetBackups, call.deadline).await? })
}

/// `GET /backups/{id}`.
pub(crate) async fn get(mut call: Call) -> Result<Response, Problem> {
    let [id] = call.take_names()?;
    let jobs = call.backend().coordinate(GetBackups, call.deadline).await?;
    response::json(jobs.iter().find(|job| job.id == id).ok_or_else(unknown_job)?)
}

/// `DELETE /backups/{id}`.
pub(crate) async fn cancel(mut call: Call) -> Result<Response, Problem> {
    let [id] = call.take_names()?;
    if call.params()?.flag("forget")? {
        return forget(&call, id).await;
    }
    if call.is_dry_run {
        return plans::dry_run(&call, "cancel the backup", Command::Backup(Change::Cancel(id))).await;
    }
    response::json(&call.backend().coordinate(ChangeBackup(Change::Cancel(id)), call.deadline).await?)
}

/// Removes a job that has ended from the list. A plain `DELETE` must not do that: a cancellation that comes
/// too late would hide a complete backup.
async fn forget(call: &Call, id: String) -> Result<Response, Problem> {
    call.require_version(ClusterVersion::REVISED_RULES)?;
    if !call.is_dry_run {
        return response::json(&call.backend().coordinate(ForgetBackup(id), call.deadline).await?);
    }
    let (jobs, epoch) =
        (call.backend().coordinate(GetBackups, call.deadline).await?, call.backend().require_map()?.epoch);
    let preview = match jobs.iter().find(|job| job.id == id).ok_or_else(unknown_job)?.state {
        JobState::Running => Preview::refused(epoch, format!("backup {id} is running")),
        _ => Preview::accepted(epoch),
    };
    plans::respond(None, vec!["remove the backup from the list".into()], preview)
}

/// `GET /backups/schedule`.
pub(crate) async fn schedule(call: Call) -> Result<Response, Problem> {
    response::json(&match call.require_version(ClusterVersion::BIRTHS) {
        Ok(()) => call.backend().coordinate(GetScheduleDetails, call.deadline).await?.0,
        Err(_) => call.backend().coordinate(GetSchedule, call.deadline).await?,
    })
}

async fn change_schedule(
    call: &Call,
    change: ChangeSchedule,
    deadline: Instant,
) -> Result<Response, Problem> {
    response::json(&match call.require_version(ClusterVersion::BIRTHS) {
        Ok(()) => call.backend().coordinate(change, deadline).await?.0,
        Err(_) => call.backend().coordinate(SetSchedule(change.policy), deadline).await?,
    })
}

/// Answers the dry run of a schedule. Each backup that the change would delete is one further action.
async fn preview_schedule(call: &Call, what: String, change: ChangeSchedule) -> Result<Response, Problem> {
    let (mut preview, mut actions) = (Preview::accepted(call.backend().require_map()?.epoch), vec![what]);
    match call.backend().coordinate(PreviewSchedule(change), Instant::now() + SET_SCHEDULE_TIMEOUT).await {
        Ok(names) if names.is_empty() => {}
        Ok(names) => {
            preview.add_risk(format!("this change deletes {}", words::counted(names.len(), "backup")));
            actions.extend(names.iter().map(|name| format!("delete {name}")));
        }
        // The destination may not exist yet, and the leader may run an older binary.
        Err(error) => preview.add_risk(format!("the backups in the destination are not known: {error}")),
    }
    preview.add_risk("a dry run does not try the destination or the key".into());
    plans::respond(None, actions, preview)
}

/// `PUT /backups/schedule`.
pub(crate) async fn set_schedule(call: Call) -> Result<Response, Problem> {
    check_size(&call)?;
    let example = r#"an object such as {"to": "file:///backups", "every": "1h", "keep": "14d"}"#;
    let Object::<BackupSchedule>(mut written) = parse(&call.body, example)?;
    written.to = place(&written.to)?.to_string();
    if written.key_file.as_ref().is_some_and(|path| !path.starts_with('/')) {
        return Err(Problem::invalid("'key_file' must be an absolute path"));
    }
    let policy = BackupPolicy::parse(&written).map_err(|error| Problem::invalid(error.to_string()))?;
    let confirm = call.params()?.get("confirm")?.map(str::to_owned);
    if confirm.as_deref().is_some_and(|name| !Concern::NAMES.contains(&name)) {
        return Err(Problem::invalid("'confirm' must be key, gap or foreign"));
    }
    let is_new = policy.never_prunes || confirm.is_some();
    call.require_version(if is_new { ClusterVersion::BIRTHS } else { ClusterVersion::SCHEDULES })?;
    let BackupSchedule { to, every, keep, prune, .. } = written;
    let change = ChangeSchedule { policy: Some(policy), prune, confirm };
    if call.is_dry_run {
        return preview_schedule(&call, format!("back up to {to} every {every}, and keep {keep}"), change)
            .await;
    }
    call.audit.set_subjects([Subject { target: Some(to), ..Subject::default() }]);
    call.audit.announce(call.deadline).await?;
    change_schedule(&call, change, Instant::now() + SET_SCHEDULE_TIMEOUT).await
}

/// `DELETE /backups/schedule`.
pub(crate) async fn end_schedule(call: Call) -> Result<Response, Problem> {
    call.require_version(ClusterVersion::SCHEDULES)?;
    if call.is_dry_run {
        let preview = Preview::accepted(call.backend().require_map()?.epoch);
        return plans::respond(None, vec!["end the backup schedule".into()], preview);
    }
    change_schedule(&call, ChangeSchedule::default(), call.deadline).await
}

/// `GET /backup`. It changes nothing, but is audited as if it did.
pub(crate) async fn download(call: Call) -> Result<Response, Problem> {
    let mut response = response::with_content_type("application/octet-stream", Bytes::new());
    if call.parts.method == Method::HEAD {
        *response.body_mut() = Body::stream(stream::empty());
        return Ok(response);
    }
    if call.parts.version < Version::HTTP_11 {
        return Err(Problem::invalid("use HTTP/1.1: over HTTP/1.0, a truncated download looks complete"));
    }
    let Call { gateway, mut caller, audit, deadline, .. } = call;
    let permit = Call::acquire_permit(&gateway.backup_streams, "downloads of backups", MAX_BACKUP_STREAMS)?;
    audit.announce(deadline).await?;
    let pieces = backend::bound(deadline, backend::unavailable, gateway.node.stream_backup(deadline)).await?;
    let while_allowed = move |piece| {
        let _held = &permit;
        let allowed =
            access::renew(&gateway, &mut caller).and_then(|()| access::authorize(&caller, Needs::Root, &[]));
        allowed.map_err(|_| Error::Refused("the caller has lost its rights".into())).and(piece)
    };
    *response.body_mut() = Body::download(pieces.map(while_allowed).boxed());
    Ok(response)
}
