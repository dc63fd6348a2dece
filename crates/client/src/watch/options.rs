//! Which cells a watch shows, and where it begins.

use std::time::Duration;

use crate::{url::Path, wait::duration_text};

/// The options of [`Client::watch`](crate::Client::watch). By default, a watch shows all changes of its table
/// from now on, with their values.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[must_use = "options do nothing until a watch has them"]
pub struct WatchOptions {
    prefix: Option<String>,
    row: Option<String>,
    column: Option<String>,
    omits_values: bool,
    pub(super) has_snapshot: bool,
    pub(super) after: Option<String>,
    pub(super) progress: Option<Duration>,
}

impl WatchOptions {
    /// Selects all rows.
    pub fn all() -> Self {
        Self::default()
    }

    /// Selects the rows, or flat keys, whose names have this prefix.
    pub fn prefix(prefix: impl Into<String>) -> Self {
        Self { prefix: Some(prefix.into()), ..Self::default() }
    }

    /// Selects one row, or one flat key.
    pub fn row(row: impl Into<String>) -> Self {
        Self { row: Some(row.into()), ..Self::default() }
    }

    /// Selects only this column of each row.
    pub fn column(self, column: impl Into<String>) -> Self {
        Self { column: Some(column.into()), ..self }
    }

    /// Sets whether events have values.
    pub fn values(self, has_values: bool) -> Self {
        Self { omits_values: !has_values, ..self }
    }

    /// Sends every present cell as a put first, and again after each reset. Polling refuses this.
    pub fn snapshot(self) -> Self {
        Self { has_snapshot: true, ..self }
    }

    /// Resumes at a position of a watch with the same selection.
    pub fn after(self, position: impl Into<String>) -> Self {
        Self { after: Some(position.into()), ..self }
    }

    /// Asks the node for a sign of life at this interval, from 1 s to 5 minutes. The default is 10 s. A watch
    /// leaves a frozen node soon after that time. A short interval costs the node more.
    pub fn progress(self, interval: Duration) -> Self {
        Self { progress: Some(interval), ..self }
    }

    /// Returns the path that resumes at `after`, whichever position the options have.
    pub(super) fn path(&self, table: &str, after: Option<&str>) -> Path {
        Path::new().segment("watch").segment(table).query(&[
            ("prefix", self.prefix.clone()),
            ("row", self.row.clone()),
            ("column", self.column.clone()),
            ("values", self.omits_values.then(|| "false".to_owned())),
            ("start", self.has_snapshot.then(|| "snapshot".to_owned())),
            ("progress", self.progress.map(duration_text)),
            ("after", after.map(str::to_owned)),
        ])
    }
}
