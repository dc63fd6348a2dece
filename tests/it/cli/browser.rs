//! The console over TLS in a real browser. The steps are in `tests/console`.

use std::{fs, path::Path, process::Stdio, time::Duration};

use tokio::{process::Command, time::timeout};

use super::down::Local;
use crate::harness::{QUORING, ROOT, Spec, not_run};

/// Each step has a deadline of its own; this one ends a browser that hangs.
const TOUR_TIMEOUT: Duration = Duration::from_secs(600);

#[tokio::test]
#[ignore = "needs Chromium: .ci/run"]
async fn an_operator_uses_every_view_of_the_console() {
    tour("browser", "tour.py", [None; 4]).await;
}

#[tokio::test]
#[ignore = "needs Chromium: .ci/run"]
async fn an_operator_sees_the_zones_in_the_console() {
    tour("browser-zones", "zones.py", ["west", "__proto__", "<img src=x>", "west"].map(Some)).await;
}

/// Runs a script against a new cluster, whose nodes have these zones.
async fn tour(name: &str, script: &str, zones: [Option<&str>; 4]) {
    if !["/usr/bin/chromium", "/usr/bin/certutil"].iter().all(|program| Path::new(program).exists()) {
        return not_run("the console needs Debian's chromium and libnss3-tools");
    }
    let local = Local::new(name, 0, zones.len()).await;
    let spec = Spec { settings: "ping_interval = '500ms'\ninactive_after = '3s'", ..Spec::default() };
    let mut config = spec.toml(&[], &[], &local.ports);
    for (port, zone) in local.ports.iter().zip(zones).filter_map(|(port, zone)| Some((port, zone?))) {
        config = config.replace(&format!("port = {port}\n"), &format!("port = {port}\nzone = '{zone}'\n"));
    }
    fs::write(local.dir.path().join("cluster.toml"), config).unwrap();
    local.run(&["up", "--tls", "--detach", "--wait"]).await.exits(0);

    let root = Path::new(ROOT);
    let mut tour = Command::new("setpriv");
    tour.args(["--pdeathsig", "KILL", "--"]);
    tour.args([root.join(".ci/tools/playwright"), root.join("tests/console").join(script)]).arg(QUORING);
    tour.current_dir(local.dir.path()).kill_on_drop(true);
    // A file keeps the steps of a tour that does not end.
    let steps = local.dir.path().join("tour.txt");
    let tour = tour.stdout(fs::File::create(&steps).unwrap()).stderr(Stdio::piped()).spawn().unwrap();
    let output = timeout(TOUR_TIMEOUT, tour.wait_with_output()).await;
    println!("{}", fs::read_to_string(steps).unwrap());
    let output = output.expect("it ends in time").unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    local.down().await;
}
