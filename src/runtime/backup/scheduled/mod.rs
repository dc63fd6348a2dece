//! The backups in a schedule's destination: whose they are, which can be restored, and which may go
//! (docs/internals/decisions/0044-the-destination-is-the-catalog.md).

mod choice;
pub(crate) mod deltas;
mod destination;
mod label;
mod listing;
mod scrub;
mod stock;
mod survey;

pub(crate) use self::{
    choice::{Choice, Wanted, choose, has_begun_anew},
    destination::{Destination, absolute, mark_verified, unapplied_schedule},
    label::{Concern, Label, Ledger},
    listing::{Listed, State, list},
    scrub::{Circumstances, Reading, Readings},
    stock::Stock,
    survey::Survey,
};
