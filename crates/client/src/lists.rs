//! Lists by name, and counting and deleting a range of names.

use http::Method;
use quoring_api::error::Outcome;
use serde::{Deserialize, de::DeserializeOwned};

use super::{
    BatchOp, Client, Error, ListedKey, Request, Row, Scan, ScanOptions,
    listing::{ListJson, RangeJson},
    url::Path,
    walk::{ListOrder, Walk},
};

/// A range of keys, or of the rows of a table. Names are compared by their bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub struct Names {
    prefix: Option<String>,
    from: Option<String>,
    to: Option<String>,
}

impl Names {
    /// Selects every name.
    pub const fn all() -> Self {
        Self { prefix: None, from: None, to: None }
    }

    /// Selects the names with a prefix. A deletion refuses an empty one, which is more likely a mistake than
    /// a wish for [`Names::all`].
    pub fn prefix(prefix: impl Into<String>) -> Self {
        Self { prefix: Some(prefix.into()), ..Self::all() }
    }

    /// Leaves out the names before this one.
    pub fn at_least(self, name: impl Into<String>) -> Self {
        Self { from: Some(name.into()), ..self }
    }

    /// Leaves out this name and all after it.
    pub fn below(self, name: impl Into<String>) -> Self {
        Self { to: Some(name.into()), ..self }
    }

    pub(super) fn in_transaction(self, table: Option<&str>) -> RangeJson {
        let Self { prefix, from, to } = self;
        RangeJson { table: table.map(str::to_owned), prefix: prefix.unwrap_or_default(), from, to }
    }

    fn options(&self) -> ScanOptions {
        let Self { prefix, from, to } = self.clone();
        ScanOptions { prefix, from, to, ..ScanOptions::default() }
    }
}

/// What a list shows. By default, names ascend, rows have their values, and keys do not.
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub struct ListOptions {
    page: ScanOptions,
    walk: Walk,
    after: Option<String>,
    total: Option<u32>,
}

impl ListOptions {
    /// Lists these names.
    pub fn new(names: &Names) -> Self {
        let walk = Walk { order: ListOrder::Name, ..Walk::RING };
        Self { page: names.options(), walk, after: None, total: None }
    }

    /// Sets the order.
    pub fn order(self, order: ListOrder) -> Self {
        Self { walk: Walk { order, ..self.walk }, ..self }
    }

    /// Folds the names that have this text after the range's prefix into one [`Entry::Prefix`] each.
    pub fn delimiter(self, delimiter: impl Into<String>) -> Self {
        Self { walk: Walk { delimiter: Some(delimiter.into()), ..self.walk }, ..self }
    }

    /// Includes or omits the values.
    pub fn values(self, has_values: bool) -> Self {
        let page = ScanOptions { names_only: !has_values, ..self.page };
        Self { page, walk: Walk { has_values, ..self.walk }, ..self }
    }

    /// Sets the most entries of a page, 1 to 10,000. A list in a transaction has only one page; any other
    /// goes on until its [total](ListOptions::total).
    pub fn limit(self, limit: u32) -> Self {
        Self { page: ScanOptions { limit: Some(limit), ..self.page }, ..self }
    }

    /// Goes on after the page that has this [`Page::next`].
    pub fn cursor(self, cursor: impl Into<String>) -> Self {
        Self { page: ScanOptions { cursor: Some(cursor.into()), ..self.page }, ..self }
    }

    /// Ends the list after this many entries, at least 1. No request asks for more. `None` lists all.
    pub fn total(self, total: impl Into<Option<u32>>) -> Self {
        Self { total: total.into(), ..self }
    }

    /// Begins behind this name or [group](Entry::Prefix), which need not exist: above it, or in reverse below
    /// it. The list then goes by name. `None` and an empty name leave nothing out.
    ///
    /// ```no_run
    /// # use quoring_client::{Client, ListOptions, ListOrder, Names};
    /// # fn example(client: Client, last_shown: Option<&str>) {
    /// let newest = ListOptions::new(&Names::prefix("chat/7/")).order(ListOrder::Reverse);
    /// let page = client.list_keys(&newest.after(last_shown).total(20));
    /// # }
    /// ```
    pub fn after<'a>(self, name: impl Into<Option<&'a str>>) -> Self {
        Self { after: name.into().filter(|name| !name.is_empty()).map(str::to_owned), ..self }
    }

    /// Returns the names that remain [after](ListOptions::after) its start, which a condition on the list's
    /// [digest](crate::RangeCondition::Digest) must repeat.
    pub fn names(&self) -> Names {
        let (_, ScanOptions { prefix, from, to, .. }) = self.one_page();
        Names { prefix, from, to }
    }

    /// Returns the parameters of a list that takes one request.
    fn one_page(&self) -> (Walk, ScanOptions) {
        let limit = self.page.limit.into_iter().chain(self.total).min();
        let (mut walk, mut page) = (self.walk.clone(), ScanOptions { limit, ..self.page.clone() });
        if let Some(name) = &self.after {
            walk.begin_after(name, &mut page);
        }
        (walk, page)
    }

    pub(super) fn in_transaction(&self, table: Option<&str>) -> ListJson {
        let (Walk { order, delimiter, has_values }, page) = self.one_page();
        let ScanOptions { prefix, from, to, limit, cursor, names_only, .. } = page;
        ListJson {
            range: Names { prefix, from, to }.in_transaction(table),
            reverse: order == ListOrder::Reverse,
            limit,
            values: if table.is_some() { !names_only } else { has_values },
            order: (order == ListOrder::Ring).then_some("ring"),
            delimiter,
            cursor,
        }
    }
}

impl BatchOp {
    /// Lists flat keys by name, as they were before the transaction. The result is a
    /// [listing](crate::BatchReply::listing). Only a transaction accepts this, without a delimiter or cursor.
    pub fn list_keys(options: &ListOptions) -> Self {
        Self::list(options.in_transaction(None))
    }

    /// Works as [`BatchOp::list_keys`] for the rows of a table. The table need not exist.
    pub fn list_rows(table: &str, options: &ListOptions) -> Self {
        Self::list(options.in_transaction(Some(table)))
    }
}

/// An entry of a list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Entry<T> {
    /// A key or a row.
    Item(T),
    /// The beginning that some names share, up to and including the [delimiter](ListOptions::delimiter).
    Prefix(String),
}

impl<T: Named> Entry<T> {
    /// Returns the name of the key or row, or the prefix.
    pub fn name(&self) -> &str {
        match self {
            Self::Item(item) => item.name(),
            Self::Prefix(prefix) => prefix,
        }
    }
}

/// What a list consists of: a [`ListedKey`] or a [`Row`].
pub trait Named {
    /// Returns its name.
    fn name(&self) -> &str;
}

impl Named for Row {
    fn name(&self) -> &str {
        &self.row
    }
}

impl Named for ListedKey {
    fn name(&self) -> &str {
        &self.key
    }
}

/// A page of a list. It may be empty although more follow.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Page<T> {
    /// The entries, in the order of the list.
    pub entries: Vec<Entry<T>>,
    /// The [cursor](ListOptions::cursor) of the next page; `None` after the last.
    pub next: Option<String>,
}

/// What the deletion of a range has done.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct Deleted {
    /// The number of keys or rows that are gone.
    pub deleted: u64,
    /// The number of those that stay, because they changed meanwhile or have over 100,000 cells.
    pub kept: u64,
}

#[derive(Deserialize)]
struct PageJson<T> {
    #[serde(alias = "keys")]
    rows: Vec<T>,
    #[serde(default)]
    prefixes: Vec<String>,
    next: Option<String>,
}

#[derive(Deserialize)]
struct CountJson {
    count: u64,
    next: Option<String>,
}

#[derive(Deserialize)]
struct DeletedJson {
    #[serde(flatten)]
    rows: Deleted,
    next: Option<String>,
}

impl<T: Named> PageJson<T> {
    fn merge(self, is_reverse: bool) -> (Vec<Entry<T>>, Option<String>) {
        let mut entries: Vec<_> = self.rows.into_iter().map(Entry::Item).collect();
        // Without prefixes the order is the node's, which may be that of the ring.
        if !self.prefixes.is_empty() {
            entries.extend(self.prefixes.into_iter().map(Entry::Prefix));
            entries.sort_by(|a, b| if is_reverse { b.name().cmp(a.name()) } else { a.name().cmp(b.name()) });
        }
        (entries, self.next)
    }
}

fn collection(table: Option<&str>) -> Path {
    table.map_or_else(|| Path::new().segment("kv"), |table| Path::new().segment("data").segment(table))
}

fn flag(name: &'static str, is_set: bool) -> (&'static str, Option<String>) {
    (name, is_set.then(|| "true".to_owned()))
}

/// # Lists by name
///
/// None of these is a snapshot, but a name that exists throughout appears exactly once. Listing or counting a
/// table without cells is an error, see [`Error::is_not_found`].
impl Client {
    /// Lists flat keys, and fetches page after page.
    pub fn list_keys(&self, options: &ListOptions) -> Scan<Entry<ListedKey>> {
        self.list(None, options)
    }

    /// Lists the rows of a table, and fetches page after page.
    pub fn list_rows(&self, table: &str, options: &ListOptions) -> Scan<Entry<Row>> {
        self.list(Some(table), options)
    }

    fn list<T: Named + DeserializeOwned>(
        &self,
        table: Option<&str>,
        options: &ListOptions,
    ) -> Scan<Entry<T>> {
        let read = match options.walk.order {
            ListOrder::Reverse => |body: &[u8]| Ok(serde_json::from_slice::<PageJson<T>>(body)?.merge(true)),
            _ => |body: &[u8]| Ok(serde_json::from_slice::<PageJson<T>>(body)?.merge(false)),
        };
        let scan = self.scan(collection(table), &options.page, read, Entry::name);
        scan.along(options.walk.clone()).after(options.after.as_deref()).total(options.total)
    }

    /// Lists one page of flat keys.
    pub async fn page_of_keys(&self, options: &ListOptions) -> Result<Page<ListedKey>, Error> {
        self.page(None, options).await
    }

    /// Lists one page of a table.
    pub async fn page_of_rows(&self, table: &str, options: &ListOptions) -> Result<Page<Row>, Error> {
        self.page(Some(table), options).await
    }

    async fn page<T>(&self, table: Option<&str>, options: &ListOptions) -> Result<Page<T>, Error>
    where
        T: Named + DeserializeOwned,
    {
        let (walk, page) = options.one_page();
        let path = self.paged(collection(table).query(&walk.parameters()), &page);
        let page: PageJson<T> = self.json(Method::GET, path).await?;
        let (entries, next) = page.merge(walk.order == ListOrder::Reverse);
        Ok(Page { entries, next })
    }

    /// Counts flat keys.
    pub async fn count_keys(&self, names: &Names) -> Result<u64, Error> {
        self.count(None, names).await
    }

    /// Counts the rows of a table.
    pub async fn count_rows(&self, table: &str, names: &Names) -> Result<u64, Error> {
        self.count(Some(table), names).await
    }

    async fn count(&self, table: Option<&str>, names: &Names) -> Result<u64, Error> {
        let (mut options, mut total) = (names.options(), 0_u64);
        loop {
            let path = self.paged(collection(table).query(&[flag("count", true)]), &options);
            let CountJson { count, next } = self.json(Method::GET, path).await?;
            total = total.saturating_add(count);
            if next.is_none() {
                return Ok(total);
            }
            options.cursor = next;
        }
    }

    /// Deletes a range of flat keys, each on its own. If the call fails after some may have gone, the error
    /// is [`Error::may_have_been_applied`]; call again to delete the rest.
    ///
    /// No idempotency key covers a range, so a request with an unknown outcome is not repeated: it could
    /// still arrive after the call has succeeded, and delete newer keys.
    pub async fn delete_keys(&self, names: &Names) -> Result<Deleted, Error> {
        self.delete_range(None, names).await
    }

    /// Works as [`Client::delete_keys`] for the rows of a table. The table need not exist.
    pub async fn delete_rows(&self, table: &str, names: &Names) -> Result<Deleted, Error> {
        self.delete_range(Some(table), names).await
    }

    async fn delete_range(&self, table: Option<&str>, names: &Names) -> Result<Deleted, Error> {
        let (mut options, mut total) = (names.options(), Deleted::default());
        let path = collection(table).query(&[flag("all", *names == Names::all())]);
        loop {
            let request = Request::strict(Method::DELETE, path.clone().query(&options.parameters()).finish());
            let page = self.send(request).await.and_then(|response| {
                serde_json::from_slice(&response.body)
                    .map_err(|error| Error::unexpected_response(self.server(), error, Outcome::Unknown))
            });
            let DeletedJson { rows, next } = match page {
                Ok(page) => page,
                // A table ends with its last row.
                Err(error) if error.is_not_found() && table.is_some() => return Ok(total),
                Err(error) => return Err(error.after_deleting(total.deleted)),
            };
            total.deleted = total.deleted.saturating_add(rows.deleted);
            total.kept = total.kept.saturating_add(rows.kept);
            if next.is_none() {
                return Ok(total);
            }
            options.cursor = next;
        }
    }
}
