//! What the leader remembers of its last look at the destination of the schedule.

use quoring_core::coordinator::backups::chains::Name;

use crate::runtime::backup::scheduled::Stock;

/// The results of a survey. All lists begin with the oldest backup.
#[derive(Debug, Clone, Default)]
pub(in crate::node) struct Report {
    pub(in crate::node) to: String,
    pub(super) oldest_restorable: Option<Name>,
    pub(super) unrestorable: Vec<Name>,
    pub(in crate::node) gaps: Vec<Name>,
    pub(in crate::node) foreign: Vec<Name>,
    /// The key file that has changed, and the number of backups that its new key does not open.
    pub(in crate::node) changed_key: Option<(String, usize)>,
}

impl Report {
    pub(super) fn new(to: &str, stock: &Stock) -> Self {
        Self {
            to: to.to_owned(),
            oldest_restorable: stock.restorable().first().copied(),
            unrestorable: stock.unrestorable(),
            gaps: stock.gaps(),
            foreign: stock.foreign(),
            changed_key: stock
                .changed_key_file()
                .map(|file| (file.to_owned(), stock.under_other_keys().len())),
        }
    }
}
