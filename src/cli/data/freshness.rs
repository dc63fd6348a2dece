//! The options that say how fresh a read must be.

use clap::{Args, ValueEnum};
use quoring_api::units;
use quoring_client::{Client, Consistency};

use crate::cli::exit::Failure;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Level {
    Linearizable,
    Stale,
    Bounded,
    Session,
}

#[derive(Debug, Args)]
pub(super) struct Freshness {
    /// Let any replica answer, even one that lags behind
    #[arg(long, conflicts_with_all = ["consistency", "max_stale", "session"])]
    stale: bool,
    /// The consistency level [default: linearizable, unless --max-stale or --session implies another level]
    #[arg(long, value_name = "LEVEL")]
    consistency: Option<Level>,
    /// Let a replica answer if it lags by at most this time, such as 500ms
    #[arg(long, value_name = "DURATION", value_parser = units::parse_duration_ms)]
    max_stale: Option<u64>,
    /// Let a replica answer if it has caught up with this session token, from a Quoring-Session header
    #[arg(long, value_name = "TOKEN", conflicts_with = "max_stale", allow_hyphen_values = true)]
    session: Option<String>,
}

impl Freshness {
    /// Returns a client that reads as the options say.
    pub(super) fn apply(&self, client: &Client) -> Result<Client, Failure> {
        let usage = |why: &str| Err(Failure::Usage(why.to_owned()));
        let level = if self.stale { Some(Level::Stale) } else { self.consistency };
        let consistency = match (level, self.max_stale, &self.session) {
            (None | Some(Level::Linearizable), None, None) => Consistency::Linearizable,
            (Some(Level::Stale), None, None) => Consistency::Stale,
            (None | Some(Level::Bounded), Some(max_stale_ms), _) => Consistency::Bounded { max_stale_ms },
            (None | Some(Level::Session), _, Some(token)) => {
                let session = client.resume_session(token);
                return session.map_or_else(|error| usage(&error.to_string()), |s| Ok(Client::clone(&s)));
            }
            (Some(Level::Bounded), ..) => return usage("--consistency bounded needs --max-stale DURATION"),
            (Some(Level::Session), ..) => return usage("--consistency session needs --session TOKEN"),
            (_, Some(_), _) => return usage("--max-stale goes only with --consistency bounded"),
            (_, _, Some(_)) => return usage("--session goes only with --consistency session"),
        };
        Ok(client.with_consistency(consistency))
    }
}
