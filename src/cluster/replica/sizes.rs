//! Keeps the profiles of the spaces on this node, and what each replica has learnt from them.
//!
//! A result holds as long as the bytes of the space's cells stay the same, so an idle node reads nothing.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use parking_lot::Mutex;
use quoring_api::ids::{KeyRange, Position};
use quoring_core::shard::{
    keys,
    sizes::{Lump, Profile},
    view::Fatal,
};
use raft_store::Reader;
use tokio::time::Instant;

use super::view::{AppliedView, unreadable};

/// The rest after drawing a profile, while the files of its space keep changing, as a multiple of the work.
const PROFILE_REST_FACTOR: u32 = 10;

/// A lump is looked for again once its shard's size has changed by one part in this many.
const LUMP_CHANGE_DIVISOR: u64 = 16;

/// Size of a shard's data when it was last measured.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Size {
    /// Approximate bytes on disk.
    pub bytes: u64,
    /// The shard's arc at that time; `None` before its first split.
    pub key_range: Option<KeyRange>,
}

/// How old a profile may be.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Age {
    /// It shows the present files.
    Present,
    /// It may lack the tables that have arrived during its rest.
    Recent,
}

struct Drawn {
    profile: Arc<Profile>,
    rests_until: Instant,
}

/// The profile of one space. It is locked while it is drawn, so the shards of that space share the work.
type Shared = Mutex<Option<Drawn>>;

/// The profiles by the numbers of their spaces. Each lives as long as a replica uses it.
#[derive(Default)]
pub(super) struct Profiles(Mutex<BTreeMap<u64, Weak<Shared>>>);

impl Profiles {
    fn of(&self, space: u64) -> Arc<Shared> {
        let mut all = self.0.lock();
        all.get(&space).and_then(Weak::upgrade).unwrap_or_else(|| {
            let shared = Arc::default();
            all.retain(|_, other| other.strong_count() > 0);
            all.insert(space, Arc::downgrade(&shared));
            shared
        })
    }
}

/// What the size of an arc depends on.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Basis {
    arc: KeyRange,
    space_bytes: u64,
    profile_bytes: u64,
}

/// The last search for a lump.
struct Search {
    size: Size,
    least_bytes: u64,
    lump: Option<Lump>,
}

/// The sizes of one replica. All methods but [`Self::lump`] block.
pub(super) struct Sizes {
    profiles: Arc<Profiles>,
    /// Keeps the profile of the replica's space alive.
    shared: Mutex<Arc<Shared>>,
    measured: Mutex<Option<(Basis, u64)>>,
    search: Mutex<Option<Search>>,
}

impl Sizes {
    pub(super) fn new(profiles: Arc<Profiles>) -> Self {
        Self { profiles, shared: Mutex::default(), measured: Mutex::default(), search: Mutex::default() }
    }

    /// Returns the bytes of an arc's cells.
    pub(super) fn of_arc(&self, state: &Reader, arc: KeyRange, age: Age) -> Result<u64, Fatal> {
        let space_bytes = cell_bytes(state)?;
        if arc == KeyRange::FULL {
            return Ok(space_bytes);
        }
        let profile = self.profile(state, age)?;
        let basis = Basis { arc, space_bytes, profile_bytes: profile.bytes };
        let known = self.measured.lock().filter(|known| known.0 == basis);
        let bytes = match known {
            Some(known) => known.1,
            None => profile.bytes_in(arc, None, &size_of(state))?,
        };
        *self.measured.lock() = Some((basis, bytes));
        Ok(bytes)
    }

    /// Returns the bytes of an arc's cells whose keys are below `end`.
    pub(super) fn before(&self, state: &Reader, arc: KeyRange, end: &[u8]) -> Result<u64, Fatal> {
        if arc == KeyRange::FULL {
            let cells = keys::cells();
            return size_of(state)(&cells.0, end.min(&cells.1[..]));
        }
        self.profile(state, Age::Recent)?.bytes_in(arc, Some(end), &size_of(state))
    }

    /// Returns the position that halves the bytes of an arc; `None` if all of them have one position.
    pub(super) fn middle(&self, state: &Reader, arc: KeyRange) -> Result<Option<Position>, Fatal> {
        self.profile(state, Age::Present)?.middle(&view(state)?, arc, &size_of(state))
    }

    /// Brings [`Self::lump`] up to date for a shard of this size. Without `least_bytes`, nothing is a lump.
    pub(super) fn look_for_lump(
        &self,
        state: &Reader,
        size: Size,
        least_bytes: Option<u64>,
    ) -> Result<(), Fatal> {
        let Some(least_bytes) = least_bytes.filter(|least| size.bytes >= *least) else {
            *self.search.lock() = None;
            return Ok(());
        };
        let holds = |last: &Search| {
            (last.size.key_range, last.least_bytes) == (size.key_range, least_bytes)
                && last.size.bytes.abs_diff(size.bytes) <= size.bytes / LUMP_CHANGE_DIVISOR
        };
        if !self.search.lock().as_ref().is_some_and(holds) {
            let profile = self.profile(state, Age::Present)?;
            let arc = size.key_range.unwrap_or(KeyRange::FULL);
            let lump = Lump::find(&view(state)?, &profile, arc, least_bytes, &size_of(state))?;
            *self.search.lock() = Some(Search { size, least_bytes, lump });
        }
        Ok(())
    }

    pub(super) fn lump(&self) -> Option<Lump> {
        self.search.lock().as_ref()?.lump.clone()
    }

    fn profile(&self, state: &Reader, age: Age) -> Result<Arc<Profile>, Fatal> {
        let shared = self.profiles.of(state.space_id().map_err(unreadable)?);
        *self.shared.lock() = shared.clone();
        let mut drawn = shared.lock();
        let bytes = cell_bytes(state)?;
        let began = Instant::now();
        let serves = |drawn: &&Drawn| {
            // A profile that misses half of the bytes would show a large shard as a small one.
            let may_rest = age == Age::Recent && bytes / 2 < drawn.profile.bytes;
            drawn.profile.bytes == bytes || (may_rest && began < drawn.rests_until)
        };
        if let Some(drawn) = drawn.as_ref().filter(serves) {
            return Ok(drawn.profile.clone());
        }
        let profile = Arc::new(Profile::draw(&view(state)?, &size_of(state))?);
        let rests_until = Instant::now() + began.elapsed() * PROFILE_REST_FACTOR;
        *drawn = Some(Drawn { profile: profile.clone(), rests_until });
        Ok(profile)
    }
}

fn view(state: &Reader) -> Result<AppliedView, Fatal> {
    AppliedView::of(state).map_err(unreadable)
}

fn size_of(state: &Reader) -> impl Fn(&[u8], &[u8]) -> Result<u64, Fatal> {
    |from, to| Ok(state.sizes_bytes(&[(from.to_vec(), to.to_vec())]).map_err(unreadable)?.iter().sum())
}

/// Returns the bytes of the cells of all shards in the space.
fn cell_bytes(state: &Reader) -> Result<u64, Fatal> {
    let cells = keys::cells();
    size_of(state)(&cells.0, &cells.1)
}
