//! Offers the settings of a backup to a new cluster, and says in what the two clusters differ.

use std::collections::BTreeSet;

use bytes::Bytes;
use hyper::{Method, http::uri::PathAndQuery};
use quoring_api::format::{self, ClusterVersion};
use quoring_client::{Request, Target};
use quoring_core::config::{Settings, SettingsDocument};
use serde_json::json;

use super::pipeline::Error;
use crate::{
    cluster::rpc::restore::{AdoptSettings, SETTINGS_FORMAT},
    runtime::backup::Backup,
};

const DATACENTERS: &str = "consul_datacenters";

/// Has a cluster whose restore has not begun adopt the backup's settings. `stored` names the datacenters that
/// have data in the backup. Returns a line for each thing that the operator should know.
pub(crate) async fn adopt(
    backup: &Backup,
    stored: &BTreeSet<String>,
    target: &Target,
) -> Result<Vec<String>, Error> {
    let (mut old, mut lines) = (backup.settings(), Vec::new());
    if !old.contains_key("max_value") {
        lines.push(
            "this backup records no setting but the partitioner; if you had raised max_value, raise it again"
                .to_owned(),
        );
    }
    if !old.contains_key(DATACENTERS) && !stored.is_empty() {
        let mut names = Vec::from_iter(stored);
        names.sort_by_key(|name| Settings::default().consul_datacenters().all(|default| default != *name));
        if names.len() > 1 {
            lines.push(format!(
                "warning: this backup does not say which datacenter was the default; check that it comes first in \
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
    lines.extend(differences(&old, &before, &new));
    let is_served = |name: &String| {
        new.get(DATACENTERS).and_then(|all| all.as_array()).is_some_and(|all| all.contains(&json!(name)))
    };
    lines.extend(stored.iter().filter(|name| !is_served(name)).map(|name| {
        format!(
            "warning: the backup has the datacenter {name}, which is not served until {DATACENTERS} names it"
        )
    }));
    Ok(lines)
}

fn differences(old: &SettingsDocument, before: &SettingsDocument, new: &SettingsDocument) -> Vec<String> {
    let line = |(name, was): (&String, _)| {
        // The tokens of the backup decide that, and the restore reports on them.
        let is = new.get(name).filter(|_| name != "auth")?;
        if is == was {
            let replaced = before.get(name).filter(|replaced| *replaced != is)?;
            return Some(format!("{name} = {is}, as in the backup, replaces the default {replaced}"));
        }
        let difference = format!("{name} = {is} differs from the backup's {was}");
        Some(match name.as_str() {
            "partitioner" => {
                format!("warning: {difference}, so a retry of an earlier transaction is applied again")
            }
            _ => difference,
        })
    };
    old.iter().filter_map(line).collect()
}
