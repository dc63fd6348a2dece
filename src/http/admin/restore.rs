//! `POST /cluster/restore`, which takes the uploads of `quoring restore`, and `GET /cluster/standby`.

use quoring_api::{
    error::Error,
    format::{self, ClusterVersion},
};
use quoring_core::ring::restore::Refused;
use serde::Serialize;

use crate::{
    cluster::{
        router::malformed_upload,
        rpc::{
            deltas::{GetStandby, STANDBY_FORMAT},
            restore::{AdoptSettings, Progress, SETTINGS_FORMAT, UPLOAD_FORMAT},
        },
    },
    http::{
        error::{Kind, Problem},
        routing::{
            request::Call,
            response::{self, Response},
        },
    },
};

/// The reply to a follower.
#[derive(Serialize)]
struct Following {
    loaded: u64,
    done: bool,
    standby: Option<quoring_core::coordinator::standby::Standby>,
}

/// `POST /cluster/restore`.
pub(crate) async fn post(call: Call) -> Result<Response, Problem> {
    let map = call.backend().require_map()?;
    let mut restore =
        map.restore.ok_or_else(|| Problem::new(Kind::Refused, Refused::NotAwaited.to_string()))?;
    if let Ok(offer) = format::decode::<SETTINGS_FORMAT, AdoptSettings>(&call.body) {
        call.require_version(ClusterVersion::SERVED_TIME)?;
        call.backend().coordinate(offer, call.deadline).await?;
    } else if let Ok(upload) = format::decode::<STANDBY_FORMAT, _>(&call.body) {
        call.require_version(ClusterVersion::CONTINUOUS_BACKUPS)?;
        let standby = Box::pin(call.backend().follow(upload, call.deadline)).await?;
        return response::json(&Following { loaded: restore.loaded, done: restore.is_done, standby });
    } else {
        let (backup, upload) =
            format::decode::<UPLOAD_FORMAT, _>(&call.body).map_err(|_| malformed_upload())?;
        restore = Box::pin(call.backend().upload(backup, upload, call.deadline)).await?;
    }
    response::json(&Progress { loaded: restore.loaded, done: restore.is_done })
}

/// `GET /cluster/standby`.
pub(crate) async fn standby(call: Call) -> Result<Response, Problem> {
    let map = call.backend().require_map()?;
    let none = || Error::NotFound("this cluster is no standby; `quoring restore --follow` makes one".into());
    if !map.options().has_standby() {
        return Err(none().into());
    }
    let standby = call.backend().coordinate(GetStandby, call.deadline).await?.ok_or_else(none)?;
    response::json(&standby.status(!map.is_restoring(), call.backend().clock().now()))
}
