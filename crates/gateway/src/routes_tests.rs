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
            described.insert((name.to_owned(), method.to_uppercase(), path.clone(), names));
        }
    }
    let mut served = BTreeSet::new();
    for it in ROUTES {
        let mut add = |name, path| {
            served.insert((
                name,
                it.method.to_owned(),
                path,
                it.parameters.iter().copied().collect(),
            ))
        };
        add(it.name.to_owned(), it.path.to_owned());
        let below = it.path.replacen("/v1", STREAM, 1);
        if Target::of(&below).stream != DEFAULT {
            add(format!("stream_{}", it.name), below);
        }
    }
    assert_eq!(described, served);
}

#[test]
fn the_manual_names_every_path_and_parameter() {
    let page = include_str!("../../../docs/clients/http.md");
    for route in ROUTES {
        let path = route.path.replace("{shard}", "N").replace("{name}", "NAME");
        let path = path.replace("{stream}", "NAME").replace("{group}", "NAME");
        assert!(
            page.contains(&format!("{} {path}`", route.method)),
            "{path}"
        );
        for name in route.parameters {
            assert!(page.contains(&format!("`{name}")), "{name}");
        }
    }
}
