//! Judges the zones: which losses the cluster survives, its home, and the zones that it waits for.

pub(super) mod home;
pub(super) mod layout;
pub(super) mod risks;
pub(crate) mod silent;
pub(super) mod spelling;
