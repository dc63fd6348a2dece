//! The names of Consul datacenters.

/// The most datacenters. Every map carries their names.
pub(super) const MAX_DATACENTERS: usize = 1_000;
/// The longest name of a datacenter, in bytes.
const MAX_DATACENTER_BYTES: usize = 64;
/// The only datacenter unless the setting names others.
pub(super) const DEFAULT_DATACENTER: &str = "dc1";

/// Returns whether a text may be the name of a datacenter.
pub(super) fn is_datacenter(name: &str) -> bool {
    (1..=MAX_DATACENTER_BYTES).contains(&name.len())
        && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_'))
}
