//! etcd's API on real processes. The programs that use it are tested by `.ci/test programs`.

mod calls;
mod certificates;
pub(crate) mod client;
mod faults;
mod floods;
mod refusals;
mod restores;
mod rights;
mod site;
pub(crate) mod tenants;
mod watches;
