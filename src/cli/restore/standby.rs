//! `quoring restore --follow` and `--promote`.

use std::{mem, sync::Arc, time::Duration};

use bytes::Bytes;
use hyper::{Method, http::uri::PathAndQuery};
use quoring_api::{format, text::printable, time::rfc3339};
use quoring_client::{Request, Target, TargetError};
use quoring_core::coordinator::standby::Standby;
use serde::Deserialize;
use tokio::time::{Instant, sleep};

use super::{
    progress::say,
    question,
    source::{failed, warn},
};
use crate::{
    cli::{exit::Failure, hints},
    cluster::{diagnosis::words, rpc::deltas::STANDBY_FORMAT},
    runtime::{backup, clock::Clock},
    tools::restore::{
        Error,
        standby::{FOLLOW_INTERVAL, Follower, Link, Turn},
    },
};

/// How much later than its interval says the next backup of a running source appears.
const SOURCE_GRACE: Duration = Duration::from_secs(5);

/// A source with a longer interval is not awaited.
const MAX_AWAITED_INTERVAL: Duration = Duration::from_secs(60);

/// The turns in a row that may fail before a promotion asks to load the standby anew, or gives up.
const MAX_FAILED_TURNS: u32 = 3;

pub(super) fn link(target: Target) -> Link {
    #[derive(Deserialize)]
    struct Reply {
        standby: Option<Standby>,
    }
    Arc::new(move |upload| {
        let body = Bytes::from(format::encode::<STANDBY_FORMAT>(&upload));
        let request =
            Request { body, ..Request::new(Method::POST, PathAndQuery::from_static("/cluster/restore")) };
        let sent = target.clone().call(move |client| {
            let request = request.clone();
            async move { client.send(request).await }
        });
        Box::pin(async move {
            let reply: Result<Reply, _> = serde_json::from_slice(&sent.await?.body);
            let unreadable =
                |why| backup::Error::Invalid(format!("use the nodes' version of quoring: {why}"));
            Ok(reply.map_err(unreadable)?.standby)
        })
    })
}

fn explain(error: Error) -> Failure {
    match error {
        Error::Cluster(TargetError::Refused(why)) if why.status().is_some_and(|status| status == 401) => {
            failed(format!(
                "{why}; a standby has the tokens of its source, so use a root token of that cluster, or the local.token of a standby's node"
            ))
        }
        error => failed(error),
    }
}

/// Follows until the standby is promoted. Once the cluster is a standby, only a refusal ends the command.
pub(super) async fn follow(mut follower: Follower) -> Result<(), Failure> {
    let mut has_begun = follower.look().await.map_err(explain)?.is_some();
    let mut shown = String::new();
    loop {
        let turn = follower.turn(false).await;
        has_begun |= follower.state().is_some();
        let problem = match turn {
            Ok(Turn::Advanced) => continue,
            Ok(Turn::Promoted) => {
                say("the standby is promoted, so it follows no more");
                return Ok(());
            }
            Ok(Turn::Waiting) => None,
            Ok(Turn::Blocked(why)) => Some(why),
            Err(error @ Error::Cluster(TargetError::Refused(_))) if !has_begun || is_denied(&error) => {
                return Err(explain(error));
            }
            Err(error @ Error::Backup(_)) if !has_begun => return Err(failed(error)),
            Err(error) => Some(error.to_string()),
        };
        let problem = problem.map(|problem| printable::line(&problem).into_owned());
        let news =
            problem.clone().unwrap_or_else(|| if has_begun { "following" } else { "waiting" }.to_owned());
        if news != shown {
            match (&problem, follower.state().and_then(|state| state.reached.as_ref())) {
                (Some(problem), _) => {
                    warn(&format!("the following has stopped, and is tried again: {problem}"))
                }
                (None, Some(reached)) => {
                    say(&format!("the standby has reached {}, and follows", rfc3339(reached.at)))
                }
                (None, None) => say("waiting for the first scheduled backup in the destination"),
            }
            shown = news;
        }
        // The next turn meets the same failure.
        let _ = follower.report(problem).await;
        sleep(FOLLOW_INTERVAL).await;
    }
}

fn is_denied(error: &Error) -> bool {
    matches!(error, Error::Cluster(TargetError::Refused(why)) if why.status().is_some_and(|it| it == 401 || it == 403))
}

/// Takes the newest whole backup, and opens the cluster.
pub(super) async fn promote(mut follower: Follower, is_confirmed: bool) -> Result<(), Failure> {
    follower.set_patience(Duration::MAX);
    let mut has_looked = false;
    let mut is_agreed = false;
    loop {
        let end = catch_up(&mut follower, is_confirmed).await?;
        let Some(state) = follower.state().cloned() else { continue };
        let Some(reached) = &state.reached else { continue };
        if !is_agreed && !state.is_promoted {
            let mut risks = Vec::new();
            if let End::Blocked(why) | End::Unreachable(why) = &end {
                risks.push(format!("the standby can reach only {}: {why}", rfc3339(reached.at)));
            }
            let looks = !mem::replace(&mut has_looked, true) && !matches!(end, End::Unreachable(_));
            if looks && let Err(error) = note_writers(&mut follower, &state, is_confirmed, &mut risks).await {
                risks.push(format!("nothing shows whether the source still writes backups: {error}"));
            }
            agree(&risks, is_confirmed)?;
            is_agreed = !risks.is_empty();
            // The source may have written more meanwhile.
            if looks && matches!(end, End::Newest) {
                continue;
            }
        }
        if follower.promote().await.map_err(explain)? {
            break;
        }
    }
    let Some(Standby { reached: Some(reached), .. }) = follower.state() else { return Ok(()) };
    say(&format!("promoted: the cluster serves the data as of {}", rfc3339(reached.at)));
    say("Nothing stops the old cluster: keep it switched off, or away from the clients.");
    hints::print("To continue the source's backup schedule here, run `quoring backup schedule --resume`")
}

/// Why a standby that has a whole backup takes no further one.
enum End {
    Newest,
    Blocked(String),
    Unreachable(String),
}

/// Takes all backups that the standby can reach.
async fn catch_up(follower: &mut Follower, is_confirmed: bool) -> Result<End, Failure> {
    let mut failures = 0;
    loop {
        let turn = follower.turn(true).await;
        failures = if turn.is_err() { failures + 1 } else { 0 };
        match turn {
            Ok(Turn::Advanced) => {}
            Ok(Turn::Waiting) if follower.state().is_none_or(|state| state.reached.is_none()) => {
                return Err(Failure::NotFound("the destination has no scheduled backup to promote".into()));
            }
            Ok(Turn::Waiting | Turn::Promoted) => return Ok(End::Newest),
            Ok(Turn::Blocked(why)) => return Ok(End::Blocked(why)),
            Err(error @ Error::Backup(_)) => match follower.look().await.map_err(explain)? {
                // The destination may be lost together with the source.
                Some(Standby { reached: Some(_), target: None, .. }) => {
                    return Ok(End::Unreachable(error.to_string()));
                }
                Some(_) if failures < MAX_FAILED_TURNS => sleep(FOLLOW_INTERVAL).await,
                Some(_) if failures == MAX_FAILED_TURNS => {
                    let risk = format!(
                        "{error}; without that backup, the standby must be loaded anew, because it has a part of it"
                    );
                    agree(&[risk], is_confirmed)?;
                    follower.set_patience(Duration::ZERO);
                }
                Some(_) => {
                    return Err(failed(format!(
                        "{error}; the standby has only a part of a backup, and stays closed"
                    )));
                }
                None => return Err(failed(error)),
            },
            Err(error) => return Err(explain(error)),
        }
    }
}

/// Adds a risk for each cluster that may still write to the destination.
async fn note_writers(
    follower: &mut Follower,
    state: &Standby,
    is_confirmed: bool,
    risks: &mut Vec<String>,
) -> Result<(), backup::Error> {
    risks.extend(life_of_source(follower, state, is_confirmed).await?);
    if let Some(reached) = &state.reached
        && let Some(other) = follower.other_writer(reached.at).await?
    {
        risks.push(format!("the cluster {other:08x} writes there now, and may be another promoted standby"));
    }
    Ok(())
}

/// Returns a warning if the source may still run. Unless that is confirmed, it waits until the source's next
/// backup is overdue.
async fn life_of_source(
    follower: &mut Follower,
    state: &Standby,
    is_confirmed: bool,
) -> Result<Option<String>, backup::Error> {
    let Some(interval) = state.interval_ms().map(Duration::from_millis) else { return Ok(None) };
    let last = follower.last_sign_of_source().await?;
    let age = Duration::from_millis(Clock::system().wall().0.saturating_sub(last.0));
    let Some(left) = (interval + SOURCE_GRACE).checked_sub(age) else { return Ok(None) };
    if is_confirmed || interval >= MAX_AWAITED_INTERVAL {
        let age = words::duration(age);
        return Ok(Some(format!("the source may still be writing backups: its last one is {age} old")));
    }
    if let Some(mut terminal) = question::terminal() {
        let seconds = left.as_secs() + 1;
        let _ =
            writeln!(terminal, "waiting up to {seconds} s to see whether the source still writes backups");
    }
    let until = Instant::now() + left;
    while Instant::now() < until {
        sleep(FOLLOW_INTERVAL.min(until - Instant::now())).await;
        let newest = follower.last_sign_of_source().await?;
        if newest != last {
            return Ok(Some(format!(
                "the source is still writing backups, most recently at {}",
                rfc3339(newest)
            )));
        }
    }
    Ok(None)
}

fn agree(risks: &[String], is_confirmed: bool) -> Result<(), Failure> {
    let terminal = question::terminal();
    if is_confirmed || terminal.is_some() {
        risks.iter().for_each(|risk| warn(risk));
    }
    let question = "Later writes of the source will be missing here, and nothing stops it. Promote?";
    if risks.is_empty()
        || is_confirmed
        || terminal.is_some_and(|mut it| question::confirms(&mut it, question))
    {
        return Ok(());
    }
    Err(failed(format!(
        "the standby was not promoted, because {}; to promote it anyway, add --yes",
        risks.join(", and ")
    )))
}
