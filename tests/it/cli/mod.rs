//! The command line, as a person or a script uses it.

mod auth;
mod browser;
mod check;
mod data;
mod down;
mod restore;
mod shell;
pub(crate) mod terminal;
mod tls;
mod up;
