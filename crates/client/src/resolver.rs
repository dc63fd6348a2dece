//! Name lookups that a caller can abandon.
//!
//! Nothing cancels a lookup of the system. On tokio's blocking threads, a lookup that hangs would hold up the
//! end of the runtime, and retries would use up those threads. Each name therefore has at most one lookup at
//! a time, on a thread for which nothing waits.

use std::{
    collections::HashMap,
    io,
    net::{SocketAddr, ToSocketAddrs as _},
    pin::Pin,
    sync::{Arc, Mutex, PoisonError},
    task::{Context, Poll},
    thread, vec,
};

use hyper_util::client::legacy::connect::dns::Name;
use tokio::sync::watch;

type Addresses = vec::IntoIter<SocketAddr>;
type Lookup = watch::Receiver<Option<Result<Addresses, Arc<io::Error>>>>;

#[derive(Debug, Clone, Default)]
pub(super) struct Resolver(Arc<Mutex<HashMap<Name, Lookup>>>);

impl Resolver {
    /// Joins the running lookup of a name, or begins one with `find`.
    pub(super) fn join(
        &self,
        name: Name,
        find: impl FnOnce(&str) -> io::Result<Addresses> + Send + 'static,
    ) -> io::Result<Lookup> {
        let mut running = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        running.retain(|_, lookup| lookup.borrow().is_none());
        if let Some(lookup) = running.get(&name) {
            return Ok(lookup.clone());
        }
        let ((sender, lookup), host) = (watch::channel(None), name.clone());
        let run = move || sender.send_replace(Some(find(host.as_str()).map_err(Arc::new)));
        thread::Builder::new().name("quoring-lookup".into()).spawn(run)?;
        running.insert(name, lookup.clone());
        Ok(lookup)
    }
}

impl tower_service::Service<Name> for Resolver {
    type Response = Addresses;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Addresses>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, name: Name) -> Self::Future {
        let lookup = self.join(name, |host| (host, 0).to_socket_addrs());
        Box::pin(async move {
            let found = lookup?.wait_for(Option::is_some).await.map_err(io::Error::other)?.clone();
            found.expect("the lookup has ended").map_err(io::Error::other)
        })
    }
}
