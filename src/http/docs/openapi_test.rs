//! Tests of [`super`]: the document and the table of routes agree.

use super::*;
use crate::http::ROUTES;

#[test]
fn document_matches_the_routes() {
    let document = document(ROUTES);
    let paths = document["paths"].as_object().unwrap();
    assert_eq!(paths.len(), ROUTES.len());
    let mut ids = std::collections::BTreeSet::new();
    for (template, item) in paths {
        let route = ROUTES.iter().find(|route| route.template == template).unwrap();
        for (method, described) in item.as_object().unwrap() {
            let get = if method == "head" { "get" } else { method };
            let serves = |op: &&Operation| op.verb.as_str() == get.to_uppercase();
            let operation = route.operations.iter().find(serves).unwrap();
            assert!(described["summary"].as_str().unwrap().starts_with(operation.summary));
            assert!(ids.insert(described["operationId"].as_str().unwrap().to_owned()), "{described}");
            let named =
                described["parameters"].as_array().unwrap().iter().filter(|p| p["in"] == "path").count();
            assert_eq!(named, template.matches('{').count());
            assert_eq!(described.get("requestBody").is_some(), operation.body_rule.takes_content());
            for status in operation.statuses {
                assert!(described["responses"].get(status.to_string()).is_some(), "{template} {status}");
            }
        }
        assert_eq!(item.as_object().unwrap().len(), route.allow().split(", ").count());
    }
}

#[test]
fn every_referenced_schema_exists() {
    let text = document(ROUTES).to_string();
    let schemas = schemas::all();
    let mut meant: Vec<_> = text.split("#/components/schemas/").skip(1).collect();
    meant.iter_mut().for_each(|rest| *rest = rest.split('"').next().unwrap());
    assert!(meant.iter().all(|name| schemas.get(name).is_some()), "{meant:?}");
    assert!(schemas.as_object().unwrap().keys().all(|name| meant.contains(&name.as_str())), "{meant:?}");
}

#[test]
fn every_documented_status_is_used() {
    for route in ROUTES {
        for operation in route.operations {
            for status in statuses(route, operation) {
                let known = Kind::ALL.iter().any(|kind| kind.problem_type().status.as_u16() == status);
                assert!(known || [200, 201, 202, 304].contains(&status), "{} {status}", route.template);
            }
        }
    }
}
