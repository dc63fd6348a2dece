//! The page over TLS in a real browser, which trusts the cluster's authority as a user's browser would.

use std::{
    fs,
    io::{self, Write},
    path::Path,
    process::Output,
};

use regex::Regex;
use tokio::{process::Command, time::timeout};

use super::down::Local;
use crate::harness::{Http, START, set_authority};

/// Runs a program that keeps all its files in `home`.
async fn run(home: &Path, program: &str, args: &[&str]) -> io::Result<Output> {
    let mut command = Command::new(program);
    command.args(args).current_dir(home).env_clear().env("PATH", "/usr/bin:/bin").env("HOME", home);
    timeout(START, command.kill_on_drop(true).output()).await.expect("it ends in time")
}

/// Returns the document after five seconds by the browser's own clock, and the browser's messages.
async fn browse(home: &Path, url: &str) -> String {
    let args = [
        "--headless",
        // The sandbox does not work for root or in most containers.
        "--no-sandbox",
        "--disable-gpu",
        "--disable-dev-shm-usage",
        "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
        "--virtual-time-budget=5000",
        "--dump-dom",
        url,
    ];
    let output = run(home, "chromium", &args).await.unwrap();
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

#[tokio::test]
async fn a_browser_that_trusts_the_authority_shows_the_live_page_and_follows_its_links() {
    if !["/usr/bin/chromium", "/usr/bin/certutil"].iter().all(|program| Path::new(program).exists()) {
        // Written to stderr directly: the test harness hides the output of tests that pass.
        let _ = writeln!(
            io::stderr(),
            "NOT RUN: the page in a browser needs Debian's chromium and libnss3-tools"
        );
        return;
    }
    let local = Local::new("browser", 1, 1).await;
    local.run(&["up", "--tls", "--detach", "--wait"]).await.exits(0);
    let (home, port) = (local.dir.path(), local.ports[0]);
    let url = format!("https://127.0.0.1:{port}/");
    fs::create_dir_all(home.join(".pki/nssdb")).unwrap();
    let refused = browse(home, &url).await;
    assert!(refused.contains("ERR_CERT_AUTHORITY_INVALID"), "{refused}");

    let trust = ["-d", "sql:.pki/nssdb", "-A", "-t", "C,,", "-n", "quoring", "-i", "data/tls/ca.pem"];
    let trusted = run(home, "certutil", &trust).await.unwrap();
    assert!(trusted.status.success(), "{trusted:?}");
    let page = browse(home, &url).await;
    let find =
        |pattern: &str, text: &str| Regex::new(pattern).unwrap().captures(text).expect(text)[1].to_owned();
    let link = find(r#"<a href="([^"]+)">open</a>"#, &page);
    assert_eq!(link, format!("https://127.0.0.1:{}/", local.ports[1]));

    set_authority(port, Some(&home.join("data/tls/ca.pem")));
    let metrics = Http::at(port).get("/metrics").await.is(200).text();
    let loads = find(r#"requests_total\{method="GET",route="/",status="200"\} (\d+)"#, &metrics);
    assert!(loads.parse::<u32>().unwrap() > 1 && page.contains("<body>"), "the page is not live: {page}");

    // As after a click, the browser comes to the worker from another origin.
    let start = home.join("link.html");
    fs::write(&start, format!(r#"<meta http-equiv="refresh" content="0;url={link}">"#)).unwrap();
    let page = browse(home, &format!("file://{}", start.display())).await;
    assert!(page.contains("· Quoring</title>"), "{page}");
    local.down().await;
}
