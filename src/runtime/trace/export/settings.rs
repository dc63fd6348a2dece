//! OpenTelemetry's environment variables. Its SDK reads most of them, but falls back to a default without a
//! word where it cannot use one, so they are checked here first.

#![cfg_attr(not(feature = "otlp"), allow(dead_code))]

use std::time::Duration;

use anyhow::{Context as _, ensure};

use crate::runtime::trace::timeline::MAX_SPANS_PER_REQUEST;

/// Default number of spans that wait for the collector. A request has about ten.
const DEFAULT_QUEUED_SPANS: usize = 16_384;

/// The greatest count, or number of milliseconds, in a variable.
const MAX_OTEL_NUMBER: usize = 1_000_000;

/// Looks up a variable.
type Variables<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Returns a variable of this process. An empty one counts as not set, as the specification says.
pub(super) fn environment(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Returns the name and value of an option of the exporter. The one for traces takes precedence.
fn option(get: Variables<'_>, suffix: &str) -> Option<(String, String)> {
    let names = ["TRACES_", ""].map(|signal| format!("OTEL_EXPORTER_OTLP_{signal}{suffix}"));
    names.into_iter().find_map(|name| get(&name).map(|value| (name, value)))
}

/// Returns the name of the variable that asks for spans, if one does.
pub(super) fn asked_by(get: Variables<'_>) -> Option<String> {
    let is = |name, value: &str| get(name).is_some_and(|set| set.eq_ignore_ascii_case(value));
    if is("OTEL_SDK_DISABLED", "true") || is("OTEL_TRACES_EXPORTER", "none") {
        return None;
    }
    let exporter = get("OTEL_TRACES_EXPORTER").map(|_| "OTEL_TRACES_EXPORTER".to_owned());
    option(get, "ENDPOINT").map(|(name, _)| name).or(exporter)
}

/// How spans are gathered.
#[derive(Debug, Clone, Copy)]
pub(super) struct Batching {
    pub(super) queue_spans: usize,
    pub(super) batch_spans: usize,
    /// How long a span waits for a full batch.
    pub(super) delay: Duration,
    /// Time limit of a batch, with its retries.
    pub(super) timeout: Duration,
}

/// Checks the variables. An error shows no value, as a URL may hold a password.
pub(super) fn read(get: Variables<'_>) -> anyhow::Result<Batching> {
    if let Some((name, url)) = option(get, "ENDPOINT") {
        ensure!(
            url.parse::<http::Uri>().is_ok_and(|url| url.scheme_str() == Some("http")),
            "{name} must be an http:// URL, such as http://localhost:4318; to reach an https:// one, run a \
             collector beside the node"
        );
    }
    let named = |name: &str| get(name).map(|value| (name.to_owned(), value));
    for (variable, only) in [
        (named("OTEL_TRACES_EXPORTER"), "otlp"),
        (option(get, "PROTOCOL"), "http/protobuf"),
        (option(get, "COMPRESSION"), "none"),
    ] {
        if let Some((name, value)) = variable {
            ensure!(value.eq_ignore_ascii_case(only), "{name} must be {only}, or not set");
        }
    }
    if let Some(sampler) = get("OTEL_TRACES_SAMPLER") {
        let root = sampler.strip_prefix("parentbased_").unwrap_or(&sampler);
        ensure!(
            matches!(root, "always_on" | "always_off" | "traceidratio"),
            "OTEL_TRACES_SAMPLER must be always_on, always_off or traceidratio, or one of them after parentbased_"
        );
    }
    let is_ratio = |text: String| text.parse::<f64>().is_ok_and(|ratio| (0.0..=1.0).contains(&ratio));
    ensure!(get("OTEL_TRACES_SAMPLER_ARG").is_none_or(is_ratio), "OTEL_TRACES_SAMPLER_ARG must be 0 to 1");
    let number = |variable: Option<(String, String)>, default: usize| {
        let Some((name, value)) = variable else { return Ok(default) };
        let number = value.parse().ok().filter(|number| (1..=MAX_OTEL_NUMBER).contains(number));
        number.with_context(|| format!("{name} must be a number from 1 to {MAX_OTEL_NUMBER}, without a unit"))
    };
    number(option(get, "TIMEOUT"), 0)?;
    let queue_spans = number(named("OTEL_BSP_MAX_QUEUE_SIZE"), DEFAULT_QUEUED_SPANS)?;
    ensure!(
        queue_spans > MAX_SPANS_PER_REQUEST,
        "OTEL_BSP_MAX_QUEUE_SIZE must be more than {MAX_SPANS_PER_REQUEST}, to hold the spans of a request"
    );
    // The other defaults are the specification's.
    Ok(Batching {
        queue_spans,
        batch_spans: number(named("OTEL_BSP_MAX_EXPORT_BATCH_SIZE"), 512)?,
        delay: Duration::from_millis(number(named("OTEL_BSP_SCHEDULE_DELAY"), 5_000)? as u64),
        timeout: Duration::from_millis(number(named("OTEL_BSP_EXPORT_TIMEOUT"), 30_000)? as u64),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(pairs: &str) -> impl Fn(&str) -> Option<String> {
        move |name| {
            let mut pairs = pairs.split(' ').filter_map(|pair| pair.split_once('='));
            pairs.find(|(known, _)| name == format!("OTEL_{known}")).map(|(_, value)| value.into())
        }
    }

    #[test]
    fn spans_are_sent_only_on_request() {
        for (pairs, asks) in [
            ("SERVICE_NAME=x", false),
            ("TRACES_EXPORTER=otlp", true),
            ("EXPORTER_OTLP_TRACES_ENDPOINT=x", true),
            ("EXPORTER_OTLP_ENDPOINT=x SDK_DISABLED=TRUE", false),
            ("EXPORTER_OTLP_ENDPOINT=x TRACES_EXPORTER=none", false),
        ] {
            assert_eq!(asked_by(&set(pairs)).is_some(), asks, "{pairs}");
        }
    }

    #[test]
    fn an_unusable_variable_is_named() {
        read(&set("EXPORTER_OTLP_PROTOCOL=grpc EXPORTER_OTLP_TRACES_PROTOCOL=http/protobuf")).unwrap();
        for pair in [
            "EXPORTER_OTLP_ENDPOINT=collector:4318",
            "EXPORTER_OTLP_ENDPOINT=https://me:secret@collector",
            "EXPORTER_OTLP_PROTOCOL=grpc",
            "EXPORTER_OTLP_TIMEOUT=5s",
            "TRACES_SAMPLER=ratio",
            "TRACES_SAMPLER_ARG=5%",
            "BSP_MAX_QUEUE_SIZE=9",
        ] {
            let (name, value) = pair.split_once('=').unwrap();
            let error = read(&set(pair)).unwrap_err().to_string();
            assert!(error.contains(name) && !error.contains(&format!(" {value}")), "{error}");
        }
    }
}
