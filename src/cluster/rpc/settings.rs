//! Calls about the cluster's settings, its version, and the zones of its coordinators.

use quoring_api::{
    format::{ClusterVersion, VersionRange},
    ids::NodeId,
};
use quoring_core::{
    config::Settings,
    coordinator::{
        command::SettingsChange,
        settings::{Pending, version::Versions},
    },
};
use serde::{Deserialize, Serialize};

use super::{
    calls,
    coordinator::{Effect, LeaderRpc, leader_calls},
};

calls! {
    176 GetSettings => (u64, Settings);
    177 ChangeSettings => Option<SettingsChanged>;
    178 GetVersions => Versions;
    179 RaiseVersion => Versions;
    180 GetSupported => VersionRange;
    181 SetCoordinatorZone => ();
}

leader_calls! {
    GetSettings: None,
    ChangeSettings: NotIdempotent,
    GetVersions: None,
    // A repeat may be refused while the first attempt is still being committed.
    RaiseVersion: NotIdempotent,
    SetCoordinatorZone: Idempotent,
}

/// Returns the revision of the settings, and the settings in force.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetSettings;

/// Commits settings, and sends the new map to every node. Returns `None` if another change came first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeSettings(pub SettingsChange);

/// What is left to do after [`ChangeSettings`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingsChanged {
    /// How far the shards are from `replication`.
    pub pending: Pending,
    /// `host:port` of each node that did not acknowledge the new map in time.
    pub unreached: Vec<String>,
}

/// Returns the active version, and those that each member supports.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetVersions;

/// Raises the active version, if every member supports the new one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaiseVersion {
    /// The new version; by default the newest that any member supports.
    pub to: Option<ClusterVersion>,
}

/// Asks any node for the versions that its binary supports.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetSupported;

/// Commits the zone that a coordinator was started with. It needs [`ClusterVersion::ZONES`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SetCoordinatorZone {
    pub(crate) node: NodeId,
    pub(crate) zone: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::rpc::tests::row;
    use quoring_core::{
        coordinator::settings::version::NodeVersions,
        ring::map::sample::{SETTINGS, settings},
    };

    #[test]
    fn calls_have_fixed_bytes() {
        let range = VersionRange { min: ClusterVersion(1), max: ClusterVersion(3) };
        let nodes = vec![NodeVersions { node: NodeId(4), addr: "w:2".into(), supports: Some(range) }];
        let (versions, text) =
            (Versions { version: ClusterVersion(2), nodes }, "02 | 01 | 04 03 'w:2' 01 01 03");
        let change = ChangeSettings(SettingsChange { revision: 3, settings: settings(), auth: None });
        let changed =
            SettingsChanged { pending: Pending { shards: 4, workers: 5 }, unreached: vec!["w:2".into()] };
        let rows = [
            row(GetSettings, "", &(3, settings()), &format!("03 | {SETTINGS}")),
            row(change, &format!("03 | {SETTINGS} | 00"), &Some(changed), "01 | 04 05 | 01 03 'w:2'"),
            row(GetVersions, "", &versions, text),
            row(RaiseVersion { to: Some(ClusterVersion(2)) }, "01 02", &versions, text),
            row(GetSupported, "", &range, "01 03"),
            row(SetCoordinatorZone { node: NodeId(4), zone: Some("z".into()) }, "04 01 01 'z'", &(), ""),
        ];
        assert_eq!(rows, [176, 177, 178, 179, 180, 181]);
        assert_eq!(rows, METHODS, "a call without a row");
    }
}
