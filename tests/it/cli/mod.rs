//! The command line, as a person or a script uses it.

mod auth;
mod browser;
mod data;
mod down;
mod restore;
mod shell;
mod terminal;
mod tls;
mod up;
