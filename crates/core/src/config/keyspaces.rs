//! The keyspace that a client certificate reaches. This module is not for programs.
//!
//! A rule is `NAME=KEYSPACE`, where `NAME` is a common name, or the start of one with `*`. The rule for the
//! whole name wins, and else that with the longest start.

use std::collections::BTreeSet;

/// The longest name of a keyspace, which is that of a certificate's common name, in bytes.
const MAX_KEYSPACE_NAME_BYTES: usize = 64;

/// The most rules.
pub(super) const MAX_CERTIFICATE_RULES: usize = 1_024;

/// The longest name in a rule, in bytes.
const MAX_RULE_NAME_BYTES: usize = 256;

/// The most keyspaces that are remembered as unconfirmed.
pub const MAX_UNCONFIRMED_KEYSPACES: usize = 256;

/// The option that stores [`KeyspaceChoice::unconfirmed`].
pub(super) const UNCONFIRMED_OPTION: &str = "unconfirmed_keyspaces";

/// What the cluster knows about the names in client certificates.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyspaceChoice {
    /// The setting `keyspace_certificates`.
    pub rules: Vec<String>,
    /// The setting `keyspace_auto_create`.
    pub creates_on_use: bool,
    /// The keyspaces that have arisen from a certificate's name, and that no operator has confirmed.
    pub unconfirmed: BTreeSet<String>,
}

/// Returns whether a text may be the name of a keyspace.
pub(crate) fn is_name(name: &str) -> bool {
    name.len() <= MAX_KEYSPACE_NAME_BYTES
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.:@".contains(&byte))
}

pub(super) fn is_rule(text: &str) -> bool {
    text.rsplit_once('=').is_some_and(|(name, keyspace)| {
        let start = name.strip_suffix('*').unwrap_or(name);
        (1..=MAX_RULE_NAME_BYTES).contains(&name.len())
            && !start.contains(|c: char| c == '*' || c.is_control())
            && is_name(keyspace)
    })
}

impl KeyspaceChoice {
    /// Returns the keyspace that a rule gives to a common name. Where tokens are required, `*` alone matches
    /// nothing: it would let in the certificate of every revoked token.
    pub fn assigned(&self, name: &str, has_tokens: bool) -> Option<&str> {
        let rank = |pattern: &str| match pattern.strip_suffix('*') {
            Some("") if has_tokens => None,
            Some(start) => name.starts_with(start).then_some(start.len()),
            None => (pattern == name).then_some(usize::MAX),
        };
        let rules = self.rules.iter().filter_map(|rule| rule.rsplit_once('='));
        let matching = rules.filter_map(|(pattern, keyspace)| Some((rank(pattern)?, keyspace)));
        matching.max_by_key(|(rank, _)| *rank).map(|(_, keyspace)| keyspace)
    }

    /// Makes sure that no rule sends a tenant's own certificate to the keys of another tenant.
    pub fn keep_apart(&mut self, tenant: &str, has_tokens: bool) {
        if self.assigned(tenant, has_tokens).is_some_and(|keyspace| keyspace != tenant) {
            self.assign(tenant, tenant);
        }
    }

    /// Adds a rule, in place of any for the same name.
    pub fn assign(&mut self, name: &str, keyspace: &str) {
        let rule = format!("{name}={keyspace}");
        self.rules.retain(|old| *old == rule || old.rsplit_once('=').is_none_or(|(old, _)| old != name));
        if !self.rules.contains(&rule) {
            self.rules.push(rule);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_closest_rule_wins() {
        let mut choice = KeyspaceChoice::default();
        for (name, keyspace) in [("node-1", "old"), ("node-1", "one"), ("node-*", "nodes"), ("*", "all")] {
            choice.assign(name, keyspace);
        }
        assert_eq!(choice.rules, ["node-1=one", "node-*=nodes", "*=all"]);
        let of = |has_tokens| ["node-1", "node-12", "A b", ""].map(|name| choice.assigned(name, has_tokens));
        assert_eq!(of(false), ["one", "nodes", "all", "all"].map(Some));
        assert_eq!(of(true), [Some("one"), Some("nodes"), None, None]);
    }

    #[test]
    fn a_rule_has_a_name_and_a_keyspace() {
        assert_eq!(["*=a", "My Client=a", "system:node:*=a", "x=y=a"].map(is_rule), [true; 4]);
        assert_eq!(["a", "=a", "a=", "a=b c", "*x=a", "a\n=a"].map(is_rule), [false; 6]);
    }
}
