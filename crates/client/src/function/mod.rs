//! Transaction functions: the client records what a function reads, buffers what it writes, and commits the
//! writes on the condition that the reads still hold.

mod merge;
mod names;
mod outside;
mod ranges;
mod reads;
mod rivalry;
mod runs;
mod source;
mod tx;
mod writes;

pub use self::{tx::Tx, writes::TxPutOptions};
