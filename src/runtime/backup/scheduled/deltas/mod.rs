//! Deltas: the continuous backups that a schedule writes between its ordinary ones (decision 53).
//!
//! A delta has every cell that may have changed since some earlier cuts, and it lists those cuts. **A backup
//! whose cut a delta lists, changed by that delta, equals the delta's cut.** The earlier cut may be that of a
//! delta or of an ordinary backup. For example, the deltas 7 and 8 are cut at 35 s and 40 s, and a full
//! backup at 38 s. Delta 8 lists both earlier cuts. It also repeats the changes from 35 s to 38 s, which does
//! the full backup no harm. No clock decides what follows what, and times only narrow the search.

mod file;
mod fold;
mod name;
mod route;
mod spans;
mod store;
#[cfg(test)]
mod tests;

pub(crate) use self::{
    file::{Delta, Encoder, Piece, Summary},
    fold::fold,
    name::DeltaName,
    route::{Beyond, Origin, Route},
    spans::{Span, spans},
    store::Deltas,
};
