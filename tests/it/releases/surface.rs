//! Routes, parameters, JSON members, flags, settings and metrics may be added, and never removed.

use std::{collections::BTreeSet, fs, process::Command};

use quoring::runtime::metrics::METRICS;

use super::recorded::fixture;
use crate::{cli::down::Local, harness::QUORING};

#[tokio::test]
async fn everything_that_a_release_offered_is_still_there() {
    let local = Local::new("surface", 1, 1).await;
    let mut script = Command::new("python3");
    script.arg("-B").arg(fixture(".", "surface.py")).arg(QUORING).arg(local.dir.path());
    let output = script.args(local.ports.iter().map(u16::to_string)).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let mut offered: BTreeSet<_> =
        String::from_utf8(output.stdout).unwrap().lines().map(Into::into).collect();
    offered.extend(METRICS.iter().map(|metric| format!("declared {}", metric.name)));

    let releases: Vec<_> =
        fs::read_dir(fixture(".", ".")).unwrap().map(|entry| entry.unwrap().path()).collect();
    let releases: Vec<_> = releases.iter().filter(|path| path.is_dir()).collect();
    assert!(releases.len() >= 2, "{releases:?}");
    for release in releases {
        let recorded = fs::read_to_string(release.join("surface.txt")).unwrap();
        for kind in ["route", "parameter", "takes", "returns", "flag", "setting", "metric", "declared"] {
            assert!(recorded.contains(&format!("\n{kind} ")), "{release:?} has no {kind}");
        }
        let gone: Vec<_> = recorded.lines().filter(|fact| !offered.contains(*fact)).collect();
        assert!(gone.is_empty(), "{release:?} had these:\n{}", gone.join("\n"));
    }
}
