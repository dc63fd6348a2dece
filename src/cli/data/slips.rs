//! Adds the command that was probably meant to the failure of a name that is not found.
//!
//! Only the name is judged, so that a script which expects the failure pays for no further request.

use quoring_api::text::printable;
use quoring_client::{self as client, Key, StatusCode};

use crate::{cli::exit::Failure, runtime::shell::quote};

/// Returns the failure of `quoring list NAME`. `get NAME` reads a key, so its user may expect keys here too.
pub(in crate::cli) fn of_table(error: client::Error, name: &str) -> Failure {
    // A token for some keys may list no table.
    let is_hidden = error.status() == Some(StatusCode::FORBIDDEN) && as_prefix(name).is_some();
    if !error.is_not_found() && !is_hidden {
        return error.into();
    }
    let prefix = argument("--prefix", as_prefix(name).unwrap_or(name));
    // A whole command to paste would lack the other options.
    let advice = format!(
        "the argument names a table, and --tables lists those; for keys, give quoring list the option {prefix} instead"
    );
    advised(error.into(), &advice)
}

/// Returns the failure of a command about one value. The command `action` also takes a prefix.
pub(super) fn of_key(failure: Failure, key: Key<'_>, action: &str) -> Failure {
    let (Failure::NotFound(_), Key::Flat(name)) = (&failure, key) else { return failure };
    let Some(prefix) = as_prefix(name) else { return failure };
    let prefix = argument("--prefix", prefix);
    advised(failure, &format!("to {action} the keys with this prefix, run `quoring {action} {prefix}`"))
}

/// Returns the command that deletes a row.
pub(super) fn row_deletion(table: &str, row: &str) -> String {
    format!("`quoring delete {} {}`", argument("--table", table), argument("--row", row))
}

/// Returns the prefix that a name such as `app/`, `user:` or `app/*` stands for.
fn as_prefix(name: &str) -> Option<&str> {
    let prefix = name.trim_end_matches('*');
    (!prefix.is_empty() && (prefix != name || prefix.ends_with(['/', ':']))).then_some(prefix)
}

/// Returns an option with its value, for a shell.
fn argument(option: &str, value: &str) -> String {
    let separator = if value.starts_with('-') { '=' } else { ' ' };
    format!("{option}{separator}{}", quote(&printable::line(value)))
}

fn advised(failure: Failure, advice: &str) -> Failure {
    match failure {
        Failure::NotFound(why) => Failure::NotFound(format!("{why}; {advice}")),
        other => Failure::Failed(format!("{other}; {advice}")),
    }
}
