//! An elected job runner: of all the copies of this program, one at a time takes the next job. Give each a
//! NAME.

use std::{env, sync::Arc, time::Duration};

use quoring_client::{BatchOp, BatchReply, Client, Error, Key, LockGuard, Transaction};

async fn lead(held: Arc<LockGuard>) -> Result<(), Error> {
    let next_job = Transaction::new().then(BatchOp::add(Key::Flat("jobs/last"), 1));
    loop {
        tokio::time::sleep(Duration::from_millis(500)).await;
        let job = held.transact(&next_job).await?[0].as_ref().and_then(BatchReply::number);
        println!("job {} token {}", job.unwrap_or_default(), held.token());
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let name = env::args().nth(1).ok_or("give a NAME")?;
    let client = Client::from_env().build()?.discover().await?;
    Ok(client.campaign("jobs/runner", &name, Duration::from_secs(10), lead).await?)
}
