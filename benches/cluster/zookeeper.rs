//! Three members of ZooKeeper from Debian's package, with the settings of its sample configuration.

use std::{fs, path::Path, process::Command};

use crate::{
    Error,
    members::{Kind, Members, ask},
    systems::{free_ports, version},
};

/// ZooKeeper; its manifest names the libraries it needs.
const JAR: &str = "/usr/share/java/zookeeper.jar";

/// Logs to stderr from level INFO on, as ZooKeeper's documentation recommends. Without such a library
/// ZooKeeper logs nothing.
const LOGGER_JAR: &str = "/usr/share/java/slf4j-simple.jar";

const ZOOKEEPER: Kind = Kind { name: "zookeeper", target: "zookeeper", is_healthy, leads };

/// Returns a command that runs one of ZooKeeper's classes.
fn java(class: &str) -> Result<Command, Error> {
    if !Path::new(JAR).exists() {
        let how = "apt-get install --no-install-recommends zookeeper";
        return Err(format!("ZooKeeper is not installed ({JAR}): {how}").into());
    }
    let mut command = Command::new("java");
    command.args(["-cp", &format!("{JAR}:{LOGGER_JAR}"), class]);
    Ok(command)
}

/// Returns the installed version.
pub(crate) fn installed_version() -> Result<String, Error> {
    Ok(version(&mut java("org.apache.zookeeper.version.VersionInfoMain")?)?)
}

pub(crate) fn start(dir: &Path) -> Result<Members, Error> {
    let [one, two, three, peer_ports @ ..] = free_ports::<9>()?;
    let client_ports = [one, two, three];
    let servers: String = (1..)
        .zip(peer_ports.chunks(2))
        .map(|(id, ports)| format!("server.{id}=127.0.0.1:{}:{}\n", ports[0], ports[1]))
        .collect();
    let mut commands = Vec::new();
    for (id, port) in (1..=3).zip(client_ports) {
        let [data, log] = ["data", "log"].map(|part| dir.join(format!("m{}", id - 1)).join(part));
        fs::create_dir_all(&data)?;
        fs::write(data.join("myid"), format!("{id}\n"))?;
        let config = dir.join(format!("m{}.cfg", id - 1));
        let (data, log) = (data.display(), log.display());
        // By default a member accepts 60 connections from one address.
        let text = format!(
            "tickTime=2000\ninitLimit=10\nsyncLimit=5\ndataDir={data}\ndataLogDir={log}\n\
             clientPortAddress=127.0.0.1\nclientPort={port}\nmaxClientCnxns=0\n\
             admin.enableServer=false\n4lw.commands.whitelist=srvr\n{servers}"
        );
        fs::write(&config, text)?;
        let mut command = java("org.apache.zookeeper.server.quorum.QuorumPeerMain")?;
        command.arg(config);
        commands.push(command);
    }
    Members::start(ZOOKEEPER, dir, &client_ports, commands)
}

/// Returns whether a member serves requests. Without a quorum `srvr` reports no mode.
fn is_healthy(port: u16) -> bool {
    ask(port, "srvr").is_ok_and(|answer| answer.contains("Mode: "))
}

fn leads(_java: &Path, port: u16) -> Result<bool, Error> {
    // A member that does not answer does not lead.
    Ok(ask(port, "srvr").is_ok_and(|answer| answer.contains("Mode: leader")))
}
