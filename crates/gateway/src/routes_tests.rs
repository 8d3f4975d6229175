//! Holds the OpenAPI file and the manual against the table of routes.

use super::*;
use serde_json::Value;
use std::collections::BTreeSet;

#[test]
fn the_openapi_file_has_exactly_the_routes_and_their_parameters() {
    let file: Value = serde_json::from_str(OPENAPI).unwrap();
    assert_eq!(file["info"]["version"], env!("CARGO_PKG_VERSION"));
    let mut described = BTreeSet::new();
    for (path, methods) in file["paths"].as_object().unwrap() {
        for (method, operation) in methods.as_object().unwrap() {
            let parameters = operation["parameters"].as_array().into_iter().flatten();
            let named = parameters.map(|it| file.pointer(&it["$ref"].as_str().unwrap()[1..]));
            let of_query = named.map(Option::unwrap).filter(|it| it["in"] == "query");
            let names: BTreeSet<_> = of_query.map(|it| it["name"].as_str().unwrap()).collect();
            let name = operation["operationId"].as_str().unwrap();
            described.insert((name, method.to_uppercase(), &path[..], names));
        }
    }
    let served = ROUTES.iter().map(|it| {
        let names = it.parameters.iter().copied().collect();
        (it.name, it.method.to_owned(), it.path, names)
    });
    assert_eq!(described, served.collect());
}

#[test]
fn the_manual_names_every_path_and_parameter() {
    let page = include_str!("../../../docs/clients/http.md");
    for route in ROUTES {
        let path = route.path.replace("{shard}", "N").replace("{name}", "NAME");
        let path = path.replace("{stream}", "NAME");
        assert!(
            page.contains(&format!("{} {path}`", route.method)),
            "{path}"
        );
        for name in route.parameters {
            assert!(page.contains(&format!("`{name}")), "{name}");
        }
    }
}
