//! The table of routes itself.

use std::collections::BTreeSet;

use super::{ROUTES, Server};
use crate::http::routing::route::{Param, Quota, Route, Verb};

#[test]
fn names_come_in_order_and_raw() {
    let route = ROUTES.iter().find(|route| route.template == "/data/{table}/{row}/{column}").unwrap();
    assert_eq!(route.names("/data/a%2F//c").collect::<Vec<_>>(), ["a%2F", "", "c"]);
    let route = ROUTES.iter().find(|route| route.template == "/kv/{key}").unwrap();
    for key in ["a", "a/b", "a/", "/a", "//", "%2F/../."] {
        assert_eq!(route.names(&format!("/kv/{key}")).collect::<Vec<_>>(), [key]);
    }
}

#[test]
fn allow_names_every_method_taken() {
    let route = ROUTES.iter().find(|route| route.template == "/kv/{key}").unwrap();
    assert_eq!(route.allow(), "GET, PUT, PATCH, DELETE, HEAD");
}

#[test]
fn no_route_has_a_method_twice() {
    for route in ROUTES {
        let verbs: BTreeSet<_> = route.operations.iter().map(|operation| operation.verb.as_str()).collect();
        assert_eq!(verbs.len(), route.operations.len(), "{}", route.template);
    }
}

/// A change that its row declares as a read would not be audited.
#[test]
fn only_a_plan_is_posted_without_an_effect() {
    let reads = |route: &&Route| route.operations.iter().any(|it| it.verb != Verb::Get && !it.changes());
    assert_eq!(ROUTES.iter().filter(reads).map(|route| route.template).collect::<Vec<_>>(), ["/plan"]);
}

/// `tests/it/members/plans.rs` sends the dry runs that exist to a real cluster.
#[tokio::test]
async fn every_order_has_a_dry_run_and_other_changes_refuse_one() {
    let server = Server::start().await;
    for route in ROUTES {
        for operation in route.operations.iter().filter(|operation| operation.changes()) {
            let is_admin_operation = route.quota == Quota::Control
                && route.template != "/ping"
                && !route.template.ends_with("/restore");
            assert_eq!(operation.params.contains(&Param::DryRun), is_admin_operation, "{}", route.template);
            if !is_admin_operation {
                let target = route.template.replace(['{', '}'], "") + "?dry_run=true";
                let response = server.send(operation.verb.as_str(), &target, &[], b"").await;
                assert!(response.problem(400).to_string().contains("has no dry run"), "{target}");
            }
        }
    }
}
