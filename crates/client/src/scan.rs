//! Lists that fetch their own pages.

use std::vec;

use http::{HeaderValue, Method};
use quoring_api::{bodies::data::Tables, error::Outcome};

use super::{
    Client, Column, Columns, Error, KeyEntry, Keys, Request, Row, Rows, ScanOptions, data::row_path,
    url::Path, walk::Walk,
};

/// The size of a page whose request names none.
const USUAL_PAGE_ITEMS: u32 = 1_000;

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
    /// `None` for a route without bounds, whose names ascend.
    walk: Option<Walk>,
    read: ReadPage<T>,
    name: fn(&T) -> &str,
    entries: vec::IntoIter<T>,
    /// The name behind which a route without bounds begins. An older node ignores it, and the scan skips.
    after: Option<String>,
    skipped: u32,
    total: Option<u32>,
    yielded: u32,
}

/// # Whole lists
impl Client {
    /// Lists all flat keys that the options select. Their `limit` is the size of a page.
    pub fn scan_keys(&self, options: &ScanOptions) -> Scan<KeyEntry> {
        let read = |body: &[u8]| serde_json::from_slice(body).map(|Keys { keys, next }| (keys, next));
        self.scan(Path::new().segment("kv"), options, read, |entry: &KeyEntry| &entry.key).along(Walk::RING)
    }

    /// Lists all rows of a table that the options select. Their `limit` is the size of a page. A table
    /// without cells is an error, see [`Error::is_not_found`].
    pub fn scan_rows(&self, table: &str, options: &ScanOptions) -> Scan<Row> {
        let read = |body: &[u8]| serde_json::from_slice(body).map(|Rows { rows, next }| (rows, next));
        self.scan(Path::new().segment("data").segment(table), options, read, |row: &Row| &row.row)
            .along(Walk::RING)
    }

    /// Lists the tables by name.
    pub fn list_tables(&self) -> Scan<String> {
        let read = |body: &[u8]| serde_json::from_slice(body).map(|Tables { tables, next }| (tables, next));
        self.scan(Path::new().segment("data"), &ScanOptions::default(), read, String::as_str)
    }

    /// Lists the columns of a row by name, even if it is too large for [`Client::row`]. A missing row is an
    /// error, see [`Error::is_not_found`].
    pub fn list_columns(&self, table: &str, row: &str) -> Scan<(String, Column)> {
        let read = |body: &[u8]| {
            serde_json::from_slice(body).map(|Columns { columns, next }| (Vec::from_iter(columns), next))
        };
        // Without a limit, a node sends the whole row or nothing.
        let options = ScanOptions { limit: Some(USUAL_PAGE_ITEMS), ..ScanOptions::default() };
        self.scan(row_path(table, row), &options, read, |(name, _): &(String, Column)| name)
    }

    pub(super) fn scan<T>(
        &self,
        path: Path,
        options: &ScanOptions,
        read: ReadPage<T>,
        name: fn(&T) -> &str,
    ) -> Scan<T> {
        Scan {
            client: self.clone(),
            path,
            options: Some(options.clone()),
            walk: None,
            read,
            name,
            entries: Vec::new().into_iter(),
            after: None,
            skipped: 0,
            total: None,
            yielded: 0,
        }
    }
}

impl<T> Scan<T> {
    pub(super) fn along(self, walk: Walk) -> Self {
        Self { walk: Some(walk), ..self }
    }

    /// Begins behind this name, as [`ListOptions::after`](crate::ListOptions::after) does. Call it before
    /// [`Scan::next`].
    pub fn after<'a>(mut self, name: impl Into<Option<&'a str>>) -> Self {
        let Some(name) = name.into().filter(|name| !name.is_empty()) else { return self };
        match (&mut self.walk, &mut self.options) {
            (Some(walk), Some(options)) => walk.begin_after(name, options),
            _ => self.after = Some(name.to_owned()),
        }
        self
    }

    /// Ends the list after this many entries, as [`ListOptions::total`](crate::ListOptions::total) does.
    pub fn total(self, total: impl Into<Option<u32>>) -> Self {
        Self { total: total.into().into_iter().chain(self.total).min(), ..self }
    }

    /// Returns the next entry, or `None` at the end. After an error, another call goes on at the same place.
    pub async fn next(&mut self) -> Result<Option<T>, Error> {
        if self.total == Some(0) {
            return Err(Error::invalid(self.client.server(), "the total of a list is at least 1".into()));
        }
        // A page may be empty although more follow.
        while self.total.is_none_or(|total| self.yielded < total) {
            if let Some(entry) = self.entries.next() {
                if self.after.as_deref().is_some_and(|last| (self.name)(&entry) <= last) {
                    self.skipped = self.skipped.saturating_add(1);
                    continue;
                }
                self.yielded = self.yielded.saturating_add(1);
                return Ok(Some(entry));
            }
            let Some(options) = &self.options else { break };
            let response = self.client.send(self.request(options)).await?;
            let (entries, cursor) = (self.read)(&response.body)
                .map_err(|error| Error::unexpected_response(self.client.server(), error, Outcome::None))?;
            self.entries = entries.into_iter();
            self.options = cursor.is_some().then(|| ScanOptions { cursor, ..options.clone() });
        }
        Ok(None)
    }

    fn request(&self, options: &ScanOptions) -> Request {
        // Skipped entries could fill any number of small pages, so the pages grow with them.
        let needed = self.total.map(|total| (total - self.yielded).saturating_add(self.skipped));
        let limit =
            needed.map(|needed| needed.min(options.limit.unwrap_or(USUAL_PAGE_ITEMS))).or(options.limit);
        let path = match &self.walk {
            Some(walk) => self.path.clone().query(&walk.parameters()),
            None => self.path.clone().query(&[("after", self.after.clone())]),
        };
        let path = self.client.paged(path, &ScanOptions { limit, ..options.clone() });
        let mut request = Request::strict(Method::GET, path.finish());
        if self.after.is_some() {
            request.headers.insert("prefer", HeaderValue::from_static("handling=lenient"));
        }
        request
    }
}
