//! The shell and the lists at a terminal, which `script` (util-linux) provides. Most tests use a stub node
//! with a few canned answers.

use std::{process::Stdio, time::Duration};

use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::{TcpListener, TcpStream},
    process::{Child, ChildStdin, ChildStdout, Command},
    time::timeout,
};

use crate::harness::{Cluster, HEAL, QUORING, decided, eventually, free_port, names};

/// The longest that an expected text may take to appear.
const LIMIT: Duration = Duration::from_secs(30);

/// `quoring ARGS` at a terminal of its own, which is hung up on drop.
pub(crate) struct Terminal {
    child: Child,
    keys: ChildStdin,
    screen: ChildStdout,
    shown: String,
}

impl Terminal {
    pub(crate) fn start(server: &str, args: &str) -> Self {
        Self::with_variables("NO_COLOR=", server, args)
    }

    fn with_variables(variables: &str, server: &str, args: &str) -> Self {
        let mut child = Command::new("script")
            .args(["-qec", &format!("exec env {variables} \"$PROGRAM\" {args}"), "/dev/null"])
            .env("PROGRAM", QUORING)
            .env("QUORING_SERVER", server)
            .env("TERM", "xterm")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let (keys, screen) = (child.stdin.take().unwrap(), child.stdout.take().unwrap());
        Self { child, keys, screen, shown: String::new() }
    }

    pub(crate) async fn press(&mut self, keys: &str) {
        self.keys.write_all(keys.as_bytes()).await.unwrap();
    }

    /// Waits for a text, and returns the output between the last expected text and this one.
    pub(crate) async fn until(&mut self, text: &str) -> String {
        self.until_one_of(&[text]).await.1
    }

    /// Does the same for several texts, and also returns the one that came.
    pub(crate) async fn until_one_of<'t>(&mut self, texts: &[&'t str]) -> (&'t str, String) {
        let mut bytes = [0; 4096];
        loop {
            let found = texts.iter().filter_map(|text| Some((self.shown.find(text)?, *text))).min();
            if let Some((at, text)) = found {
                let before = self.shown[..at].to_owned();
                self.shown.drain(..at + text.len());
                return (text, before);
            }
            let read = timeout(LIMIT, self.screen.read(&mut bytes)).await;
            let read = read.unwrap_or_else(|_| panic!("{texts:?} did not come: {:?}", self.shown)).unwrap();
            assert_ne!(read, 0, "it ended without {texts:?}: {:?}", self.shown);
            self.shown.push_str(&String::from_utf8_lossy(&bytes[..read]));
        }
    }

    pub(crate) async fn ends(mut self) -> (Option<i32>, String) {
        let mut rest = Vec::new();
        let status = async {
            self.screen.read_to_end(&mut rest).await.unwrap();
            self.child.wait().await.unwrap()
        };
        let status = timeout(LIMIT, status).await.expect("it ends");
        (status.code(), self.shown + &String::from_utf8_lossy(&rest))
    }
}

/// Starts a stub node that is alive, has one value, accepts writes, which it shows again, and answers nothing
/// else.
async fn node() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve(stream));
        }
    });
    format!("http://{address}")
}

/// The stub's cluster version is too low for lists by name, so a list has to fall back to the ring's order.
const TOO_OLD: &str = r#"{"type": "urn:quoring:problem:refused"}"#;

async fn serve(stream: TcpStream) {
    let mut stream = BufReader::new(stream);
    loop {
        let (mut head, mut length) = (String::new(), 0);
        while !head.ends_with("\r\n\r\n") {
            if stream.read_line(&mut head).await.unwrap_or(0) == 0 {
                return;
            }
        }
        for line in head.to_lowercase().lines() {
            length = line.strip_prefix("content-length: ").map_or(length, |length| length.parse().unwrap());
        }
        let mut body = vec![0; length];
        stream.read_exact(&mut body).await.unwrap();
        let response = match head.split(' ').take(2).collect::<Vec<_>>()[..] {
            ["GET", "/healthz"] => "OK",
            ["GET", "/kv/active"] => "\x1b]0;title\x07",
            ["PUT", "/kv/tab"] if body == b"a\tb" => "OK",
            ["GET", "/kv?limit=10000"] => {
                r#"{"keys": [{"key": "a\nb\u001b[2J", "version": 1}, {"key": "c", "version": 2}], "next": null}"#
            }
            ["GET", "/kv?order=name&limit=10000"] => TOO_OLD,
            // Never answered.
            _ => continue,
        };
        let status = if response == TOO_OLD { "409 Conflict" } else { "200 OK" };
        let response = format!(
            "HTTP/1.1 {status}\r\netag: \"1\"\r\ncontent-length: {}\r\n\r\n{response}",
            response.len()
        );
        stream.write_all(response.as_bytes()).await.unwrap();
    }
}

const PROMPT: &str = "quoring> ";

#[tokio::test]
async fn an_interrupt_ends_a_command_and_not_the_shell() {
    let mut shell = Terminal::start(&node().await, "shell --timeout 5m");
    shell.until(PROMPT).await;
    shell.press("GET silent\r").await;
    // From then on, keys are no longer part of the line.
    shell.until("\n").await;
    shell.press("\x03").await;
    shell.until("no longer waiting").await;
    shell.until(PROMPT).await;
    shell.press("EXIT\r").await;
    assert_eq!(shell.ends().await.0, Some(0));
}

#[tokio::test]
async fn a_tab_is_a_character_and_pasted_lines_are_lines() {
    let mut shell = Terminal::start(&node().await, "shell --timeout 2s");
    shell.until(PROMPT).await;
    shell.press("PUT tab a\tb\r").await;
    shell.until("\nOK").await;
    shell.until(PROMPT).await;
    shell.press("\x1b[200~PUT tab a\tb\nGET active\x1b[201~\r").await;
    shell.until("\nOK").await;
    shell.until("\\u001b]0;title\\u0007").await;
}

#[tokio::test]
async fn a_shell_without_a_node_says_so() {
    let server = format!("http://127.0.0.1:{}", free_port());
    let (code, shown) = Terminal::start(&server, "shell").ends().await;
    assert_eq!(code, Some(1));
    assert!(shown.contains(&format!("cannot reach {server}")) && !shown.contains("Connected"), "{shown}");
}

#[tokio::test]
async fn control_characters_are_escaped_at_a_terminal() {
    let node = node().await;
    for (args, expected) in
        [("list", "\"a\\nb\\u001b[2J\"\r\nc\r\n"), ("get active", "\\u001b]0;title\\u0007")]
    {
        let (code, shown) = Terminal::start(&node, args).ends().await;
        assert_eq!((code, shown.as_str()), (Some(0), expected), "{args}");
    }
}

#[tokio::test]
async fn tab_completes_names_and_lists_are_tables() {
    let node = Cluster::shared().await.any();
    let server = format!("127.0.0.1:{}", node.port);
    decided(node.put(names("/data", ["tabbed", "東京 x", "note\x1b"]), "\x1b[2Jfound")).await.is(200);
    decided(node.put("/kv/tab-key", "flat")).await.is(200);
    // More columns than are shown, of which the last does not begin as the others do.
    let columns = (0..100).map(|number| format!("a{number}")).chain(["z".into()]).map(|name| (name, "wide"));
    decided(node.patch("/data/tab-wide/r", &columns.collect())).await.is(200);
    let mut shell = Terminal::start(&server, "shell");
    for (keys, shown) in [
        ("ge\ttabb\t\t\t\r", "\n\\u001b[2Jfound"),
        ("get:tab-k\t\r", "\nflat"),
        ("GET tab-wide r \tz\r", "\nwide"),
        ("li\ttabb\t\r", "\x1b[36m東京 x\x1b[0m  \"note\\u001b\"  \\u001b[2Jfound"),
        ("sta\t\r", "\x1b[32mactive"),
    ] {
        // On a busy machine the names may come too late.
        eventually("a line is completed", HEAL, async || {
            shell.until(PROMPT).await;
            shell.press(keys).await;
            shell.until("\n").await;
            let output = format!("\n{}", shell.until(PROMPT).await);
            shell.shown.insert_str(0, PROMPT);
            if output.contains(shown) { Ok(()) } else { Err(format!("{keys:?}: {output:?}")) }
        })
        .await;
    }
    let (_, shown) = Terminal::with_variables("NO_COLOR=1", &server, "coordinators").ends().await;
    assert!(shown.contains("leader") && !shown.contains('\x1b'), "{shown:?}");
}

#[tokio::test]
async fn a_delete_by_prefix_that_gets_no_answer_asks_to_be_repeated() {
    let (code, shown) = Terminal::start(&node().await, "delete --prefix a/ --yes --timeout 1s").ends().await;
    assert_eq!(code, Some(1));
    assert!(shown.contains("repeat the command to delete the rest"), "{shown}");
}
