//! A tour of the calls about data. It asserts what it shows, and removes what it has written.
//!
//! `QUORING_SERVER` names the nodes, separated by commas. `QUORING_TOKEN` is a token, if the cluster needs
//! one.

use std::{
    env,
    error::Error,
    hash::{BuildHasher as _, RandomState},
    time::Duration,
};

use quoring_client::{
    BatchOp, Bytes, Client, Condition, Consistency, FailedItem, Key, ListOptions, Names, PutOptions,
    RangeCondition, ScanOptions, Transaction, Tx, WatchEvent, WatchOptions, serde_json::json,
};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let servers = env::var("QUORING_SERVER").map_err(|_| "set QUORING_SERVER to the URL of a node")?;
    let servers: Vec<_> = servers.split(',').map(str::to_owned).collect();
    let token = env::var("QUORING_TOKEN").ok().filter(|token| !token.is_empty());
    tour(&servers, token.as_deref()).await?;
    println!("The tour has ended well.");
    Ok(())
}

/// Runs the tour in a table of its own.
pub async fn tour(servers: &[String], token: Option<&str>) -> Result<(), Box<dyn Error>> {
    let mut builder = Client::builder(servers).timeout(Duration::from_secs(30));
    if let Some(token) = token {
        builder = builder.token(token);
    }
    let client = builder.build()?;
    let table = &format!("tour-{:x}", RandomState::new().hash_one(()));

    // A cell holds bytes, and each write gives it a higher version.
    let name = Key::cell(table, "ada", "name");
    let version = client.put(name, "Ada".into()).await?;
    assert_eq!(client.get(name).await?.bytes, "Ada");

    // Of two writes that expect the same version, only the first is applied.
    let unchanged = PutOptions { condition: Some(Condition::VersionIn(vec![version])), ..Default::default() };
    let newer = client.put_with(name, "Ada Lovelace".into(), &unchanged).await?;
    match client.put_with(name, "Ada Byron".into(), &unchanged).await {
        Err(error) if error.is_precondition_failed() => assert_eq!(error.current(), Some(newer)),
        other => panic!("the condition has held twice: {other:?}"),
    }

    // A cell with a TTL expires. `touch` sets another TTL, or none.
    let session = Key::Flat(table);
    let for_an_hour = PutOptions { ttl_ms: Some(3_600_000), ..Default::default() };
    client.put_with(session, "17".into(), &for_an_hour).await?;
    assert!(client.get(session).await?.ttl_left_ms.is_some());
    client.touch(session, None).await?;
    assert_eq!(client.get(session).await?.ttl_left_ms, None);

    // The columns of a row change together.
    let photo = Bytes::from_static(b"\xff\xd8\xff");
    client
        .write_row(table, "bob", &[("name", Some("Bob".into())), ("photo", Some(photo.clone()))], None)
        .await?;
    assert_eq!(client.row(table, "bob").await?.columns["photo"].bytes(), Some(photo));

    // In a batch, each row succeeds or fails on its own.
    let ops = [
        BatchOp::put(Key::cell(table, "eve", "name"), "Eve".into()).if_absent(),
        BatchOp::put(name, "Nobody".into()).if_absent(),
        BatchOp::get(session),
    ];
    let results = client.batch(&ops).await?;
    assert!(results[0].is_ok());
    assert!(results[1].as_ref().is_err_and(|error| error.is_precondition_failed()));
    assert_eq!(results[2].clone()?.bytes, Some("17".into()));

    // A scan fetches page after page.
    let mut rows = client.scan_rows(table, &ScanOptions { limit: Some(2), ..Default::default() });
    let mut names = Vec::new();
    while let Some(row) = rows.next().await? {
        names.push(row.row);
    }
    names.sort();
    assert_eq!(names, ["ada", "bob", "eve"]);

    for row in &names {
        client.delete_row(table, row).await?;
    }
    client.delete(session).await?;
    assert!(client.get(name).await.is_err_and(|error| error.is_not_found()));
    bank(&client, table).await?;
    Box::pin(hotel(&client, table)).await?;
    Box::pin(coordinate(&client, table)).await?;
    Box::pin(discover(&client, table)).await
}

/// Shows updates, transactions, sessions and lists by name, in an empty table.
async fn bank(client: &Client, table: &str) -> Result<(), Box<dyn Error>> {
    // An update needs no read before it, and counts once even if the client has to send it again.
    let (ann, bob) =
        (Key::cell(table, "accounts/ann", "balance"), Key::cell(table, "accounts/bob", "balance"));
    assert_eq!(client.add(ann, 50).await?.value, 50);
    let settings = Key::cell(table, "settings", "json");
    client.merge(settings, &json!({ "currency": "EUR" })).await?;
    client.merge(settings, &json!({ "fee": 0 })).await?;
    assert_eq!(client.get(settings).await?.bytes, r#"{"currency":"EUR","fee":0}"#);

    // A transaction changes any rows together, or none of them.
    let transfer = Transaction::new()
        .if_absent(Key::cell(table, "settings", "frozen"))
        .then(BatchOp::add(ann, -30).min(0))
        .then(BatchOp::add(bob, 30));
    client.transact(&transfer).await?;
    let again = client.transact(&transfer).await;
    assert!(again.is_err_and(|error| error.failed() == Some(FailedItem::Operation(0))));

    // Without writes, it is a snapshot.
    let both = client.transact(&Transaction::new().then(BatchOp::get(ann)).then(BatchOp::get(bob))).await?;
    assert_eq!(both.iter().filter_map(|reply| reply.as_ref()?.number()).collect::<Vec<_>>(), [20, 30]);

    // Any replica may answer a session, if it has all that the session has written and read.
    let (session, log) = (client.session(), Key::cell(table, "log", "text"));
    session.append(log, "paid\n".into()).await?;
    assert_eq!(client.resume_session(&session.token())?.get(log).await?.bytes, "paid\n");

    // A bounded read may miss the writes of the last moments.
    let recent = client.with_consistency(Consistency::Bounded { max_stale_ms: 500 });
    match recent.get(bob).await {
        Ok(balance) => assert_eq!(balance.bytes, "30"),
        Err(error) => assert!(error.is_not_found(), "{error}"),
    }

    // A list by name is sorted, and can fold names into folders.
    let mut top = client.list_rows(table, &ListOptions::new(&Names::all()).delimiter("/"));
    let mut names = Vec::new();
    while let Some(entry) = top.next().await? {
        names.push(entry.name().to_owned());
    }
    assert_eq!(names, ["accounts/", "log", "settings"]);
    assert_eq!(client.count_rows(table, &Names::prefix("accounts/")).await?, 2);

    // A range is deleted row by row. Nobody writes to this one any more, so repeating that does no harm.
    while let Err(error) = client.delete_rows(table, &Names::all()).await {
        if !error.is_transient() {
            return Err(error.into());
        }
    }
    assert!(client.get(ann).await.is_err_and(|error| error.is_not_found()));
    Ok(())
}

#[derive(Debug, thiserror::Error)]
enum BookingError {
    #[error("the room is full")]
    Full,
    #[error(transparent)]
    Store(#[from] quoring_client::Error),
}

async fn book(client: &Client, room: &str, guest: &str) -> Result<(), BookingError> {
    let booking = |tx: Tx| async move {
        if tx.list_keys(&ListOptions::new(&Names::prefix(room))).await?.len() >= 2 {
            return Err(BookingError::Full);
        }
        Ok(tx.put(Key::Flat(&format!("{room}{guest}")), "booked".into())?)
    };
    client.transact_with(booking).await
}

/// Shows functions and ranges, in an empty table and among flat keys that nobody else has.
async fn hotel(client: &Client, table: &str) -> Result<(), Box<dyn Error>> {
    // A function is one transaction, so three guests never share two beds.
    let room = &format!("{table}/room/");
    let guests = ["ann", "bob", "eve"].map(|guest| {
        let (client, room) = (client.clone(), room.clone());
        tokio::spawn(async move { book(&client, &room, guest).await })
    });
    let mut refused = 0;
    for guest in guests {
        match guest.await? {
            Err(BookingError::Full) => refused += 1,
            other => other?,
        }
    }
    assert_eq!(refused, 1);

    // A plain transaction can read a range, and another can depend on what it has read.
    let (names, bill) = (&Names::prefix(room), Key::cell(table, "bill", "sum"));
    let read = Transaction::new().then(BatchOp::list_keys(&ListOptions::new(names)));
    let replies = client.transact(&read).await?;
    let listing = replies[0].as_ref().and_then(|reply| reply.listing()).ok_or("no list")?;
    let charge = Transaction::new()
        .if_keys(names, RangeCondition::Digest(listing.digest.clone()))
        .if_rows(table, &Names::all(), RangeCondition::Empty)
        .then(BatchOp::add(bill, 50 * listing.keys.len() as i64).ttl_ms(3_600_000));
    client.transact(&charge).await?;

    // A function sees its own writes, and a cell that it has read keeps its TTL.
    let check_out = |tx: Tx| async move {
        for booking in tx.list_keys(&ListOptions::new(names)).await? {
            tx.delete(Key::Flat(&booking.key))?;
        }
        let sum = tx.get(bill).await?.and_then(|sum| sum.number()).unwrap_or(0);
        tx.put(bill, (sum - 10).to_string().into())?;
        tx.list_rows(table, &ListOptions::new(&Names::all())).await
    };
    assert_eq!(client.transact_with(check_out).await?[0].columns["sum"].bytes(), Some("90".into()));
    assert!(client.get(bill).await?.ttl_left_ms.is_some());
    client.delete(bill).await?;
    assert!(client.transact(&charge).await.is_err_and(|error| error.is_precondition_failed()));
    Ok(())
}

/// Shows a watch, a lease and a lock, in an empty table.
async fn coordinate(client: &Client, table: &str) -> Result<(), Box<dyn Error>> {
    // A watch shows each change once, whichever nodes fail. `Synced` ends its snapshot.
    let mut watch = client.watch(table, &WatchOptions::prefix("services/").snapshot());
    while watch.next().await? != WatchEvent::Synced {}

    // A cell that belongs to a lease is deleted when its owner stops renewing that.
    let ttl = Duration::from_secs(60);
    let service = Key::cell(table, "services/web", "address");
    let lease = client.keep_lease(ttl).await?;
    client.put_leased(service, "10.0.0.7:80".into(), lease.id(), &PutOptions::default()).await?;
    assert!(client.wait_for(service, None, ttl).await?.is_some_and(|got| got.bytes == "10.0.0.7:80"));
    lease.revoke().await?;
    let mut seen = Vec::new();
    while seen.len() < 2 {
        match watch.next().await? {
            WatchEvent::Put(change) => seen.push(format!("+{}", change.row)),
            WatchEvent::Delete(change) => seen.push(format!("-{}", change.row)),
            other => assert_eq!(other, WatchEvent::Synced, "only a reconnection comes between"),
        }
    }
    assert_eq!(seen, ["+services/web", "-services/web"]);

    // A lock has one holder, and a transaction can depend on it.
    let (leader, job) = (&format!("{table}/leader"), Key::cell(table, "jobs", "last"));
    let guard = client.lock(leader, "10.0.0.7:80", ttl).await?;
    let finish = Transaction::new().then(BatchOp::put(job, "done".into()));
    guard.transact(&finish).await?;
    let read_job = |tx: Tx| async move { tx.get(job).await };
    assert!(guard.transact_with(read_job).await?.is_some());
    let holder = client.observe_lock(leader, None, ttl).await?;
    assert!(holder.is_some_and(|holder| holder.token == guard.token() && holder.value == "10.0.0.7:80"));
    assert!(client.try_lock(leader, "", ttl).await.is_err_and(|error| error.is_locked()));
    assert_eq!(client.list_locks(leader).next().await?.map(|listed| listed.lock.token), Some(guard.token()));
    client.break_lock(leader, guard.token()).await?;
    assert!(guard.transact(&finish).await.is_err_and(|error| error.is_gone()));
    assert!(guard.transact_with(read_job).await.is_err_and(|error| error.is_gone()));
    guard.release().await?;
    Ok(client.delete(job).await?)
}

/// Shows a mirror and a registration, among flat keys that nobody else has.
async fn discover(client: &Client, own: &str) -> Result<(), Box<dyn Error>> {
    let (prefix, web, ttl) = (&format!("{own}/"), &format!("{own}/web"), Duration::from_secs(60));
    let mut services = client.mirror(prefix);
    services.ready().await?;
    let registration = client.register(Key::Flat(web), "10.0.0.7:80".into(), ttl).await?;
    while !services.changed().await.contains_key(web) {}
    assert!(services.get(web).is_some_and(|service| service.bytes == "10.0.0.7:80"));
    assert_eq!(client.count_keys(&Names::prefix(prefix)).await?, 1);
    registration.close().await?;
    while services.changed().await.contains_key(web) {}
    Ok(())
}
