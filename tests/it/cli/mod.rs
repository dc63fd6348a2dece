//! The command line, as a person or a script uses it.

mod auth;
mod browser;
mod check;
mod cluster_file;
mod coordination;
mod data;
pub(crate) mod down;
mod first_steps;
mod import_export;
mod manual;
mod restore;
mod shell;
pub(crate) mod terminal;
mod tls;
mod transactions;
mod tutorial;
mod undo;
mod up;
