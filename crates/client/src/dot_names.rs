//! Calls about a cell that has the name `.` or `..`. Proxies resolve such a segment of a path, even if it is
//! escaped, so the names travel in the body of a batch. A call that no batch can express uses the path, and a
//! node refuses it if a proxy has changed that path.

use quoring_api::command::Condition;

use super::{BatchOp, BatchReply, Client, Error, Key, PutOptions};

impl Key<'_> {
    fn has_dot_name(&self) -> bool {
        let is_dots = |name: &str| matches!(name, "." | "..");
        match *self {
            Key::Flat(key) => is_dots(key),
            Key::Cell { table, row, column } => [table, row, column].into_iter().any(is_dots),
        }
    }
}

impl Client {
    /// Sends an operation as a batch, if its key needs that and a batch can express its condition.
    pub(super) async fn send_in_body(
        &self,
        key: Key<'_>,
        options: &PutOptions,
        op: impl FnOnce() -> BatchOp,
    ) -> Option<Result<BatchReply, Error>> {
        if !key.has_dot_name() {
            return None;
        }
        let op = match &options.condition {
            None | Some(Condition::Always) => op(),
            Some(Condition::Absent) => op().if_absent(),
            Some(Condition::VersionIn(versions)) if matches!(versions[..], [version] if version > 0) => {
                op().if_version(versions[0])
            }
            Some(_) => return None,
        };
        let op = options.applied_to(op);
        // Boxed, so that the futures of other calls stay small.
        let results = match &options.idempotency_key {
            Some(key) => Box::pin(self.batch_with_key(&[op], key)).await,
            None => Box::pin(self.batch(&[op])).await,
        };
        Some(results.and_then(|mut results| results.swap_remove(0)))
    }
}
