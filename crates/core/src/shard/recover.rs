//! The first entry of a shard that has lost its majority, and perhaps a part of its history.

use quoring_api::{command::Version, ids::KeyRange};

use super::{
    AnyShard, changed_keys, changes, etcd,
    meta::Meta,
    view::{Fatal, State},
};

/// Raises a shard's version, and narrows its key range to at most `most`. Returns that range.
pub fn recover(
    state: &mut (impl State + ?Sized),
    shard: impl Into<AnyShard>,
    version: Version,
    most: KeyRange,
) -> Result<Option<KeyRange>, Fatal> {
    let shard = shard.into();
    let mut meta = Meta::read(state, shard)?;
    if meta.key_range.is_none_or(|own| own != most && own.covers(&most)) {
        meta.narrow(state, shard, most)?;
    }
    etcd::jump_to(state, shard, &mut meta, version)?;
    // Watchers may have seen changes that are lost.
    changes::end_all(state, shard.group, &mut meta)?;
    changed_keys::end(state, shard.group)?;
    meta.write(state, shard);
    Ok(meta.key_range)
}
