//! A watch of either system on a connection of its own. It finds the events, and decodes none of them.

use memchr::memchr_iter;

use super::{
    cluster::{Endpoint, Protocol},
    grpc::{Grpc, Responses},
    http1::Http,
    protobuf::{
        Message, WATCH_CREATE, WATCH_KEY, WATCH_RANGE_END, WATCH_RESPONSE_CANCELED, WATCH_RESPONSE_CREATED,
        WATCH_RESPONSE_EVENTS, take_field,
    },
};
use crate::Error;

pub(super) enum Watcher {
    Etcd(Responses),
    /// The connection, and the text of an event that is not complete yet.
    Quoring(Http, Vec<u8>),
}

impl Watcher {
    /// Watches a table, or one of its rows. Returns once the server confirms that it reports later writes.
    pub(super) async fn open(endpoint: Endpoint, table: &str, row: Option<u64>) -> Result<Self, Error> {
        Self::open_with(endpoint, table, row, "10s").await
    }

    /// Works as [`Self::open`], and asks Quoring for this interval of `progress` events.
    pub(super) async fn open_with(
        endpoint: Endpoint,
        table: &str,
        row: Option<u64>,
        progress: &str,
    ) -> Result<Self, Error> {
        let mut watcher = match endpoint.protocol {
            Protocol::Etcd => {
                let keys = match row {
                    Some(row) => Message::default().bytes(WATCH_KEY, format!("{table}/{row}").as_bytes()),
                    // The digit 0 is the character after the slash.
                    None => Message::default()
                        .bytes(WATCH_KEY, format!("{table}/").as_bytes())
                        .bytes(WATCH_RANGE_END, format!("{table}0").as_bytes()),
                };
                let request = Message::default().bytes(WATCH_CREATE, &keys.0);
                let etcd = Grpc::connect(endpoint).await?;
                Self::Etcd(etcd.begin("/etcdserverpb.Watch/Watch", request, false).await?)
            }
            Protocol::Quoring => {
                let query = row.map(|row| format!("&row={row}")).unwrap_or_default();
                let mut node = Http::connect(endpoint).await?;
                node.begin_stream(&format!("/watch/{table}?progress={progress}{query}")).await?;
                Self::Quoring(node, Vec::new())
            }
        };
        while !watcher.read(|_| ()).await? {}
        Ok(watcher)
    }

    /// Waits for data, and passes on the bytes of each put in it. Returns whether it confirms the watch.
    pub(super) async fn read(&mut self, mut each: impl FnMut(&[u8])) -> Result<bool, Error> {
        let mut is_confirmed = false;
        match self {
            Self::Etcd(responses) => {
                if !responses.receive().await? {
                    return Err("the stream has ended".into());
                }
                while let Some(message) = responses.take() {
                    let mut rest = &message[..];
                    while let Some((tag, content)) = take_field(&mut rest) {
                        match tag {
                            WATCH_RESPONSE_EVENTS => each(content),
                            WATCH_RESPONSE_CREATED => is_confirmed = true,
                            WATCH_RESPONSE_CANCELED => return Err("etcd has cancelled the watch".into()),
                            _ => {}
                        }
                    }
                }
            }
            Self::Quoring(node, text) => {
                node.take_chunks(text).await?;
                let mut start = 0;
                // A blank line ends an event.
                for end in memchr_iter(b'\n', text).filter(|at| *at > 0 && text[*at - 1] == b'\n') {
                    let event = &text[start..end];
                    start = end + 1;
                    if event.starts_with(b"event: put\n") {
                        each(event);
                    } else if event.starts_with(b"event: synced\n") {
                        is_confirmed = true;
                    } else if !event.starts_with(b"event: progress\n") {
                        return Err(format!("the stream says {:?}", String::from_utf8_lossy(event)).into());
                    }
                }
                text.drain(..start);
            }
        }
        Ok(is_confirmed)
    }
}
