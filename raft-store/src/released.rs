//! Released methods, as adapters. They are deprecated, so the lint keeps live code from calling them.

use crate::{Store, StoreError};

impl Store {
    /// Discards the state for whatever damage has been found.
    #[deprecated(since = "0.3.0", note = "use `discard_state_for`")]
    pub fn discard_state(&self) -> Result<(), StoreError> {
        self.discard_state_for(self.damage())
    }
}
