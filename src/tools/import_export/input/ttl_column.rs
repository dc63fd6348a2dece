//! The field that `--ttl-column` names, in records and in cells.

use quoring_api::units;

use super::record::{Field, Options, Value, Warn};
use crate::{
    runtime::clock::Clock,
    tools::import_export::{
        cell::{Cell, Expiry},
        error::Error,
    },
};

/// From here on, a number is a Unix time in seconds (2001), and no TTL (31 years).
const FIRST_UNIX_SECOND: f64 = 1e9;

pub(super) struct TtlColumn {
    /// `None` without the option.
    pub(super) name: Option<String>,
    now_ms: u64,
    was_met: bool,
}

impl TtlColumn {
    pub(super) fn new(options: &Options) -> Self {
        Self { name: options.ttl_column.clone(), now_ms: Clock::system().wall().0, was_met: false }
    }

    pub(super) fn is(&self, name: &str) -> bool {
        self.name.as_deref() == Some(name)
    }

    /// Returns the expiry of the record that has these fields.
    pub(super) fn expiry(&mut self, fields: &[Field<'_>]) -> Result<Option<Expiry>, Error> {
        let Some(field) = fields.iter().find(|field| self.is(field.name)) else { return Ok(None) };
        self.was_met = true;
        let (Value::Text(text) | Value::Json(text)) = &field.value else { return Ok(None) };
        let checked = parse_expiry(text.trim()).and_then(|expiry| {
            Cell { expiry, ..Cell::flat("-".into(), "") }.check(self.now_ms).map(|()| expiry)
        });
        checked.map_err(|why| Error::Invalid(field.place, format!("'{:.200}': {why}", field.name)))
    }

    /// Warns if the whole input lacked the field.
    pub(super) fn finish(self, warn: Warn<'_>) {
        if let Some(name) = self.name.filter(|_| !self.was_met) {
            warn(format!("no record has the field '{name}' of --ttl-column, so nothing expires"));
        }
    }
}

/// Parses the field. For a key that never expires, Redis writes -1, and memcached and Cassandra take 0.
/// pandas writes 60.0 for 60.
fn parse_expiry(text: &str) -> Result<Option<Expiry>, String> {
    let expiry = match text.parse::<f64>().ok().filter(|number| number.is_finite()) {
        _ if text.is_empty() => return Ok(None),
        Some(-1.0 | 0.0) => return Ok(None),
        Some(ms) if ms >= 1e3 * FIRST_UNIX_SECOND => Some(Expiry::At(ms as u64)),
        Some(seconds) if seconds >= FIRST_UNIX_SECOND => Some(Expiry::At((seconds * 1e3).round() as u64)),
        Some(seconds) => Some(Expiry::After((seconds * 1e3).round() as u64)),
        None => units::parse_duration_ms(text)
            .ok()
            .map(Expiry::After)
            .or_else(|| parse_time_ms(text).map(Expiry::At)),
    };
    expiry.map(Some).ok_or_else(|| {
        format!(
            "'{text:.200}' is no expiry; use seconds, a TTL such as 30m, or a time with its zone, such as \
             2030-01-31T12:00:00Z"
        )
    })
}

/// Parses a time with a zone. DuckDB and PostgreSQL leave out the minutes of an offset, as in `+00`.
fn parse_time_ms(text: &str) -> Option<u64> {
    units::parse_time_ms(text).or_else(|| units::parse_time_ms(&format!("{text}:00")))
}
