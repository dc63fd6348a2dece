//! The commands of the benchmark.

use std::time::{Duration, Instant};

use http_body_util::{BodyExt as _, Full};
use hyper_util::{client::legacy, rt::TokioExecutor};
use quoring_client::{
    Bytes, Client, Key, ListOptions, Names, WatchEvent, WatchOptions,
    http::{Method, Request},
    serde_json::json,
};
use tokio::task::JoinSet;

use super::{Command, Outcome};

const KEYS: usize = 1000;
const VALUE: Bytes = Bytes::from_static(&[b'x'; 256]);

pub(super) async fn run(client: &Client, command: &Command) -> Outcome {
    let (prefix, mut count) = (command.text("prefix"), 0_u64);
    match command.text("call") {
        "rate" => return Ok(json!(rate(client, command).await?)),
        "drain_list" => {
            let mut list = client.list_keys(&ListOptions::new(&Names::prefix(prefix)).values(true));
            while list.next().await?.is_some() {
                count += 1;
            }
        }
        "drain_watch" => {
            let mut watch = client.watch("kv", &WatchOptions::prefix(prefix).snapshot());
            while watch.next().await? != WatchEvent::Synced {
                count += 1;
            }
        }
        other => return Err(format!("there is no command {other}").into()),
    }
    Ok(json!(count))
}

/// Returns the requests a second that some callers make, through the client or through bare hyper.
async fn rate(client: &Client, command: &Command) -> Outcome<f64> {
    let (is_put, is_bare) = (command.text("op") == "put", command.text("by") == "bare");
    let bare = legacy::Client::builder(TokioExecutor::new()).build_http::<Full<Bytes>>();
    let (began, duration): (_, Duration) = (Instant::now(), command.seconds("seconds"));
    let mut callers = JoinSet::<Result<usize, Box<dyn std::error::Error + Send + Sync>>>::new();
    for caller in 0..command.0["callers"].as_u64().unwrap_or(1) as usize {
        let (client, bare) = (client.clone(), bare.clone());
        callers.spawn(async move {
            let mut count = 0;
            while began.elapsed() < duration {
                let key = format!("bench/{}", (caller * 61 + count) % KEYS);
                if is_bare {
                    let mut request = Request::builder()
                        .uri(format!("{}/kv/{key}", client.server()))
                        .header("prefer", "handling=strict");
                    if is_put {
                        request = request.method(Method::PUT);
                        request = request.header("idempotency-key", rand::random::<u128>().to_string());
                    }
                    let body = Full::new(if is_put { VALUE } else { Bytes::new() });
                    let response = bare.request(request.body(body)?).await?;
                    assert_eq!(response.status(), 200);
                    response.into_body().collect().await?;
                } else if is_put {
                    client.put(Key::Flat(&key), VALUE).await?;
                } else {
                    client.get(Key::Flat(&key)).await?;
                }
                count += 1;
            }
            Ok(count)
        });
    }
    let counts = callers.join_all().await.into_iter().sum::<Result<usize, _>>();
    Ok(counts.map_err(|error| error.to_string())? as f64 / began.elapsed().as_secs_f64())
}
