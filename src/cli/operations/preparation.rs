//! Repeats a request for as long as its split is being prepared, and shows the progress.

use std::{
    io::{self, Write as _},
    time::Duration,
};

use hyper::StatusCode;
use quoring_client::Error;
use tokio::time::{Instant, sleep};

use crate::runtime::throttle::Throttle;

/// The time without progress after which a command gives up.
const PREPARATION_STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// The pause before a request is repeated, and the time between two lines of progress.
const PREPARATION_PAUSE: Duration = Duration::from_millis(200);
const PREPARATION_LINE_INTERVAL: Duration = Duration::from_secs(5);

pub(in crate::cli) async fn wait<T>(request: impl AsyncFn() -> Result<T, Error>) -> Result<T, Error> {
    let (mut progress, mut since, lines) = (String::new(), Instant::now(), Throttle::default());
    loop {
        let error = match request().await {
            Err(error) if since.elapsed() < PREPARATION_STALL_TIMEOUT => error,
            result => return result,
        };
        if error.is_preparing() && error.to_string() != progress {
            (progress, since) = (error.to_string(), Instant::now());
        }
        // The preparation outlasts an election, and so does the command.
        let is_passing =
            error.status() == Some(StatusCode::SERVICE_UNAVAILABLE) && !error.may_have_been_applied();
        if progress.is_empty() || !is_passing {
            return Err(error);
        }
        if lines.pass_every(PREPARATION_LINE_INTERVAL).is_some() {
            // Scripts read the standard output.
            let _ = writeln!(io::stderr(), "waiting: {error}");
        }
        sleep(PREPARATION_PAUSE).await;
    }
}
