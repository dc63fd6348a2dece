//! The ids of leases: 24 random hex digits, from cluster version 8 the digits `00`, and then the number of
//! the token that owns the lease, if one does. A gateway can thus tell whose a lease is without asking a
//! shard.

use quoring_core::{
    auth::TokenId,
    shard::leases::layout::{self, DECIDING_DIGITS, RANDOM_DIGITS},
};

/// The id of a lease, which need not exist.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct LeaseId(String);

impl LeaseId {
    pub(super) fn new(random: u64, more: u32, is_deciding: bool, owner: Option<TokenId>) -> Self {
        let owner = owner.map(|owner| format!("{:x}", owner.0)).unwrap_or_default();
        let kind = if is_deciding { DECIDING_DIGITS } else { "" };
        Self(format!("{random:016x}{more:08x}{kind}{owner}"))
    }

    /// Returns the lease that a caller means by a text. `caller` is `None` if no token is required. A text
    /// that is no id, or the id of another token's lease, stands for a lease that has never existed.
    pub fn of_caller(text: &str, caller: Option<TokenId>) -> Self {
        let is_id = (RANDOM_DIGITS..=RANDOM_DIGITS + 16).contains(&text.len())
            && text.bytes().all(|digit| digit.is_ascii_hexdigit());
        let id = Self(text.to_owned());
        let is_usable = is_id && (id.owner().is_none() || caller.is_none() || id.owner() == caller);
        if is_usable { id } else { Self("none".into()) }
    }

    /// Takes an id as a shard has stored it.
    pub fn stored(id: String) -> Self {
        Self(id)
    }

    /// Returns the token that has made the lease.
    pub fn owner(&self) -> Option<TokenId> {
        layout::owner(&self.0)
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    pub(super) fn row(&self) -> String {
        layout::lease_row(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_is_unknown_to_other_tokens() {
        let (own, other) = (Some(TokenId(0x1f)), Some(TokenId(0xf)));
        let (id, ownerless) = (LeaseId::new(1, 2, false, own), LeaseId::new(1, 2, true, None));
        for owner in [None, own, Some(TokenId::LOCAL)] {
            for is_deciding in [false, true] {
                let id = LeaseId::new(0, 0, is_deciding, owner);
                assert_eq!((id.owner(), layout::is_deciding(&id.row())), (owner, is_deciding));
            }
        }
        assert_eq!(id.as_str(), "0000000000000001000000021f");
        assert_eq!(LeaseId::of_caller(id.as_str(), own), id);
        assert_eq!(LeaseId::of_caller(id.as_str(), None), id);
        assert_eq!(LeaseId::of_caller(ownerless.as_str(), other), ownerless);
        for text in [id.as_str(), "", "~", "ééééééééééééé", "000000000000000100000002+f", &"f".repeat(41)]
        {
            assert_eq!(LeaseId::of_caller(text, other).as_str(), "none", "{text}");
        }
    }
}
