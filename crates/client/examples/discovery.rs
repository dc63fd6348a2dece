//! Service discovery: registers NAME at ADDRESS, and prints all live services whenever they change.

use std::{env, time::Duration};

use quoring_client::{Client, Key};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let (name, address) = env::args().nth(1).zip(env::args().nth(2)).ok_or("give NAME and ADDRESS")?;
    let client = Client::from_env().build()?.discover().await?;
    let key = format!("services/{name}");
    let _registration = client.register(Key::Flat(&key), address.into(), Duration::from_secs(10)).await?;
    let mut mirror = client.mirror("services/");
    loop {
        let services = mirror.changed().await;
        let shown = services.iter().map(|(key, entry)| format!("{key}={}", entry.bytes.escape_ascii()));
        println!("{}", shown.collect::<Vec<_>>().join(" "));
    }
}
