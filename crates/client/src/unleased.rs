//! Pages without the cells that leases own, for programs that copy data. Such a copy would outlive its lease.

use std::collections::BTreeMap;

use http::Method;
use quoring_api::error::Outcome;
use serde::{
    Deserialize,
    de::{DeserializeOwned, IgnoredAny},
};

use super::{Client, Column, Columns, Error, Request, Rows, ScanOptions, url::Path};

/// What a page of rows or of columns says about leases.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Marks {
    rows: Vec<Marks>,
    columns: BTreeMap<String, Mark>,
}

#[derive(Deserialize)]
struct Mark {
    lease: Option<IgnoredAny>,
}

impl Marks {
    /// Removes the columns that have a lease, and returns their number.
    fn remove_from(&self, columns: &mut BTreeMap<String, Column>) -> u64 {
        let leased = self.columns.iter().filter(|(_, mark)| mark.lease.is_some());
        leased.filter_map(|(name, _)| columns.remove(name)).count() as u64
    }
}

/// # Copying data
impl Client {
    /// Works as [`Client::rows`], but leaves out the cells that leases own, and returns their number as well.
    /// A cluster names the leases of cells from cluster version 8.
    pub async fn unleased_rows(&self, table: &str, options: &ScanOptions) -> Result<(Rows, u64), Error> {
        let path = self.paged(Path::new().segment("data").segment(table), options);
        let (mut page, marks): (Rows, _) = self.page_with_marks(path).await?;
        let leased = page
            .rows
            .iter_mut()
            .zip(marks.rows)
            .map(|(row, marks)| marks.remove_from(&mut row.columns))
            .sum();
        Ok((page, leased))
    }

    /// Works as [`Client::unleased_rows`], for a page of [`Client::columns`].
    pub async fn unleased_columns(
        &self,
        table: &str,
        row: &str,
        options: &ScanOptions,
    ) -> Result<(Columns, u64), Error> {
        let (mut page, marks): (Columns, _) =
            self.page_with_marks(self.columns_path(table, row, options)).await?;
        let leased = marks.remove_from(&mut page.columns);
        Ok((page, leased))
    }

    async fn page_with_marks<T: DeserializeOwned>(&self, path: Path) -> Result<(T, Marks), Error> {
        let response = self.send(Request::strict(Method::GET, path.finish())).await?;
        // Most pages have no lease, and are parsed only once.
        let marks = match memchr::memmem::find(&response.body, br#""lease":"#) {
            Some(_) => self.parse(&response, Outcome::None)?,
            None => Marks::default(),
        };
        Ok((self.parse(&response, Outcome::None)?, marks))
    }
}
