//! Lists that fetch their own pages.

use std::vec;

use http::Method;
use quoring_api::error::Outcome;

use super::{Client, Error, KeyEntry, Keys, Request, Row, Rows, ScanOptions, url::Path};

/// Reads a page: its entries, and the cursor of the next one.
type ReadPage<T> = fn(&[u8]) -> serde_json::Result<(Vec<T>, Option<String>)>;

/// All entries of a list, as from [`Client::list_keys`] or [`Client::scan_rows`]. Each page shows its own
/// moment, so the list is not a snapshot.
#[derive(Debug)]
#[must_use = "a scan reads nothing until it is asked for an entry"]
pub struct Scan<T> {
    client: Client,
    path: Path,
    /// The options of the next page; `None` after the last one.
    options: Option<ScanOptions>,
    read: ReadPage<T>,
    entries: vec::IntoIter<T>,
}

/// # Whole lists
impl Client {
    /// Lists all flat keys that the options select. Their `limit` is the size of a page.
    pub fn scan_keys(&self, options: &ScanOptions) -> Scan<KeyEntry> {
        self.scan(Path::new().segment("kv"), options, |body| {
            serde_json::from_slice(body).map(|Keys { keys, next }| (keys, next))
        })
    }

    /// Lists all rows of a table that the options select. Their `limit` is the size of a page. A table
    /// without cells is an error, see [`Error::is_not_found`].
    pub fn scan_rows(&self, table: &str, options: &ScanOptions) -> Scan<Row> {
        self.scan(Path::new().segment("data").segment(table), options, |body| {
            serde_json::from_slice(body).map(|Rows { rows, next }| (rows, next))
        })
    }

    pub(super) fn scan<T>(&self, path: Path, options: &ScanOptions, read: ReadPage<T>) -> Scan<T> {
        let (options, entries) = (Some(options.clone()), Vec::new().into_iter());
        Scan { client: self.clone(), path, options, read, entries }
    }
}

impl<T> Scan<T> {
    /// Returns the next entry, or `None` at the end. After an error, another call goes on at the same place.
    pub async fn next(&mut self) -> Result<Option<T>, Error> {
        // A page may be empty although more follow.
        loop {
            if let Some(entry) = self.entries.next() {
                return Ok(Some(entry));
            }
            let Some(options) = &self.options else { return Ok(None) };
            let path = self.client.paged(self.path.clone(), options).finish();
            let response = self.client.send(Request::strict(Method::GET, path)).await?;
            let (entries, cursor) = (self.read)(&response.body)
                .map_err(|error| Error::unexpected_response(self.client.server(), error, Outcome::None))?;
            self.entries = entries.into_iter();
            self.options = cursor.is_some().then(|| ScanOptions { cursor, ..options.clone() });
        }
    }
}
