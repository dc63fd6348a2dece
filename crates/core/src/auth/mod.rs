//! Tokens and their rights: what the cluster map says about clients. This module is pure.
//!
//! Not here: how a node recognizes a caller ([`quoring::runtime::authenticator`]), and which right a request
//! needs (the routes in [`crate::http`]).

mod caller;
mod change;
mod limits;
mod rights;
#[cfg(any(test, feature = "samples"))]
pub mod sample;
mod secret;
#[cfg(test)]
mod tests;
mod token;

pub use self::{
    caller::{Caller, Credential},
    change::{Change, MAX_TOKENS, Rejected},
    limits::{Limits, MAX_TABLE_QUOTAS},
    rights::{ClusterRight, DataRight, Grant, InvalidRights, MAX_GRANTS, Pattern, Rights},
    secret::{Digest, InvalidSecret, Salt, Secret, SecretHash},
    token::{Auth, ROOT, Token, TokenId},
};
