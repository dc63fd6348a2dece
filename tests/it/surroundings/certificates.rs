//! Certificates and keys as OpenSSL makes them.

use std::{fs, path::Path, process::Command};

use crate::harness::{HEAL, Process, Workdir, eventually, free_port, quoring};

fn openssl(dir: &Path, line: &str) {
    let made = Command::new("openssl").args(line.split(' ')).current_dir(dir).output().unwrap();
    assert!(made.status.success(), "{made:?}");
}

/// Makes `NAME.pem` and `NAME.key`: an authority, unless its name begins with `node`.
fn make(dir: &Path, name: &str, curve: &str, days: u32, issuer: Option<&str>) {
    let mut line = format!("req -x509 -newkey ec -pkeyopt ec_paramgen_curve:{curve} -nodes -days {days}");
    line +=
        &format!(" -keyout {name}.key -out {name}.pem -subj /CN={}", name.trim_end_matches(char::is_numeric));
    line.extend(issuer.map(|issuer| format!(" -CA {issuer}.pem -CAkey {issuer}.key")));
    if name.starts_with("node") {
        line += " -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE";
    }
    openssl(dir, &line);
}

/// Joins files as Notepad saves them: with a mark, CRLF, and no last line end.
fn join(dir: &Path, into: &str, names: &[&str]) {
    let read = |name: &&str| fs::read_to_string(dir.join(format!("{name}.pem"))).unwrap();
    let saved = names.iter().map(read).map(|pem| format!("\u{feff}{}", pem.trim().replace('\n', "\r\n")));
    fs::write(dir.join(into), saved.collect::<String>()).unwrap();
}

fn serve(port: u16, [cert, key, ca]: [&str; 3]) -> Vec<String> {
    let line = format!("serve {port} --no-persistence --tls-cert {cert} --tls-key {key} --tls-ca {ca}");
    line.split(' ').map(str::to_owned).collect()
}

#[tokio::test]
async fn the_first_end_on_the_way_to_the_authority_counts() {
    let work = Workdir::new("chains");
    let dir = work.path();
    // The first root has the name of the second one, and has signed nothing.
    for (name, days, issuer) in [("root1", 2, None), ("root2", 9, None), ("middle", 5, Some("root2"))] {
        make(dir, name, "P-256", days, issuer);
    }
    make(dir, "node1", "P-256", 365, Some("middle"));
    make(dir, "node2", "P-256", 365, Some("root2"));
    join(dir, "chain", &["node1", "middle"]);
    join(dir, "first", &["root2", "root1"]);
    join(dir, "last", &["root1", "root2"]);
    make(dir, "late", "P-256", 365, Some("root2"));
    make(dir, "node3", "P-256", 365, Some("late"));
    join(dir, "both", &["late", "root2"]);
    for (files, warning) in [
        (["node3.pem", "node3.key", "both"], "CN=root of the node's TLS certificate expires in 8 days"),
        (["chain", "node1.key", "first"], "CN=middle of the node's TLS certificate expires in 4 days"),
        (["node2.pem", "node2.key", "last"], "CN=root of the node's TLS certificate expires in 8 days"),
    ] {
        let port = free_port();
        let _node = Process::quoring(&serve(port, files), dir, &dir.join("log")).unwrap();
        let health = format!("health --wait 1m --ca {} --server https://127.0.0.1:{port}", files[2]);
        eventually("it warns", HEAL, async || {
            let said = quoring(dir, &health.split(' ').collect::<Vec<_>>()).await.exits(0).stdout;
            if said.contains(warning) { Ok(()) } else { Err(said) }
        })
        .await;
    }

    quoring(dir, &["cert", "ca", "--days", "30"]).await.exits(0);
    assert!(
        quoring(dir, &["cert", "node", "a"])
            .await
            .exits(0)
            .stderr
            .contains("outlives its authority by 335 days")
    );
    assert_eq!(quoring(dir, &["cert", "client", "b", "--days", "30"]).await.exits(0).stderr, "");
}

#[tokio::test]
async fn what_cannot_be_used_gets_a_sentence() {
    let work = Workdir::new("odd-certificates");
    let dir = work.path();
    make(dir, "root", "P-256", 9, None);
    make(dir, "large", "P-521", 9, None);
    for (name, curve, issuer) in
        [("node", "P-256", "root"), ("node1", "P-521", "root"), ("node2", "P-256", "large")]
    {
        make(dir, name, curve, 9, Some(issuer));
    }
    openssl(dir, "pkey -in node.key -aes128 -passout pass:secret -out new-style.key");
    openssl(dir, "ec -in node.key -aes128 -passout pass:secret -out old-style.key");
    openssl(dir, "x509 -in node.pem -outform der -out node.der");
    fs::write(dir.join("version-1.pem"), include_str!("version-1.pem")).unwrap();
    for (files, sentence) in [
        (["node.pem", "new-style.key", "root.pem"], "encrypted with a passphrase"),
        (["node.pem", "old-style.key", "root.pem"], "encrypted with a passphrase"),
        (["node.der", "node.key", "root.pem"], "is binary (DER"),
        (["version-1.pem", "node.key", "root.pem"], "X.509 version 1"),
        (
            ["node1.pem", "node1.key", "root.pem"],
            "node1.key: holds a key of a kind that is not supported, such as P-521",
        ),
        (
            ["node2.pem", "node2.key", "large.pem"],
            "signed in a way that is not supported, such as with P-521",
        ),
        (["node.pem", "node.key", "/dev/zero"], "more than 4 MiB"),
    ] {
        quoring(dir, &serve(free_port(), files)).await.names(sentence);
    }
}
