//! Transaction functions: the client records what a function reads, buffers what it writes, and commits the
//! writes on the condition that the reads still hold.

mod reads;
mod rivalry;
mod runs;
mod source;
mod turns;
mod tx;
mod writes;

pub(crate) use self::turns::Lines;
pub use self::{tx::Tx, writes::TxPutOptions};
