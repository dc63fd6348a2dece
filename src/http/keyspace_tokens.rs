//! How a token selects a keyspace of etcd's API.

use quoring_core::auth::{Grant, Rights};

/// The beginning of the table whose permissions are those of a keyspace.
pub(super) const TABLE_PREFIX: &str = "etcd/";

/// Returns the keyspace that these permissions cover, if there is exactly one.
pub(super) fn only_keyspace(rights: &Rights) -> Option<&str> {
    let mut found = None;
    for grant in rights.grants() {
        if let Grant::Data { table, rows, can } = grant
            && rows.is_all()
            && !can.is_empty()
            && (table.matches(TABLE_PREFIX) || table.as_str().starts_with(TABLE_PREFIX))
        {
            let name = table.as_str().strip_prefix(TABLE_PREFIX).filter(|name| !name.ends_with('*'))?;
            if *found.get_or_insert(name) != name {
                return None;
            }
        }
    }
    found
}
