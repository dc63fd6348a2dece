//! Requests about the cluster's settings and its version.

use std::time::Duration;

use hyper::{StatusCode, header::IF_MATCH};
use quoring_api::{
    bodies::{
        settings::{PendingChange, SettingsChanged},
        versions::Raise,
    },
    format::ClusterVersion,
};
use quoring_core::{
    auth::{Change, ROOT},
    config::{ClusterSettings, SettingsDocument, WithOptions},
    coordinator::command::{Command, SettingsChange},
};
use tokio::time::Instant;

use super::{
    plans,
    tokens::{warnings_after_enabling, with_secret},
};
use crate::{
    cluster::rpc::{
        plans::DryRun,
        settings::{self, ChangeSettings, GetSettings, GetVersions, RaiseVersion},
    },
    http::{
        audit::record::Subject,
        backend::Backend,
        error::{Kind, Problem},
        input::{
            conditions::{Preconditions, Verdict},
            json::{self, Object},
        },
        routing::{
            access::authorize,
            request::Call,
            response::{self, Response},
            route::Needs,
        },
    },
    runtime::authenticator::Denied,
};

/// The longest patch: twice the size of the longest lists of hosts and origins.
const MAX_SETTINGS_BYTES: usize = 128 << 10;

/// The least time for a request about the settings: a `request_timeout` that is too short can be taken back.
const MIN_SETTINGS_TIMEOUT: Duration = Duration::from_secs(1);

/// `GET /cluster/settings`.
pub(crate) async fn get(call: Call) -> Result<Response, Problem> {
    let conditions = Preconditions::parse(&call.parts.headers)?;
    let (revision, settings) = in_force(call.backend(), deadline(&call)).await?;
    let mut response = match conditions.evaluate_read(revision) {
        Verdict::Serve => response::json(&settings.document())?,
        Verdict::NotModified => response::with_body(StatusCode::NOT_MODIFIED, ""),
        Verdict::Failed => return Err(outdated(revision)),
    };
    response::set_etag(&mut response, response::etag(revision));
    Ok(response)
}

/// `PATCH /cluster/settings`.
pub(crate) async fn patch(mut call: Call) -> Result<Response, Problem> {
    call.deadline = deadline(&call);
    let conditions = Preconditions::of_write(&call.parts.headers)?;
    if !call.parts.headers.contains_key(IF_MATCH) {
        let what = "send If-Match with the ETag of GET /cluster/settings, or with * for any settings";
        return Err(Problem::new(Kind::PreconditionRequired, what));
    }
    if call.body.len() > MAX_SETTINGS_BYTES {
        return Err(Problem::new(
            Kind::TooLarge,
            format!("settings have at most {MAX_SETTINGS_BYTES} bytes"),
        ));
    }
    let patch: SettingsDocument = json::parse(&call.body, "an object of settings")?;
    let named: Vec<_> = ClusterSettings::default()
        .document()
        .keys()
        .filter(|key| patch.contains_key(*key))
        .cloned()
        .collect();
    call.audit.set_subjects([Subject { target: Some(named.join(",")), ..Subject::default() }]);
    call.audit.announce(call.deadline).await?;
    if patch.get("auto_shards").is_some_and(|value| *value == true) {
        call.require_version(ClusterVersion::SCALING)?;
    }
    // If another change comes first, the conditions are judged again. The deadline ends the loop.
    loop {
        let (revision, present) = in_force(call.backend(), call.deadline).await?;
        // This node's map may be from before tokens were required.
        if present.auth && call.caller.token().is_none() {
            return Err(Denied::Missing.into());
        }
        if conditions.evaluate_read(revision) != Verdict::Serve {
            return Err(outdated(revision));
        }
        let next = present.patched(&patch).or_else(|error| {
            error.needed_version().map_or(Ok(()), |needed| call.require_version(needed))?;
            Err(Problem::invalid(error.to_string()))
        })?;
        if !next.has_same_access(&present) {
            authorize(&call.caller, Needs::Root, &[])?;
        }
        if let Some(response) = commit(&call, revision, &present, next).await? {
            return Ok(response);
        }
    }
}

/// Returns the revision of the settings, and the settings that the coordinators have committed.
async fn in_force(backend: &Backend, deadline: Instant) -> Result<(u64, ClusterSettings), Problem> {
    let reply = backend.coordinate(WithOptions::bare(GetSettings), deadline).await?;
    let (revision, fixed) = reply.value;
    Ok((revision, ClusterSettings::from_stored(&fixed, &reply.options)))
}

/// Replaces the settings of a revision; `None` if that is no longer the current one.
async fn commit(
    call: &Call,
    revision: u64,
    present: &ClusterSettings,
    next: ClusterSettings,
) -> Result<Option<Response>, Problem> {
    let (secret, auth) = match (present.auth, next.auth) {
        (false, true) => {
            let (secret, hash) = call.gateway.node.authenticator().make_secret(ROOT).await?;
            (Some(secret), Some(Change::Enable { secret: hash }))
        }
        (true, false) => (None, Some(Change::Disable)),
        _ => (None, None),
    };
    let (settings, etag) = (next.document(), response::etag(revision + u64::from(next != *present)));
    let auth = auth.map(|change| (call.caller.credential(), change));
    let change = ChangeSettings(SettingsChange { revision, settings: next.fixed_part(), auth });
    let options = next.options_changed_from(present);
    if call.is_dry_run {
        // Only another home moves data, and a leader below its cluster version reads no options here.
        let options = if options.changes_home() { options } else { Default::default() };
        let operation = WithOptions::new(Command::ChangeSettings(change.0.into()).into(), options);
        return plans::dry_run_with_options(call, "change the settings", operation).await.map(Some);
    }
    let change = WithOptions::new(change, options);
    let changed = call.backend().coordinate(change, call.deadline).await?.value;
    let Some(settings::SettingsChanged { pending, unreached }) = changed else { return Ok(None) };
    let warnings = secret.is_some().then(|| warnings_after_enabling(call, &unreached));
    let pending = PendingChange { replication: pending, nodes: unreached };
    let shown = SettingsChanged { settings, pending, warnings };
    let mut response = match secret {
        Some(secret) => with_secret(&shown, &secret),
        None => response::sorted_json(&shown)?,
    };
    *response.status_mut() = StatusCode::ACCEPTED;
    response::set_etag(&mut response, etag);
    Ok(Some(response))
}

fn deadline(call: &Call) -> Instant {
    call.deadline.max(Instant::now() + MIN_SETTINGS_TIMEOUT)
}

fn outdated(revision: u64) -> Problem {
    let why = format!("the settings have the ETag \"{revision}\"; read them again");
    Problem { current: Some(revision), ..Problem::new(Kind::PreconditionFailed, why) }
}

/// `GET /cluster/version`.
pub(crate) async fn version(call: Call) -> Result<Response, Problem> {
    response::json(&call.backend().coordinate(GetVersions, call.deadline).await?)
}

/// `POST /cluster/version`.
pub(crate) async fn raise(call: Call) -> Result<Response, Problem> {
    let to = match (call.params()?.get("version")?, call.body.is_empty()) {
        (None, true) => None,
        (None, false) => json::parse::<Object<Raise>>(&call.body, "an object with a 'version'")?.0.version,
        (Some(text), true) => Some(text.parse().map_err(|_| Problem::invalid("'version' must be a number"))?),
        (Some(_), false) => return Err(Problem::invalid("specify either 'version' or a body")),
    };
    let to = to.map(ClusterVersion);
    if call.is_dry_run {
        return plans::dry_run(&call, "raise the cluster version", DryRun::RaiseVersion(to)).await;
    }
    response::json(&call.backend().coordinate(RaiseVersion { to }, call.deadline).await?)
}
