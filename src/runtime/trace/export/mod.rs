//! Sends the spans of requests to an OpenTelemetry collector, in a build with the feature `otlp`.

#[cfg(feature = "otlp")]
mod otlp;
mod report;
mod settings;

use std::sync::Arc;

pub use self::report::{Exporter, Report};

/// Returns a warning if the environment asks for spans and this build cannot send them. That is no error:
/// platforms set these variables for all programs alike.
pub fn warning() -> Option<String> {
    let variable = settings::asked_by(&settings::environment).filter(|_| !cfg!(feature = "otlp"))?;
    Some(format!(
        "{variable} is set, but this binary sends no spans: build it with 'cargo build --release --features \
         otlp', or set OTEL_SDK_DISABLED=true"
    ))
}

/// Starts the exporter of the node at this address, if the environment asks for one.
#[cfg_attr(not(feature = "otlp"), expect(unused_variables))]
pub fn start(node: &str) -> anyhow::Result<Option<Arc<dyn Exporter>>> {
    #[cfg(feature = "otlp")]
    if settings::asked_by(&settings::environment).is_some() {
        return Ok(Some(Arc::new(otlp::Otlp::start(node)?)));
    }
    if let Some(warning) = warning() {
        tracing::warn!("{warning}");
    }
    Ok(None)
}
