//! A watch of either system on a connection of its own.

use memchr::memchr_iter;
use quoring_etcd::{WatchCreateRequest, WatchOrder, WatchRequest, WatchResponse};

use super::{
    cluster::{Endpoint, Protocol},
    grpc::{Grpc, Responses},
    http1::Http,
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
                let (key, range_end) = match row {
                    Some(row) => (format!("{table}/{row}").into(), "".into()),
                    // The digit 0 is the character after the slash.
                    None => (format!("{table}/").into(), format!("{table}0").into()),
                };
                let create = WatchCreateRequest { key, range_end, ..Default::default() };
                let request = WatchRequest { order: Some(WatchOrder::Create(create)) };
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
                let response: WatchResponse = responses.next().await?;
                if response.canceled {
                    return Err("etcd has cancelled the watch".into());
                }
                is_confirmed = response.created;
                response.events.iter().flat_map(|event| &event.kv).for_each(|put| each(&put.value));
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
