//! An S3 server: moto, which `.ci/tools/moto` installs and runs.

use std::{
    fs::{self, File},
    path::Path,
    process::Command,
};

use super::{
    Http, Output, Process, ROOT, START,
    command::{finish, spawn_with},
    eventually, free_port,
};

/// A server with one empty bucket, `backups`.
pub(crate) struct S3 {
    port: u16,
    _process: Process,
}

impl S3 {
    pub(crate) async fn start(dir: &Path) -> Self {
        let (port, log, mut command) = (free_port(), dir.join("moto.log"), Command::new("setpriv"));
        let moto = format!("{ROOT}/.ci/tools/moto");
        let file = File::create(&log).unwrap();
        command.args(["--pdeathsig", "KILL", "--", &moto, "--port", &port.to_string()]);
        command.stdout(file.try_clone().unwrap()).stderr(file);
        let process = Process::spawn(command).unwrap();
        let create = async || {
            assert!(process.exited().is_none(), "{}", fs::read_to_string(&log).unwrap());
            Http::at(port).put("/backups", "").attempt().await.map_err(|why| format!("{why:?}"))
        };
        eventually("the bucket is made", START, create).await.is(200);
        Self { port, _process: process }
    }

    /// Runs `quoring ARGS`, which reaches this server, as do the nodes that it starts.
    pub(crate) async fn quoring(&self, dir: &Path, args: &[&str]) -> Output {
        let variables = [
            ("AWS_ENDPOINT_URL_S3", format!("http://127.0.0.1:{}", self.port)),
            ("AWS_ACCESS_KEY_ID", "test".into()),
            ("AWS_SECRET_ACCESS_KEY", "test".into()),
        ];
        finish(spawn_with(dir, args, &variables), b"").await
    }
}
