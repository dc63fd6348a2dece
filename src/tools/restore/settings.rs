//! Offers the settings of a backup to a new cluster, and says in what the two clusters differ.

use std::collections::BTreeSet;

use bytes::Bytes;
use hyper::{Method, http::uri::PathAndQuery};
use quoring_api::format::{self, ClusterVersion};
use quoring_client::{Request, Target};
use quoring_core::config::{ClusterSettings, SettingsDocument};
use serde_json::json;

use super::pipeline::Error;
use crate::{
    cluster::rpc::restore::{AdoptSettings, SETTINGS_FORMAT},
    runtime::backup::Backup,
};

const DATACENTERS: &str = "consul_datacenters";

/// What the operator should know about the settings of a restored cluster.
#[derive(Default)]
pub(crate) struct Remarks {
    /// The reasons to stop the restore before it loads data.
    pub(crate) warnings: Vec<String>,
    /// The lines for the summary.
    pub(crate) notes: Vec<String>,
}

/// Has a cluster whose restore has not begun adopt the backup's settings. `stored` names the datacenters that
/// have data in the backup.
pub(crate) async fn adopt(
    backup: &Backup,
    stored: &BTreeSet<String>,
    target: &Target,
) -> Result<Remarks, Error> {
    let (mut old, mut remarks) = (backup.settings(), Remarks::default());
    if !old.contains_key("max_value") {
        remarks.notes.push(
            "this backup records no setting but the partitioner; if you had raised max_value, raise it again"
                .to_owned(),
        );
    }
    if !old.contains_key(DATACENTERS) && !stored.is_empty() {
        let mut names = Vec::from_iter(stored);
        names.sort_by_key(|name| !ClusterSettings::default().consul_datacenters.contains(name));
        if names.len() > 1 {
            remarks.warnings.push(format!(
                "this backup does not say which datacenter was the default; check that it comes first in \
                 {DATACENTERS}"
            ));
        }
        old.insert(DATACENTERS.into(), json!(names));
    }
    let read = || target.clone().call(|client| async move { client.settings().await });
    let before = read().await?;
    let versions = target.clone().call(|client| async move { client.versions().await }).await?;
    if versions.version >= ClusterVersion::SERVED_TIME {
        let body = Bytes::from(format::encode::<SETTINGS_FORMAT>(&AdoptSettings(json!(old).to_string())));
        let request =
            &Request { body, ..Request::new(Method::POST, PathAndQuery::from_static("/cluster/restore")) };
        target.clone().call(|client| async move { client.send(request.clone()).await }).await?;
    }
    let new = read().await?;
    remarks.add_differences(&old, &before, &new);
    let is_served = |name: &String| {
        new.get(DATACENTERS).and_then(|all| all.as_array()).is_some_and(|all| all.contains(&json!(name)))
    };
    remarks.warnings.extend(stored.iter().filter(|name| !is_served(name)).map(|name| {
        format!("the backup has the datacenter {name}, which is not served until {DATACENTERS} names it")
    }));
    if versions.version >= ClusterVersion::SCHEDULES {
        let status = target.clone().call(|client| async move { client.backup_schedule().await }).await?;
        remarks.notes.extend(status.schedule.filter(|_| status.paused).map(|schedule| {
            format!("the backup schedule for {} is paused; to continue it, run `quoring backup schedule --resume`", schedule.to)
        }));
    }
    Ok(remarks)
}

impl Remarks {
    /// Compares the backup's settings, `old`, with the cluster's before and after the adoption.
    fn add_differences(&mut self, old: &SettingsDocument, before: &SettingsDocument, new: &SettingsDocument) {
        for (name, was) in old {
            // The tokens of the backup decide `auth`, and the restore reports on them.
            let Some(is) = new.get(name).filter(|_| name != "auth") else { continue };
            let difference = format!("{name} = {is} differs from the backup's {was}");
            if is != was && name == "partitioner" {
                self.warnings
                    .push(format!("{difference}, so a retry of an earlier transaction is applied again"));
            } else if is != was {
                self.notes.push(difference);
            } else if let Some(replaced) = before.get(name).filter(|replaced| *replaced != is) {
                self.notes.push(format!("{name} = {is}, as in the backup, replaces the default {replaced}"));
            }
        }
    }
}
