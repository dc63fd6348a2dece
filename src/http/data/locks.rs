//! `/locks`: locks, and the elections that are held on them. The protocol is in
//! [`crate::cluster::router::leases::locks`].

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use hyper::StatusCode;
use quoring_api::{
    bodies::leases::{ListedLock, Lock, LockAnswer, Locks},
    command::IdempotencyKey,
    format::ClusterVersion,
    lease::{LOCKS_TABLE, LockState, MAX_LOCK_WAITERS},
    names::{NameRange, after_name, after_prefix},
};
use quoring_core::{
    auth::{Caller, DataRight},
    shard::leases::layout::{HOLDER, LOCK_ROWS, lock_row},
};

use super::leases::{self, claim, ended, key};
use crate::{
    cluster::router::{
        Consistency,
        across::{MAX_PARALLEL_SHARDS, names, visible},
        leases::{
            locks::{self, Contender, Leaver, Standing},
            polls,
        },
    },
    http::{
        error::{Kind, Problem},
        input::{
            conditions::{Preconditions, Verdict},
            cursor::{Cursor, Listed},
        },
        limits::MAX_LOCK_PAGE_ROWS,
        routing::{
            access,
            request::Call,
            response::{self, Response},
            waiting::Wait,
        },
    },
    runtime::metrics::LOCKS_GRANTED_TOTAL,
};

fn check_right(right: DataRight, name: &str) -> impl Fn(&Caller) -> Result<(), Problem> + Copy {
    move |caller| access::check_data(caller, right, Some(LOCKS_TABLE), Some(name))
}

/// `PUT /locks/{name}`.
pub(crate) async fn put(mut call: Call) -> Result<Response, Problem> {
    let [name] = call.take_names()?;
    let missing = "a lock needs ?lease=ID; POST /leases?ttl=30s makes a lease";
    let lease = leases::in_query(&call)?.ok_or_else(|| Problem::invalid(missing))?;
    let text =
        str::from_utf8(&call.body).map_err(|_| Problem::invalid("the text of a lock must be UTF-8"))?;
    let (text, mut wait) = (text.to_owned(), Wait::of(&call)?);
    call.require_version(ClusterVersion::WATCHES)?;
    let contender = Contender { name, lease, text, may_wait: wait.is_some() };
    let Contender { name, lease, text, may_wait } = &contender;
    let key =
        key(&call, &["locks", name], &[lease.as_str().as_bytes(), text.as_bytes(), &[u8::from(*may_wait)]])?;
    if let Some(wait) = wait.as_mut().filter(|wait| !wait.is_over()) {
        // A refusal for lack of room must come before the lease has a place.
        wait.enter(&mut call)?;
    }
    let mut standing = ask(&call, &contender, key).await?;
    if let Some(mut wait) = wait {
        let mut turn = locks::turn(call.watching(), name, lease);
        while matches!(standing, Standing::Waits(_)) && !wait.is_over() {
            let read = async {
                wait.on_cell(&mut call, check_right(DataRight::Write, name), &mut turn, None).await?;
                Ok(locks::standing(call.backend(), name, lease, call.deadline).await?)
            };
            standing = read.await.map_err(keeps_place)?;
        }
        polls::note_answer(call.backend(), &contender, standing);
    }
    match standing {
        Standing::Holds(token) => {
            metrics::counter!(LOCKS_GRANTED_TOTAL).increment(1);
            response::json(&LockAnswer::Granted { token })
        }
        Standing::Waits(ahead) => {
            let mut response = response::json(&LockAnswer::Queued { ahead })?;
            *response.status_mut() = StatusCode::ACCEPTED;
            Ok(response)
        }
        Standing::Ended => Err(ended(Kind::Gone)),
        Standing::Outside if *may_wait => {
            Err(Problem::new(Kind::Refused, "the lease's place in the queue was given up"))
        }
        Standing::Outside => {
            Err(Problem::new(Kind::Locked, "another lease holds the lock; ?wait=30s joins its queue"))
        }
        Standing::QueueFull => {
            Err(Problem::new(Kind::Busy, format!("the queue of a lock has {MAX_LOCK_WAITERS} places")))
        }
        Standing::LeaseFull => Err(leases::full()),
    }
}

/// Returns where a lease stands when its request arrives. A lease without a place contends for the lock.
async fn ask(call: &Call, contender: &Contender, key: Option<IdempotencyKey>) -> Result<Standing, Problem> {
    let (Contender { name, lease, may_wait, .. }, shards) = (contender, call.backend());
    let key = match key {
        // A random key needs the claim too, because another copy of the request may have been a poll.
        Some(key) if *may_wait => {
            let Some(of_transaction) = polls::claim(shards, contender, key, call.deadline).await? else {
                let polled = polls::poll(shards, contender, call.deadline).await;
                return polled.map_err(|error| keeps_place(error.into()));
            };
            Some(of_transaction)
        }
        key => claim(call, &lock_row(name), key).await?,
    };
    if *may_wait
        && key.is_none()
        && let Some(standing) = polls::poll_on_hint(shards, contender, call.deadline).await?
    {
        return Ok(standing);
    }
    let (standing, is_repeat) = locks::contend_or_repeat(shards, contender, key, call.deadline).await?;
    if !is_repeat || !matches!(standing, Standing::Holds(_)) {
        return Ok(standing);
    }
    // The remembered answer may be a token that the lease has lost since.
    match locks::standing(shards, name, lease, call.deadline)
        .await
        .map_err(|error| keeps_place(error.into()))?
    {
        Standing::Outside => {
            let kind = if *may_wait { Kind::Refused } else { Kind::Locked };
            Err(Problem::new(kind, "the lease has lost the lock that this Idempotency-Key has taken"))
        }
        standing => Ok(standing),
    }
}

/// Returns the problem of a request whose lease has a place. A 503 or 429 would say that nothing was done.
fn keeps_place(problem: Problem) -> Problem {
    match problem.kind {
        Kind::Unavailable | Kind::Busy => Problem::new(
            Kind::Unknown,
            format!("{}; the lease keeps its place, so repeat the request", problem.detail),
        ),
        _ => problem,
    }
}

/// `DELETE /locks/{name}`.
pub(crate) async fn delete(mut call: Call) -> Result<Response, Problem> {
    let [name] = call.take_names()?;
    let (leaver, who) = match (leases::in_query(&call)?, call.params()?.get("token")?) {
        (Some(lease), None) => (Leaver::Lease(lease.clone()), format!("lease {}", lease.as_str())),
        (None, Some(text)) => {
            let token = text.parse().ok().filter(|_| text.bytes().all(|byte| byte.is_ascii_digit()));
            let token =
                token.ok_or_else(|| Problem::invalid("'token' must be the number of the lock's holder"))?;
            (Leaver::Token(token), format!("token {token}"))
        }
        _ => return Err(Problem::invalid("specify exactly one of 'lease' and 'token'")),
    };
    call.require_version(ClusterVersion::WATCHES)?;
    let key = key(&call, &["locks", &name], &[who.as_bytes()])?;
    if locks::release(call.backend(), (&name, leaver), key, call.deadline).await? {
        return Ok(response::text("OK"));
    }
    Err(Problem::new(Kind::NotFound, "this lease or token neither holds the lock nor waits for it"))
}

/// `GET /locks/{name}`.
pub(crate) async fn get(mut call: Call) -> Result<Response, Problem> {
    let [name] = call.take_names()?;
    if call.params()?.consistency()? != Consistency::Linearizable {
        return Err(Problem::invalid("a lock is always read linearizably; omit 'consistency'"));
    }
    let (conditions, mut wait) = (Preconditions::parse(&call.parts.headers)?, Wait::of(&call)?);
    call.require_version(ClusterVersion::WATCHES)?;
    let mut handover = locks::handover(call.watching(), &name);
    let mut lock = locks::show(call.backend(), &name, call.deadline).await?;
    while let Some(wait) = wait.as_mut().filter(|wait| !wait.is_over())
        && conditions.keep_waiting(lock.as_ref().map(|lock| lock.token))
    {
        wait.on_cell(&mut call, check_right(DataRight::Read, &name), &mut handover, None).await?;
        lock = locks::show(call.backend(), &name, call.deadline).await?;
    }
    let lock = shown(lock.ok_or_else(|| Problem::new(Kind::NotFound, "the lock is free"))?);
    let tag = response::etag(lock.token);
    let mut response = match conditions.evaluate_read(lock.token) {
        Verdict::Serve => response::json(&lock)?,
        Verdict::NotModified => response::with_body(StatusCode::NOT_MODIFIED, ""),
        Verdict::Failed => {
            let problem =
                Problem::new(Kind::PreconditionFailed, format!("the holder's token is {}", lock.token));
            return Err(Problem { current: Some(lock.token), ..problem });
        }
    };
    response::set_etag(&mut response, tag);
    Ok(response)
}

fn shown(LockState { token, text, waiting, .. }: LockState) -> Lock {
    Lock { token, value: text, waiting }
}

/// `GET /locks`: the held locks that the caller may list and read.
pub(crate) async fn list(call: Call) -> Result<Response, Problem> {
    let (params, backend) = (call.params()?, call.backend());
    let limit = params.limit()?.unwrap_or(MAX_LOCK_PAGE_ROWS).min(MAX_LOCK_PAGE_ROWS);
    let listed = Listed::new("locks", backend.cluster()?);
    let cursor = params.get("cursor")?.map(|text| Cursor::decode(text, listed)).transpose()?;
    let from = params.ascending_after()?.map(after_name);
    let mut ranges = names::bounded(params.bound("prefix")?.unwrap_or_default(), from.as_deref(), None);
    if let Some(patterns) = visible::restriction(&call.caller, LOCKS_TABLE) {
        ranges = names::allowed(&ranges, &patterns);
    }
    call.require_version(ClusterVersion::WATCHES)?;
    let of_rows = |NameRange { from, to }| NameRange {
        from: lock_row(&from),
        to: to.map(|to: String| lock_row(&to)).or_else(|| after_prefix(LOCK_ROWS)),
    };
    let selection = leases::rows_with(HOLDER, ranges.into_iter().map(of_rows).collect());
    let after = cursor.map(|cursor| lock_row(&cursor.name));
    let page = names::page(backend, &selection, after.as_deref(), limit, call.deadline).await?;
    let name_of = |row: &str| row.strip_prefix(LOCK_ROWS).map(str::to_owned);
    let names: Vec<_> = page.items.iter().filter_map(|item| name_of(item.name())).collect();
    let show = |name: String| async {
        let lock = locks::show(backend, &name, call.deadline).await?;
        Ok::<_, Problem>(lock.map(|lock| ListedLock { name, lock: shown(lock) }))
    };
    let locks: Vec<_> = stream::iter(names).map(show).buffered(MAX_PARALLEL_SHARDS).try_collect().await?;
    let next = page.next.as_deref().and_then(name_of).map(|name| Cursor::of_name(name).encode(listed));
    call.json_of_read(&Locks { locks: locks.into_iter().flatten().collect(), next }, &[])
}
