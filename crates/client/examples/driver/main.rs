//! Lets the scenarios of `tests/clients` and the benchmark of `benches/clients` use this client. It reads one
//! command a line, and prints one answer. `tests/clients/drivers/__init__.py` describes the commands.

mod functions;
mod loads;
mod rows;

use std::{error::Error as StdError, sync::Arc, time::Duration};

use quoring_client::{
    BatchOp, Bytes, Client, Condition, Entry, Error, GetResponse, Key, ListOptions, ListOrder, LockGuard,
    Message, Mirror, Named, Names, Observer, PutOptions, Registration, Scan, Transaction, Watch, WatchEvent,
    WatchOptions,
    serde_json::{self, Value, json},
};
use tokio::task::JoinSet;

type Outcome<T = Value> = Result<T, Box<dyn StdError>>;

#[derive(Default)]
struct Driver {
    client: Option<Client>,
    watch: Option<Watch>,
    mirror: Option<Mirror>,
    registration: Option<Registration>,
    guard: Option<LockGuard>,
    observer: Option<Observer>,
    campaigns: JoinSet<Result<(), Error>>,
}

/// The members of a command.
struct Command(Value);

impl Command {
    fn text(&self, name: &str) -> &str {
        self.0[name].as_str().unwrap_or_default()
    }

    fn number(&self, name: &str) -> Option<u64> {
        self.text(name).parse().ok()
    }

    fn seconds(&self, name: &str) -> Duration {
        Duration::from_secs_f64(self.0[name].as_f64().unwrap_or_default())
    }

    fn key(&self) -> Key<'_> {
        key_in(&self.0["key"])
    }

    fn keys(&self) -> Vec<Key<'_>> {
        self.0["keys"].as_array().into_iter().flatten().map(key_in).collect()
    }

    fn cell(&self) -> Key<'_> {
        Key::cell(self.text("table"), self.text("row"), self.text("column"))
    }

    fn list_options(&self) -> Outcome<ListOptions> {
        let order = if self.0["reverse"] == true { ListOrder::Reverse } else { ListOrder::Name };
        let total = self.0["limit"].as_i64().map(u32::try_from).transpose()?;
        let options = ListOptions::new(&Names::prefix(self.text("prefix"))).values(true).order(order);
        Ok(options.after(self.0["after"].as_str()).total(total))
    }

    /// Returns the value, in which each character stands for a byte.
    fn value(&self) -> Bytes {
        bytes_in(self.text("value"))
    }
}

fn key_in(json: &Value) -> Key<'_> {
    let name = |index: usize| json[index].as_str().unwrap_or_default();
    json.as_str().map_or_else(|| Key::cell(name(0), name(1), name(2)), Key::Flat)
}

fn bytes_in(text: &str) -> Bytes {
    text.chars().map(|character| character as u8).collect()
}

fn shown_all(found: &[Option<GetResponse>]) -> Value {
    found.iter().map(|got| got.as_ref().map(|got| shown(&got.bytes))).collect()
}

async fn names_in<T: Named>(mut list: Scan<Entry<T>>) -> Result<Vec<String>, Error> {
    let mut names = Vec::new();
    while let Some(entry) = list.next().await? {
        names.push(entry.name().to_owned());
    }
    Ok(names)
}

fn shown(bytes: &[u8]) -> String {
    bytes.iter().copied().map(char::from).collect()
}

fn unless_missing<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    result.map(Some).or_else(|error| if error.is_not_found() { Ok(None) } else { Err(error) })
}

async fn connect(command: &Command) -> Outcome<Client> {
    let mut builder = match command.0["servers"].as_array() {
        Some(servers) => Client::builder(servers.iter().filter_map(Value::as_str)),
        None => Client::from_env(),
    };
    builder = builder.timeout(command.seconds("timeout"));
    if let Some(path) = command.0["token_file"].as_str() {
        builder = builder.token_file(path);
    }
    if let Some(count) = command.0["max_connections"].as_u64() {
        builder = builder.max_connections(usize::try_from(count)?.try_into()?);
    }
    if command.0["straight_to_leaders"] == true {
        builder = builder.straight_to_leaders();
    }
    if let Some(name) = command.0["zone"].as_str() {
        builder = builder.zone(name);
    }
    let client = builder.build()?;
    Ok(if command.0["discover"] == true { client.discover().await? } else { client })
}

/// Calls the routes for which the tour has no use.
async fn rest_of_tour(client: &Client, key: &str) -> Outcome {
    client.put(Key::Flat(key), "1".into()).await?;
    assert_eq!(client.message(key, Message::Get).await?.value.as_deref(), Some("1"));
    assert!(client.tables().await?.iter().any(|table| table == "kv"));
    assert_eq!(client.delete_keys(&Names::prefix(key)).await?.deleted, 1);
    let ttl = Duration::from_secs(60);
    let lease = client.grant_lease(ttl).await?;
    client.renew_lease(&lease, ttl).await?;
    assert_eq!(client.show_lease(&lease).await?.id, lease);
    assert!(client.list_leases().next().await?.is_some());
    Ok(json!(client.revoke_lease(&lease).await?))
}

async fn lead(held: Arc<LockGuard>, key: String) -> Result<(), Error> {
    held.transact(&Transaction::new().then(BatchOp::add(Key::Flat(&key), 1))).await?;
    std::future::pending().await
}

impl Driver {
    async fn on_data(client: &Client, command: &Command) -> Outcome {
        let key = command.key();
        Ok(match command.text("call") {
            "get" => json!(
                unless_missing(client.get(key).await)?
                    .map(|got| { json!({"value": shown(&got.bytes), "version": got.version.to_string()}) })
            ),
            "get_stale" => json!(shown(&client.get_stale(key).await?.bytes)),
            "put" => {
                let condition = command.number("version").map(|version| Condition::VersionIn(vec![version]));
                let options = PutOptions { condition, ..PutOptions::default() };
                json!(client.put_with(key, command.value(), &options).await?.to_string())
            }
            "delete" => json!(unless_missing(client.delete(key).await)?.is_some()),
            "add" => json!(client.add(key, command.text("by").parse()?).await?.value.to_string()),
            "swap" => {
                let version = command.number("version").ok_or("no version")?;
                let swap =
                    Transaction::new().if_version(key, version).then(BatchOp::put(key, command.value()));
                json!(client.transact(&swap).await?[0].as_ref().map(|reply| reply.version.to_string()))
            }
            "get_many" => shown_all(&client.get_many(&command.keys()).await?),
            "list" => json!(names_in(client.list_keys(&command.list_options()?)).await?),
            "write_row" | "rows" | "row_batch" | "row_txn" => rows::run(client, command).await?,
            "rest_of_tour" => rest_of_tour(client, command.text("key")).await?,
            _ => loads::run(client, command).await?,
        })
    }

    async fn next_event(&mut self) -> Outcome {
        let (kind, change) = match self.watch.as_mut().ok_or("no watch")?.next().await? {
            WatchEvent::Put(change) => ("put", change),
            WatchEvent::Delete(change) => ("delete", change),
            WatchEvent::Expire(change) => ("expire", change),
            WatchEvent::Synced => return Ok(json!({"kind": "synced"})),
            _ => return Ok(json!({"kind": "reset"})),
        };
        let value = change.cell.bytes().map(|bytes| shown(&bytes));
        Ok(
            json!({"kind": kind, "key": change.row, "value": value, "version": change.cell.version.to_string()}),
        )
    }

    async fn run(&mut self, command: &Command) -> Outcome {
        if command.text("call") == "connect" {
            *self = Self { client: Some(connect(command).await?), ..Self::default() };
            return Ok(Value::Null);
        }
        let client = self.client.clone().ok_or("no client")?;
        let (name, prefix, ttl) = (command.text("name"), command.text("prefix"), command.seconds("ttl"));
        match command.text("call") {
            "watch" => {
                let options = WatchOptions::prefix(prefix).progress(Duration::from_secs(2));
                let watch = self.watch.insert(client.watch("kv", &options));
                while watch.next().await? != WatchEvent::Synced {}
            }
            "next_event" => return self.next_event().await,
            "mirror" => self.mirror.insert(client.mirror(prefix)).ready().await?,
            "mirrored" => {
                let mirror = self.mirror.as_ref().ok_or("no mirror")?;
                let keys =
                    mirror.snapshot().into_iter().map(|(key, entry)| (key, json!(shown(&entry.bytes))));
                let age = mirror.age().map(|age| age.as_secs_f64());
                return Ok(json!({"keys": Value::Object(keys.collect()), "age": age}));
            }
            "register" => {
                self.registration = Some(client.register(command.key(), command.value(), ttl).await?)
            }
            "registered" => return Ok(json!(self.registration.as_ref().map(Registration::is_registered))),
            "unregister" => self.registration.take().ok_or("no registration")?.close().await?,
            "lock" => {
                let guard = match command.0["wait"] == false {
                    true => client.try_lock(name, "", ttl).await?,
                    false => client.lock(name, "", ttl).await?,
                };
                return Ok(json!(self.guard.insert(guard).token().to_string()));
            }
            "fenced_put" => {
                let put = Transaction::new().then(BatchOp::put(command.key(), command.value()));
                self.guard.as_ref().ok_or("no lock")?.transact(&put).await?;
            }
            "mix" => return functions::mix(&client, command).await,
            "crowd" => return functions::crowd(&client, command).await,
            "transact" => return functions::run(&client, self.guard.as_ref(), command).await,
            "until_lost" => drop(self.guard.as_ref().ok_or("no lock")?.lost().await),
            "unlock" => self.guard.take().ok_or("no lock")?.release().await?,
            "campaign" => {
                let (name, key) = (name.to_owned(), command.text("key").to_owned());
                self.campaigns.spawn(async move {
                    client.campaign(&name, "", ttl, |held| lead(held, key.clone())).await
                });
            }
            "observe" => {
                let holder = self.observer.get_or_insert_with(|| client.observe(name)).next().await?;
                return Ok(json!(holder.map(|holder| holder.token.to_string())));
            }
            _ => return Box::pin(Self::on_data(&client, command)).await,
        }
        Ok(Value::Null)
    }
}

/// Returns the name that the other clients have for an error.
fn kind_of(error: &Error) -> &'static str {
    match error.status().map(|status| status.as_u16()) {
        _ if error.may_have_been_applied() => "OutcomeUnknown",
        _ if error.is_gone() => "LockLost",
        _ if error.is_transient() => "Unavailable",
        _ if error.is_invalid() => "BadInput",
        Some(401) => "Unauthorized",
        Some(403) => "Forbidden",
        Some(409) => "Refused",
        Some(412) => "Conflict",
        Some(423) => "Locked",
        Some(_) => "QuoringError",
        None => "ForeignAnswer",
    }
}

fn failure(error: &(dyn StdError + 'static)) -> Value {
    let other = if error.is::<functions::Unequal>() { "Unequal" } else { "BadInput" };
    json!({"error": error.downcast_ref().map_or(other, kind_of), "text": error.to_string()})
}

fn main() -> Outcome<()> {
    // Leases are renewed on the runtime's own threads while this one waits for a command.
    let (runtime, mut driver) = (tokio::runtime::Runtime::new()?, Driver::default());
    let _context = runtime.enter();
    for line in std::io::stdin().lines() {
        let command = Command(serde_json::from_str(&line?)?);
        let answer = match runtime.block_on(Box::pin(driver.run(&command))) {
            Ok(result) => json!({ "result": result }),
            Err(error) => failure(&*error),
        };
        println!("{answer}");
    }
    Ok(())
}
