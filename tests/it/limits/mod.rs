//! What a node records of its callers, and how much it allows them.

mod audit;
mod quotas;
mod rights;
mod tenant;
