//! The order in which a list of keys or rows passes its names, and the bounds that let it begin behind one.
//!
//! Older nodes do not know the parameter `after`, so the client narrows `from` and `to` instead.

use quoring_api::{
    command::MAX_NAME_BYTES,
    names::{Fold, after_name, after_prefix},
};

use super::ScanOptions;

/// The order of a list.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ListOrder {
    /// Ascending by the bytes of the name.
    #[default]
    Name,
    /// Descending by the bytes of the name.
    Reverse,
    /// The order of the ring, which is the only one below cluster version 5.
    Ring,
}

/// The parameters of a list that [`ScanOptions`] lacks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Walk {
    pub(super) order: ListOrder,
    pub(super) delimiter: Option<String>,
    /// Whether flat keys come with their values.
    pub(super) has_values: bool,
}

impl Walk {
    pub(super) const RING: Self = Self { order: ListOrder::Ring, delimiter: None, has_values: false };

    pub(super) fn parameters(&self) -> [(&'static str, Option<String>); 4] {
        [
            ("order", (self.order != ListOrder::Ring).then(|| "name".to_owned())),
            ("reverse", (self.order == ListOrder::Reverse).then(|| "true".to_owned())),
            ("delimiter", self.delimiter.clone()),
            ("values", self.has_values.then(|| "true".to_owned())),
        ]
    }

    /// Leaves only the entries that follow a name. A group sorts by its own name, and stays or goes whole.
    pub(super) fn begin_after(&mut self, name: &str, bounds: &mut ScanOptions) {
        let delimiter = self.delimiter.clone().filter(|delimiter| !delimiter.is_empty());
        let fold =
            delimiter.map(|delimiter| Fold { prefix: bounds.prefix.clone().unwrap_or_default(), delimiter });
        let group = fold.and_then(|fold| fold.apply(name));
        if self.order == ListOrder::Reverse {
            let end = match group.filter(|group| *group != name) {
                Some(group) => shortened(after_prefix(group)),
                None => Some(name.to_owned()),
            };
            // Nodes ignore an empty bound.
            bounds.to = bounds.to.take().filter(|to| !to.is_empty()).into_iter().chain(end).min();
            return;
        }
        self.order = ListOrder::Name;
        match shortened(group.map_or_else(|| Some(after_name(name)), after_prefix)) {
            Some(first) => bounds.from = bounds.from.take().max(Some(first)),
            None => (bounds.from, bounds.to) = (Some(name.to_owned()), Some(name.to_owned())),
        }
    }
}

/// Returns the lowest name from a bound on, because nodes refuse a bound that is longer than a name can be.
fn shortened(mut bound: Option<String>) -> Option<String> {
    while let Some(long) = bound.as_ref().filter(|bound| bound.len() > MAX_NAME_BYTES) {
        bound = after_prefix(&long[..(0..=MAX_NAME_BYTES).rfind(|at| long.is_char_boundary(*at))?]);
    }
    bound
}
