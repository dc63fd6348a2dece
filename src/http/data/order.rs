//! The order of a list of rows or keys, as its parameters ask for it.

use quoring_api::names::Fold;
use quoring_core::auth::Caller;

use crate::{
    cluster::router::across::{
        names::{self, NameSelection},
        scan::Selection,
        visible,
    },
    http::{
        error::Problem,
        input::{after::names_after, params::Params},
    },
};

/// The parameters of a list by name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct ByName {
    pub(super) reverse: bool,
    pub(super) delimiter: Option<String>,
    /// The item that the list begins behind.
    pub(super) after: Option<String>,
    /// Whether only the number of rows is wanted.
    pub(super) count: bool,
}

impl ByName {
    /// Returns `None` for a list in ring order.
    pub(super) fn parse(params: &Params<'_>, is_stream: bool) -> Result<Option<Self>, Problem> {
        let by_name = Self {
            reverse: params.flag("reverse")?,
            delimiter: params.bound("delimiter")?.map(str::to_owned),
            after: params.bound("after")?.map(str::to_owned),
            count: params.flag("count")?,
        };
        if by_name.count && (by_name.delimiter.is_some() || params.get("limit")?.is_some() || is_stream) {
            return Err(Problem::invalid(
                "'count' cannot be combined with 'delimiter', 'limit' or 'Accept: application/x-ndjson'",
            ));
        }
        match (params.get("order")?, by_name != Self::default()) {
            // A loop begins with an empty `after`, and its first page needs the order of the others.
            (None, false) => Ok(params.get("after")?.map(|_| by_name)),
            (Some("ring"), false) => Ok(None),
            (None | Some("name"), _) => Ok(Some(by_name)),
            (Some("ring"), true) => Err(Problem::invalid(
                "'after', 'reverse', 'delimiter' and 'count' need 'order=name', not 'order=ring'",
            )),
            (Some(_), _) => Err(Problem::invalid("'order' must be 'ring' (the default) or 'name'")),
        }
    }

    /// Returns the name of a list in this order, which its cursors are bound to.
    pub(super) fn name_of(&self, list: &str) -> String {
        let delimiter = self.delimiter.as_deref().unwrap_or_default();
        format!("names\n{}\n{}\n{delimiter}\n{list}", u8::from(self.reverse), delimiter.len())
    }

    /// Returns the selected rows that a caller may see. The shards get no other names, so neither items nor
    /// counts nor cursors can tell of hidden rows.
    pub(super) fn select(&self, selection: &Selection, caller: &Caller) -> NameSelection {
        let Selection { table, prefix, from, to, column, values, consistency } = selection.clone();
        let mut ranges = names::bounded(&prefix, from.as_deref(), to.as_deref());
        if let Some(visible) = visible::restriction(caller, &table) {
            ranges = names::allowed(&ranges, &visible);
        }
        let fold = self.delimiter.clone().map(|delimiter| Fold { prefix, delimiter });
        if let Some(after) = &self.after {
            let rest = names_after(after, self.reverse, fold.as_ref());
            ranges = ranges.iter().filter_map(|range| range.intersect(rest.as_ref()?)).collect();
        }
        NameSelection { table, ranges, column, reverse: self.reverse, fold, values, consistency }
    }
}
