//! The flags by which a coordinator finds the others: a list of addresses, or a name in DNS.

use clap::Args;
use quoring_core::config::{Address, DnsPeers};

/// One entry of `--peers`.
#[derive(Debug, Clone)]
enum Entry {
    Node(Address),
    Dns(Address),
}

/// The other nodes of a coordinator.
#[derive(Debug, Clone, Args)]
pub(super) struct PeerFlags {
    /// All coordinators that bootstrap the cluster, including this one, or dns:NAME:PORT for a name that
    /// resolves to every node. A node with an existing directory takes these as the coordinators' current
    /// addresses [default: only this node; for quoring coordinator, the coordinators of cluster.toml if one
    /// has this port]
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',', value_parser = entry)]
    peers: Vec<Entry>,
    /// With --peers dns:…, bootstrap a cluster once COUNT nodes with this flag have found each other. Give it
    /// to exactly COUNT nodes; the others only join
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u8).range(1..=9))]
    bootstrap_expect: Option<u8>,
    /// This node's number, from 0, among nodes that share one command line. Only the first COUNT nodes obey
    /// --bootstrap-expect
    #[arg(long, value_name = "NUMBER", requires = "bootstrap_expect")]
    ordinal: Option<u32>,
}

/// The meaning of [`PeerFlags`].
pub(super) enum Peers {
    Unset,
    Listed(Vec<Address>),
    Dns(DnsPeers),
}

impl PeerFlags {
    pub(super) fn resolve(self) -> Result<Peers, String> {
        if let [Entry::Dns(name)] = &self.peers[..] {
            let is_candidate = |count: &u8| self.ordinal.is_none_or(|ordinal| ordinal < u32::from(*count));
            let bootstrap_expect = self.bootstrap_expect.filter(is_candidate);
            return Ok(Peers::Dns(DnsPeers { name: name.clone(), bootstrap_expect }));
        }
        let address = |entry| match entry {
            Entry::Node(address) => Ok(address),
            Entry::Dns(_) => Err("--peers takes either a list of addresses or one dns:NAME:PORT"),
        };
        let listed = self.peers.into_iter().map(address).collect::<Result<Vec<_>, _>>()?;
        if self.bootstrap_expect.is_some() {
            return Err("--bootstrap-expect needs --peers dns:NAME:PORT".to_owned());
        }
        Ok(if listed.is_empty() { Peers::Unset } else { Peers::Listed(listed) })
    }
}

fn entry(text: &str) -> Result<Entry, String> {
    // The address comes first: a host may be named `dns`.
    match (text.parse::<Address>(), text.strip_prefix("dns:")) {
        (Ok(address), _) => Ok(Entry::Node(address)),
        (Err(error), None) => Err(error.to_string()),
        (Err(_), Some(name)) => {
            name.parse().map(Entry::Dns).map_err(|_| "must be dns:NAME:PORT, such as dns:quoring:8080".into())
        }
    }
}
