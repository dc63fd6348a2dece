//! Tokens and their rights: what the cluster map says about clients. This module is pure.
//!
//! Not here: how a node recognizes a caller (the server's `runtime::authenticator`), and which right a
//! request needs (its table of routes).

mod caller;
mod change;
mod rights;
#[cfg(any(test, feature = "samples"))]
pub mod sample;
mod secret;
#[cfg(test)]
mod tests;
mod token;

#[doc(hidden)]
pub use quoring_api::{
    bodies::tokens::{ClusterRight, DataRight, Limits},
    limits::{MAX_GRANTS, MAX_TABLE_QUOTAS},
    secret::{InvalidSecret, Secret},
};

pub use self::{
    caller::{Caller, Credential},
    change::{Change, MAX_TOKENS, Rejected},
    rights::{Grant, InvalidRights, Pattern, Rights},
    secret::{Digest, Salt, SecretHash},
    token::{Auth, ROOT, Token, TokenId},
};
