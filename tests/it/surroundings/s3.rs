//! Backups to S3 servers that fail, are slow, lack a feature, or stand behind a proxy.

use std::{collections::BTreeMap, ffi::OsString, fs, sync::Arc, time::Duration};

use axum::{Router, extract::Request, http::StatusCode};
use futures_util::future::join_all;
use http_body_util::BodyExt as _;
use parking_lot::Mutex;
use rand::Rng as _;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, copy_bidirectional},
    net::{TcpListener, TcpSocket, TcpStream},
    time::interval,
};

use super::one_node;
use crate::harness::{
    Cluster, HEAL, Output, decided, eventually, find_tool, finish, free_port, quoring, spawn_with, start_tool,
};

type Variables = Vec<(&'static str, String)>;

/// Starts a node with these variables and static credentials, and gives it 2 MiB of data.
async fn start(cluster: &mut Cluster, variables: &mut Variables) {
    variables.extend([("AWS_ACCESS_KEY_ID", "test".into()), ("AWS_SECRET_ACCESS_KEY", "test".into())]);
    let sets = variables.iter().map(|(name, value)| format!("{name}={value}").into());
    cluster.nodes[0].set_command_prefix([OsString::from("env")].into_iter().chain(sets).collect());
    cluster.restart_all().await;
    let mut value = vec![0; 2 << 20];
    rand::rng().fill_bytes(&mut value);
    decided(cluster.any().put("/kv/large", value)).await.is(200);
}

async fn backup(cluster: &Cluster, variables: &Variables, line: &str) -> Output {
    let line = format!("backup {line} --server 127.0.0.1:{}", cluster.any().port);
    finish(spawn_with(cluster.dir.path(), &line.split(' ').collect::<Vec<_>>(), variables), b"").await
}

/// An S3 server that is its own proxy. The prefix of an object says how it behaves. It ignores
/// `If-None-Match`.
#[derive(Default)]
struct Mock {
    objects: Mutex<BTreeMap<String, Vec<u8>>>,
    /// The number of writes under each prefix.
    writes: Mutex<BTreeMap<String, usize>>,
}

impl Mock {
    async fn answer(
        self: Arc<Self>,
        request: Request,
    ) -> (StatusCode, [(&'static str, &'static str); 1], Vec<u8>) {
        let (status, body) = self.serve(request).await;
        (StatusCode::from_u16(status).unwrap(), [("etag", "\"1\"")], body)
    }

    async fn serve(&self, request: Request) -> (u16, Vec<u8>) {
        let error = |status, code| (status, format!("<Error><Code>{code}</Code></Error>").into_bytes());
        let (head, mut body) = request.into_parts();
        if head.uri.host() != Some("s3.invalid") || head.headers["proxy-authorization"] != "Basic dTpw" {
            return error(403, "NotByTheProxy");
        }
        let name = head.uri.path().trim_start_matches("/bucket").trim_start_matches('/');
        let prefix = name.split('/').next().unwrap();
        match head.method.as_str() {
            "GET" if name.is_empty() => return (200, self.list(head.uri.query().unwrap())),
            "GET" => {
                return self
                    .objects
                    .lock()
                    .get(name)
                    .map_or(error(404, "NoSuchKey"), |bytes| (200, bytes.clone()));
            }
            "DELETE" => return self.objects.lock().remove(name).map_or((204, vec![]), |_| (204, vec![])),
            _ => {}
        }
        let (mut bytes, mut pace) = (Vec::new(), interval(Duration::from_millis(25)));
        let mut paced = 0;
        while let Some(Ok(frame)) = body.frame().await {
            bytes.extend(frame.into_data().unwrap());
            while prefix == "slow" && paced < bytes.len() {
                paced += 16 << 10;
                pace.tick().await;
            }
        }
        let number = *self.writes.lock().entry(prefix.into()).and_modify(|count| *count += 1).or_insert(1);
        let is_conditional = head.headers.contains_key("if-none-match");
        match prefix {
            "busy" if number <= 11 => return error(503, "SlowDown"),
            "silent" if number == 1 => std::future::pending().await,
            "conflict" if is_conditional && number <= 4 => return error(409, "ConditionalRequestConflict"),
            "unconditional" if is_conditional => return error(501, "NotImplemented"),
            "policy" | "strict" if !is_conditional => return error(403, "AccessDenied"),
            "locked" | "strict" if !head.headers.contains_key("x-amz-checksum-sha256") => {
                return error(400, "InvalidRequest");
            }
            "taken" => drop(self.objects.lock().entry("taken/complete".into()).or_insert("first".into())),
            "left" => drop(self.objects.lock().insert("left/claim-old".into(), Vec::new())),
            "claimed" => drop(self.objects.lock().insert("claimed/claim-other".into(), Vec::new())),
            _ => {}
        }
        self.objects.lock().insert(name.into(), bytes);
        (200, Vec::new())
    }

    fn list(&self, query: &str) -> Vec<u8> {
        let prefix =
            query.split('&').find_map(|pair| pair.strip_prefix("prefix=")).unwrap().replace("%2F", "/");
        let entry = |name: &String| {
            let day = if name.ends_with("claim-old") { 1 } else { 2 };
            let time = format!("<LastModified>2030-01-0{day}T00:00:00Z</LastModified>");
            format!("<Contents><Key>{name}</Key><Size>1</Size>{time}</Contents>")
        };
        let entries: String =
            self.objects.lock().keys().filter(|name| name.starts_with(&prefix)).map(entry).collect();
        format!("<ListBucketResult>{entries}</ListBucketResult>").into_bytes()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn backups_outlast_faults_do_without_features_and_overwrite_none() {
    let (mock, socket) = (Arc::new(Mock::default()), TcpSocket::new_v4().unwrap());
    // The sender sees how slowly the server reads.
    socket.set_recv_buffer_size(64 << 10).unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let (proxy, server) = (socket.local_addr().unwrap(), mock.clone());
    let app = Router::new().fallback(move |request| server.clone().answer(request));
    tokio::spawn(axum::serve(socket.listen(16).unwrap(), app).into_future());
    let mut variables = vec![
        ("AWS_ENDPOINT_URL", "http://s3.invalid".into()),
        ("HTTP_PROXY", format!("http://u:p@{proxy}")),
        ("AWS_READ_TIMEOUT", "2s".into()),
        ("AWS_DISABLE_BULK_DELETE", "true".into()),
    ];
    let mut cluster = Cluster::unstarted("s3-faults", one_node()).await;
    start(&mut cluster, &mut variables).await;
    let run = async |verb: &str, prefix: &str| {
        backup(&cluster, &variables, &format!("{verb} s3://bucket/{prefix}")).await
    };
    let succeed = async |prefixes: &[&str]| {
        for prefix in prefixes {
            run("create", prefix).await.exits(0);
            run("verify", prefix).await.exits(0);
        }
    };
    join_all(
        [
            &["busy", "policy", "strict"][..],
            &["silent", "conflict", "left"],
            &["slow", "unconditional", "locked"],
        ]
        .map(succeed),
    )
    .await;
    run("create", "taken").await.exits(1).names("never overwritten");
    run("create", "claimed").await.exits(1).names("claim-other");
    let objects = mock.objects.lock().clone();
    let others: Vec<_> =
        objects.keys().filter(|name| name.starts_with("taken") || name.contains("claim")).collect();
    assert_eq!(others, ["claimed/claim-other", "left/claim-old", "taken/complete"]);
    assert_eq!(objects["taken/complete"], b"first");

    variables.push(("AWS_ALLOW_HTTP", "false".into()));
    backup(&cluster, &variables, "verify s3://bucket/slow").await.exits(1).names("AWS_ALLOW_HTTP");
}

/// Starts a proxy that leads every tunnel to one port. Returns its URL.
async fn tunnels_to(port: u16) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let serve = move |client| async move {
        let (mut client, mut head) = (BufReader::new(client), String::new());
        while client.read_line(&mut head).await? > 2 {}
        let mut server = TcpStream::connect(("127.0.0.1", port)).await?;
        client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await?;
        copy_bidirectional(&mut client, &mut server).await
    };
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(serve(client));
        }
    });
    url
}

#[tokio::test]
#[ignore = "needs an outside program: .ci/test release"]
async fn a_backup_outlasts_a_restart_of_rclone_behind_a_tunnel_with_a_private_authority() {
    let Some(rclone) = find_tool("rclone") else { return };
    let mut cluster = Cluster::unstarted("s3-rclone", one_node()).await;
    let (dir, port) = (cluster.dir.path().to_owned(), free_port());
    quoring(&dir, &["cert", "ca"]).await.exits(0);
    quoring(&dir, &["cert", "node", "s3.invalid"]).await.exits(0);
    fs::create_dir_all(dir.join("s3/bucket")).unwrap();
    let line = format!(
        "serve s3 s3 --auth-key test,test --cert tls/node.pem --key tls/node.key --addr 127.0.0.1:{port}"
    );
    let serve = async || start_tool(&rclone, &line.split(' ').collect::<Vec<_>>(), &dir, port).await;
    let first = serve().await;
    let mut variables =
        vec![("AWS_ENDPOINT_URL", "https://s3.invalid".into()), ("HTTPS_PROXY", tunnels_to(port).await)];
    variables.push(("AWS_CA_BUNDLE", "tls/ca.pem".into()));
    start(&mut cluster, &mut variables).await;

    let until_job = async |state: &str| {
        eventually(state, HEAL, async || {
            let jobs = decided(cluster.any().get("/backups")).await.text();
            if jobs.contains("\"moment\":\"") && jobs.contains(state) { Ok(()) } else { Err(jobs) }
        })
        .await;
    };
    let restart = async {
        until_job("running").await;
        first.kill();
        // The job has read all data, and waits for the server.
        until_job("\"shards_done\":1").await;
        serve().await
    };
    let create = backup(&cluster, &variables, "create s3://bucket/first --bytes-per-second 1MiB");
    let (created, _second) = tokio::join!(create, restart);
    created.exits(0);
    backup(&cluster, &variables, "verify s3://bucket/first").await.exits(0);
    backup(&cluster, &variables, "create s3://bucket/first").await.exits(1).names("never overwritten");
    variables.retain(|(name, _)| *name != "AWS_CA_BUNDLE");
    backup(&cluster, &variables, "verify s3://bucket/first").await.exits(1).names("AWS_CA_BUNDLE");
}
