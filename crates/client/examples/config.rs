//! Live configuration: prints the keys below `config/` whenever they change.

use quoring_client::Client;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let client = Client::from_env().build()?.discover().await?;
    let mut config = client.mirror("config/");
    config.ready().await?;
    loop {
        let settings = config.changed().await;
        let shown = settings.iter().map(|(key, entry)| format!("{key}={}", entry.bytes.escape_ascii()));
        println!("{}", shown.collect::<Vec<_>>().join(" "));
    }
}
