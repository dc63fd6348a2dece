//! The query of a URL: `name=value` pairs, percent-encoded, where `+` is a space (as every client library
//! writes it). Parameters that a route does not use are ignored, except for [`dry_run`] and those that
//! `routing/mistaken.rs` refuses.

use std::{borrow::Cow, time::Duration};

use quoring_api::{
    command::{MAX_NAME_BYTES, Timestamp},
    units,
};
use quoring_core::config::Address;

use super::names::{check_name, percent_decode};
use crate::{
    cluster::router::{Consistency, across::session::Promise},
    http::{
        error::Problem,
        limits::{DEFAULT_PAGE_ROWS, MAX_PAGE_ROWS, MAX_PROGRESS, MAX_TTL_MS, MAX_WAIT, MIN_PROGRESS},
    },
};

/// The parameters of a request.
pub(crate) struct Params<'a>(Vec<(Cow<'a, str>, Cow<'a, str>)>);

impl<'a> Params<'a> {
    /// Splits and decodes a query, the part of a URL after the `?`.
    pub(crate) fn parse(query: Option<&'a str>) -> Result<Self, Problem> {
        let mut pairs = Vec::new();
        for pair in query.unwrap_or("").split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            pairs.push((decode(name)?, decode(value)?));
        }
        Ok(Self(pairs))
    }

    /// Returns the value of a parameter, which may be given only once.
    pub(crate) fn get(&self, name: &str) -> Result<Option<&str>, Problem> {
        let mut values = self.0.iter().filter(|(given, _)| given == name).map(|(_, value)| value.as_ref());
        match (values.next(), values.next()) {
            (_, Some(_)) => Err(Problem::invalid(format!("the parameter '{name}' is specified twice"))),
            (value, None) => Ok(value),
        }
    }

    /// Returns the value of a parameter that must be given.
    pub(crate) fn required(&self, name: &str) -> Result<&str, Problem> {
        self.get(name)?.ok_or_else(|| Problem::invalid(format!("the parameter '{name}' is missing")))
    }

    /// Returns `ttl`, the time to live in milliseconds.
    pub(crate) fn ttl_ms(&self) -> Result<Option<u64>, Problem> {
        self.get("ttl")?.map(parse_ttl_ms).transpose()
    }

    /// Returns `wait`, the time for which a request may wait.
    pub(crate) fn wait(&self) -> Result<Option<Duration>, Problem> {
        let Some(text) = self.get("wait")? else { return Ok(None) };
        let ms = if text == "0" { Ok(0) } else { units::parse_duration_ms(text) };
        let ms = ms.map_err(|error| Problem::invalid(format!("'wait': {error}")))?;
        let wait = Some(Duration::from_millis(ms)).filter(|wait| *wait <= MAX_WAIT);
        wait.map(Some).ok_or_else(|| Problem::invalid("'wait' must be at most 10m"))
    }

    /// Returns `progress`, the longest time for which a stream may be silent.
    pub(crate) fn progress(&self) -> Result<Option<Duration>, Problem> {
        let Some(text) = self.get("progress")? else { return Ok(None) };
        let interval = units::parse_duration_ms(text).ok().map(Duration::from_millis);
        let interval = interval.filter(|interval| (MIN_PROGRESS..=MAX_PROGRESS).contains(interval));
        interval
            .map(Some)
            .ok_or_else(|| Problem::invalid("'progress' must be from 1s to 5m, such as ?progress=30s"))
    }

    /// Returns `expires_at`.
    pub(crate) fn expires_at(&self) -> Result<Option<Timestamp>, Problem> {
        // The `+` of an offset that was not encoded has become a space.
        let parse = |text: &str| match text.rsplit_once(' ') {
            Some((time, offset)) => {
                parse_expires_at(text).or_else(|_| parse_expires_at(&format!("{time}+{offset}")))
            }
            None => parse_expires_at(text),
        };
        self.get("expires_at")?.map(parse).transpose()
    }

    /// Returns `ttl`, which must be given, for a cell that exists: see [`parse_new_ttl_ms`].
    pub(crate) fn new_ttl_ms(&self) -> Result<Option<u64>, Problem> {
        parse_new_ttl_ms(self.required("ttl")?)
    }

    /// Returns `consistency`, or its default. A read with a [`Params::promise`] begins as a stale one, and
    /// its backend keeps the promise.
    pub(crate) fn consistency(&self) -> Result<Consistency, Problem> {
        match self.get("consistency")? {
            None | Some("linearizable") => Ok(Consistency::Linearizable),
            Some("stale" | "bounded" | "session") => Ok(Consistency::Stale),
            Some(_) => Err(Problem::invalid(
                "'consistency' must be 'linearizable' (the default), 'bounded', 'session' or 'stale'",
            )),
        }
    }

    /// Returns the promise of a bounded read or a session read.
    pub(crate) fn promise(&self) -> Result<Option<Promise>, Problem> {
        match self.get("consistency")? {
            Some("bounded") => {
                let missing = "'consistency=bounded' needs 'max_stale', such as max_stale=500ms";
                let text = self.get("max_stale")?.ok_or_else(|| Problem::invalid(missing))?;
                let max_stale_ms = units::parse_duration_ms(text)
                    .map_err(|error| Problem::invalid(format!("'max_stale': {error}")))?;
                Ok(Some(Promise::Bounded { max_stale_ms }))
            }
            // Such a read may be older than the caller means to allow.
            Some("stale" | "session") if self.get("max_stale")?.is_some() => {
                Err(Problem::invalid("'max_stale' has an effect only with 'consistency=bounded'"))
            }
            Some("session") => Ok(Some(Promise::Session)),
            _ => Ok(None),
        }
    }

    /// Returns `limit`, the number of rows, or of columns of a row, in a page; `None` if it is not given.
    pub(crate) fn limit(&self) -> Result<Option<u32>, Problem> {
        self.limit_with_default(DEFAULT_PAGE_ROWS)
    }

    /// Works as [`Self::limit`], for a route whose refusal names another default.
    pub(crate) fn limit_with_default(&self, default: u32) -> Result<Option<u32>, Problem> {
        let Some(text) = self.get("limit")? else { return Ok(None) };
        match text.parse::<u32>() {
            Ok(limit) if (1..=MAX_PAGE_ROWS).contains(&limit) && text.bytes().all(|b| b.is_ascii_digit()) => {
                Ok(Some(limit))
            }
            _ => Err(Problem::invalid(format!(
                "'limit' must be 1 to {MAX_PAGE_ROWS}; the default is {default}"
            ))),
        }
    }

    /// Returns `values`: whether values are wanted besides names and versions.
    pub(crate) fn values(&self) -> Result<bool, Problem> {
        match self.get("values")? {
            None | Some("true") => Ok(true),
            Some("false") => Ok(false),
            Some(_) => Err(Problem::invalid("'values' must be 'true' (the default) or 'false'")),
        }
    }

    /// Returns `after` for a list that only ascends. With `reverse`, the caller expects the names on the
    /// other side. `reverse` alone is ignored, as released nodes do.
    pub(crate) fn ascending_after(&self) -> Result<Option<&str>, Problem> {
        if self.get("after")?.is_some() && self.flag("reverse")? {
            return Err(Problem::invalid(
                "this list only ascends, so 'after' cannot be combined with 'reverse'",
            ));
        }
        self.bound("after")
    }

    /// Returns a parameter that is `true`, or `false` by default.
    pub(crate) fn flag(&self, name: &str) -> Result<bool, Problem> {
        match self.get(name)? {
            None | Some("false") => Ok(false),
            Some("true") => Ok(true),
            Some(_) => Err(Problem::invalid(format!("'{name}' must be 'true' or 'false' (the default)"))),
        }
    }

    /// Returns a parameter that bounds names; an empty one counts as not given.
    pub(crate) fn bound(&self, name: &str) -> Result<Option<&str>, Problem> {
        let bound = self.get(name)?.filter(|value| !value.is_empty());
        if let Some(value) = bound {
            check_name(value).map_err(|problem| Problem::invalid(format!("'{name}': {}", problem.detail)))?;
        }
        Ok(bound)
    }

    /// Works as [`Self::bound`] for a place between names. The place behind a name is that name and a zero
    /// byte, even if the name has the greatest length.
    pub(crate) fn boundary(&self, name: &str) -> Result<Option<&str>, Problem> {
        let boundary = self.get(name)?.filter(|value| !value.is_empty());
        match boundary.and_then(|value| value.strip_suffix('\0')) {
            Some(before) if before.len() == MAX_NAME_BYTES => Ok(boundary),
            _ => self.bound(name),
        }
    }
}

/// Parses the end of a cell's life, as answers show it.
pub(crate) fn parse_expires_at(text: &str) -> Result<Timestamp, Problem> {
    units::parse_time_ms(text).map(Timestamp).ok_or_else(|| {
        Problem::invalid(
            "'expires_at' must be a time such as 2030-01-31T12:00:00Z or 2030-01-31T13:00:00+01:00; a \
             duration is a 'ttl'",
        )
    })
}

/// Returns the TTL of a value that is written `now`, and ends after `ttl_ms` or at `expires_at`, whichever is
/// first. One of zero replaces the old value, and leaves none.
pub(crate) fn ttl_until(ttl_ms: Option<u64>, expires_at: Timestamp, now: Timestamp) -> u64 {
    expires_at.0.saturating_sub(now.0).min(ttl_ms.unwrap_or(MAX_TTL_MS))
}

/// Returns the names in a query that can be decoded. A second `?` counts as the `&` that was meant.
pub(crate) fn names(query: &str) -> impl Iterator<Item = Cow<'_, str>> {
    pairs(query, &['&', '?']).map(|(name, _)| name)
}

/// Returns the names in a query that can be decoded, each with its raw value.
pub(crate) fn pairs<'a>(
    query: &'a str,
    separators: &'a [char],
) -> impl Iterator<Item = (Cow<'a, str>, &'a str)> {
    let pairs = query.split(separators).filter(|pair| !pair.is_empty());
    let split = pairs.map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    split.filter_map(|(name, value)| Some((decode(name).ok()?, value)))
}

/// Returns `dry_run`, whatever else a query has. The spellings of other APIs are refused: to ignore them
/// would be to act.
pub(crate) fn dry_run(query: &str) -> Result<bool, Problem> {
    let is_meant =
        |name: &str| ["dry_run", "dry-run", "dryrun"].iter().any(|known| name.eq_ignore_ascii_case(known));
    let pairs = query.split(['&', '?']).map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    let mut meant = pairs.filter(|(name, _)| decode(name).is_ok_and(|name| is_meant(&name)));
    match (meant.next(), meant.next()) {
        (None | Some(("dry_run", "false")), None) => Ok(false),
        (Some(("dry_run", "true")), None) => Ok(true),
        _ => Err(Problem::invalid("write dry_run=true or dry_run=false, once; nothing was done")),
    }
}

/// Parses the new time to live of a cell that exists, in milliseconds; `none` removes the one that it has.
pub(crate) fn parse_new_ttl_ms(text: &str) -> Result<Option<u64>, Problem> {
    match text {
        "none" => Ok(None),
        _ => parse_ttl_ms(text).map(Some),
    }
}

/// Parses a time to live, in milliseconds.
pub(crate) fn parse_ttl_ms(text: &str) -> Result<u64, Problem> {
    match units::parse_duration_ms(text) {
        Ok(0) => Err(Problem::invalid("a 'ttl' of 0 would expire at once; to remove a value, use DELETE")),
        Ok(ms) if ms > MAX_TTL_MS => {
            Err(Problem::invalid("a 'ttl' must be at most 100 years; omit it to keep the value forever"))
        }
        Ok(ms) => Ok(ms),
        Err(error) => Err(Problem::invalid(format!("'ttl': {error}"))),
    }
}

fn decode(text: &str) -> Result<Cow<'_, str>, Problem> {
    let invalid = || Problem::invalid("the query is not percent-encoded UTF-8; encode a '%' as %25");
    if text.contains('+') {
        let spaced = text.replace('+', " ");
        Ok(Cow::Owned(percent_decode(&spaced).ok_or_else(invalid)?.into_owned()))
    } else {
        percent_decode(text).ok_or_else(invalid)
    }
}

/// Returns `HOST:PORT` as a person has written it, if it is an [`Address`].
pub(crate) fn host_and_port(text: &str) -> Result<String, Problem> {
    match text.parse::<Address>() {
        Ok(_) => Ok(text.to_owned()),
        Err(_) => Err(Problem::invalid("'addr' must be HOST:PORT, such as 10.0.0.7:8001 or [::1]:8001")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pairs_are_decoded_and_others_ignored() {
        let params = Params::parse(Some("a=1%262&&b=x+y%2Bz&c&d=&e=f=g&%61b=z")).unwrap();
        for (name, value) in [("a", "1&2"), ("b", "x y+z"), ("c", ""), ("d", ""), ("e", "f=g"), ("ab", "z")] {
            assert_eq!(params.get(name).unwrap(), Some(value), "{name}");
        }
        assert_eq!(params.get("A").unwrap(), None);
        assert!(params.required("nothing").is_err());
        assert_eq!(Params::parse(None).unwrap().get("a").unwrap(), None);
    }

    #[test]
    fn a_parameter_given_twice_or_badly_encoded_is_refused() {
        assert!(Params::parse(Some("a=1&a=1")).unwrap().get("a").is_err());
        for query in ["a=%", "%zz=1", "a=%ff"] {
            assert!(Params::parse(Some(query)).is_err(), "{query}");
        }
    }

    #[test]
    fn limits_are_numbers_in_bounds() {
        let limit = |text: &str| Params::parse(Some(text)).unwrap().limit();
        assert_eq!(limit("").unwrap(), None);
        assert_eq!(limit("limit=1").unwrap(), Some(1));
        assert_eq!(limit("limit=10000").unwrap(), Some(10_000));
        for bad in ["limit=", "limit=0", "limit=10001", "limit=-1", "limit=%2B5", "limit=1e3", "limit=x"] {
            assert!(limit(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_ttl_is_a_duration_of_some_length() {
        let ttl = |text: &str| Params::parse(Some(text)).unwrap().ttl_ms();
        assert_eq!(ttl("").unwrap(), None);
        assert_eq!(ttl("ttl=500ms").unwrap(), Some(500));
        assert_eq!(ttl("ttl=2h").unwrap(), Some(7_200_000));
        for bad in
            ["ttl=", "ttl=30", "ttl=0s", "ttl=-1s", "ttl=1y", "ttl=999999999h", "ttl=99999999999999999999s"]
        {
            assert!(ttl(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn the_plus_of_an_offset_need_not_be_encoded() {
        for time in ["1970-01-01T02:00:00+01:00", "1970-01-01T02:00:00%2B01:00", "1970-01-01+01:00:00Z"] {
            let query = format!("expires_at={time}");
            assert_eq!(Params::parse(Some(&query)).unwrap().expires_at(), Ok(Some(Timestamp(3_600_000))));
        }
    }

    #[test]
    fn consistency_is_one_of_its_words() {
        let consistency = |text: &str| Params::parse(Some(text)).unwrap().consistency();
        assert_eq!(consistency("").unwrap(), Consistency::Linearizable);
        assert_eq!(consistency("consistency=stale").unwrap(), Consistency::Stale);
        assert!(consistency("consistency=Stale").is_err());
        assert!(consistency("consistency=").is_err());
    }

    #[test]
    fn hosts_come_with_ports() {
        for good in ["localhost:8001", "10.0.0.7:1", "[::1]:65535", "db-1.example.org:80"] {
            assert_eq!(host_and_port(good).unwrap(), good);
        }
        for bad in [
            "",
            ":80",
            "localhost",
            "localhost:",
            "localhost:0",
            "::1:80",
            "[::1]",
            "[x]:80",
            "a b:80",
            "http://a:80",
        ] {
            assert!(host_and_port(bad).is_err(), "{bad}");
        }
    }
}
