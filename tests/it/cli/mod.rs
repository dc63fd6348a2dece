//! The command line, as a person or a script uses it.

mod auth;
mod browser;
mod check;
mod data;
mod down;
mod manual;
mod restore;
mod shell;
pub(crate) mod terminal;
mod tls;
mod transfer;
mod up;
