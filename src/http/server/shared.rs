//! What all connections share.

use std::{sync::Arc, time::Duration};

use axum::Router;
use futures_util::future::BoxFuture;
use h2::{RecvStream, server::SendResponse};
use hyper::Request;
use tokio::time::{sleep, timeout};

use super::{piece::Piece, signals::ClientConnection, tenants::Tenants};
use crate::{
    http::{
        context::Gateway,
        limits::{IDLE_GRACE, RESERVED_IDLE_TIMEOUT, SHUTDOWN_IDLE_TIMEOUT},
    },
    runtime::tls::Tls,
};

/// Serves a gRPC call until it has ended.
pub(crate) type Grpc = Arc<
    dyn Fn(Arc<ClientConnection>, Request<RecvStream>, SendResponse<Piece>) -> BoxFuture<'static, ()>
        + Send
        + Sync,
>;

/// What every connection needs; cheap to clone.
#[derive(Clone)]
pub(crate) struct Server {
    pub(crate) gateway: Arc<Gateway>,
    pub(crate) tls: Option<Arc<Tls>>,
    pub(crate) app: Router,
    pub(crate) grpc: Grpc,
    pub(crate) tenants: Arc<Tenants>,
}

impl Server {
    /// Returns how long a connection may be without a request.
    pub(super) fn idle_limit(&self, reserved: bool) -> Duration {
        if reserved { RESERVED_IDLE_TIMEOUT } else { self.gateway.backend.idle_timeout() + IDLE_GRACE }
    }

    /// Waits for the first bytes of a client, as long as a connection may be idle.
    pub(super) async fn unless_idle<T>(&self, reserved: bool, reading: impl Future<Output = T>) -> Option<T> {
        let idle_at_shutdown = async {
            self.shutdown_requested().await;
            sleep(SHUTDOWN_IDLE_TIMEOUT).await;
        };
        tokio::select! {
            read = timeout(self.idle_limit(reserved), reading) => read.ok(),
            // A client that has sent nothing for a while waits for no response.
            () = idle_at_shutdown => None,
        }
    }

    /// Returns once the server is about to stop.
    pub(super) async fn shutdown_requested(&self) {
        let mut shutting_down = self.gateway.shutting_down.subscribe();
        // Waiting cannot fail: the gateway, and with it the sender, is alive.
        let _ = shutting_down.wait_for(|shutting_down| *shutting_down).await;
    }
}
