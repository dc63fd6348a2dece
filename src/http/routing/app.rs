//! The axum app, made from the table of routes. It only finds the operation for a path and a method;
//! everything else about a request is in [`super::service`].

use std::sync::Arc;

use axum::{
    Extension, Router,
    extract::Request,
    routing::{MethodFilter, any},
};

use super::{
    dialect::{CONSUL_PATHS, Dialect, EtcdJson},
    route::{Route, RouteMatch, Verb},
    service::Service,
};
use crate::http::{context::Gateway, server::signals::ClientConnection};

/// Creates the app for the routes of our API and of Consul's. Each request brings its [`ClientConnection`] as
/// an extension.
pub(crate) fn app(
    native: &'static [Route],
    consul: &'static [Route],
    etcd: EtcdJson,
    gateway: Arc<Gateway>,
) -> Router {
    let mut app = Router::new();
    for (routes, dialect) in [(native, Dialect::Native), (consul, Dialect::Consul)] {
        let service = Arc::new(Service::new(routes, dialect, etcd.clone(), Arc::clone(&gateway)));
        let serve = |route_match| {
            let service = Arc::clone(&service);
            move |Extension(client): Extension<ClientConnection>, request: Request| {
                service.serve(client, route_match, request)
            }
        };
        for (route_index, route) in routes.iter().enumerate() {
            // `any`, because axum would otherwise add an `Allow` to whatever is answered to another method.
            let mut methods = any(serve(RouteMatch::MethodNotAllowed(route_index)));
            for (operation_index, operation) in route.operations.iter().enumerate() {
                let run = serve(RouteMatch::Operation(route_index, operation_index));
                methods = methods.on(filter(operation.verb), run);
            }
            app = app.route(&route.pattern(), methods);
        }
        app = match dialect {
            Dialect::Native => app.fallback(serve(RouteMatch::NotFound)),
            Dialect::Consul => {
                CONSUL_PATHS.iter().fold(app, |app, path| app.route(path, any(serve(RouteMatch::NotFound))))
            }
        };
    }
    // `with_state` makes services of the handlers; without it, axum would do so for each request.
    app.with_state(())
}

fn filter(verb: Verb) -> MethodFilter {
    match verb {
        Verb::Get => MethodFilter::GET,
        Verb::Put => MethodFilter::PUT,
        Verb::Post => MethodFilter::POST,
        Verb::Patch => MethodFilter::PATCH,
        Verb::Delete => MethodFilter::DELETE,
    }
}
