//! Puts at a fixed rate beside a join or a backup, which show what it costs the clients.

use std::process::Child;

use serde_json::{Value, json};

use super::{Sizes, nodes};
use crate::{
    Error,
    summary::Spread,
    systems::{Quoring, System as _, rest},
};

const CONNECTIONS: &str = "64";

/// A background load during a measurement.
pub(super) struct Beside {
    child: Child,
    json: std::path::PathBuf,
}

pub(super) fn puts_at_rate(sizes: &Sizes, quoring: &Quoring, keys: u64) -> Result<Beside, Error> {
    let json = quoring.dir().join("beside.json");
    let mut command = std::process::Command::new(crate::systems::binary());
    command.args(["bench", "put", "--connections", CONNECTIONS, "--warmup", "0s"]);
    command.args(["--duration", &sizes.duration, "--rate", &sizes.rate.to_string()]);
    command.args(["--keys", &keys.to_string()]).args(quoring.words()).arg("--json").arg(&json);
    let child = command.stdout(std::process::Stdio::null()).stderr(std::process::Stdio::null()).spawn()?;
    Ok(Beside { child, json })
}

impl Beside {
    /// Returns the load's figures once it has ended.
    pub(super) fn ended(&mut self) -> Result<Option<Value>, Error> {
        match self.child.try_wait()? {
            None => Ok(None),
            Some(status) if status.success() => {
                let mut result: Value = serde_json::from_slice(&std::fs::read(&self.json)?)?;
                Ok(Some(result["run"].take()))
            }
            Some(status) => Err(format!("quoring bench has ended: {status}").into()),
        }
    }

    pub(super) fn wait(&mut self) -> Result<Value, Error> {
        loop {
            if let Some(run) = self.ended()? {
                return Ok(run);
            }
            rest(nodes::LOOK_INTERVAL);
        }
    }
}

impl Drop for Beside {
    fn drop(&mut self) {
        // It has ended already, unless another step has failed.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Returns the median and the worst p99 of runs, and their failures.
pub(super) fn latency(runs: &[Value]) -> Result<Value, Error> {
    let p99 = runs.iter().filter_map(|run| run["total"]["p99_ms"].as_f64());
    let p99 = Spread::of(p99.collect()).ok_or("nothing was measured")?;
    let failed: u64 =
        runs.iter().flat_map(|run| [&run["failed"], &run["unsent"]]).filter_map(Value::as_u64).sum();
    Ok(json!({ "p99_ms": p99.median, "p99_worst_ms": p99.most, "failed": failed }))
}
