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

/// A value and all values inside it.
fn all_in(value: &Value) -> Vec<&Value> {
    let inner = match value {
        Value::Object(fields) => Vec::from_iter(fields.values()),
        Value::Array(items) => Vec::from_iter(items),
        _ => Vec::new(),
    };
    let mut all = vec![value];
    all.extend(inner.into_iter().flat_map(all_in));
    all
}

/// Generators choose 32 bits for an integer without a format.
#[test]
fn every_integer_in_the_openapi_file_has_a_format_that_holds_its_bounds() {
    let file: Value = serde_json::from_str(OPENAPI).unwrap();
    for schema in all_in(&file) {
        if schema["type"] != "integer" && schema["type"][0] != "integer" {
            continue;
        }
        let fits = match (schema["format"].as_str(), schema.get("maximum")) {
            (Some("int32"), Some(most)) => most.as_i64().is_some_and(|it| it < 1 << 31),
            (Some("int64"), most) => most.is_none_or(Value::is_i64),
            _ => false,
        };
        assert!(fits, "{schema}");
    }
}

/// In Go, the constructor of the schema `Stream` is `NewStream`.
#[test]
fn no_schema_has_a_name_that_generated_go_gives_to_a_helper() {
    let file: Value = serde_json::from_str(OPENAPI).unwrap();
    for name in file["components"]["schemas"].as_object().unwrap().keys() {
        let is_taken = name.starts_with("New") || name.starts_with("Nullable");
        assert!(!is_taken, "{name}");
    }
}

/// Generated clients refuse an unknown field unless the schema allows it, and an unknown value of
/// an `enum`. They tell the schemas of a `oneOf` apart by such refusals.
#[test]
fn generated_clients_accept_the_answers_of_a_later_gateway() {
    let requests = [
        "CursorSetting",
        "Retention",
        "StreamSettings",
        "WorkerRequest",
    ];
    let file: Value = serde_json::from_str(OPENAPI).unwrap();
    for (name, schema) in file["components"]["schemas"].as_object().unwrap() {
        let is_answer = !requests.contains(&name.as_str());
        assert_eq!(schema["additionalProperties"], is_answer, "{name}");
        let has_enum = all_in(schema).iter().any(|it| it.get("enum").is_some());
        assert!(!(is_answer && has_enum), "{name}");
    }
    assert!(!OPENAPI.contains("\"oneOf\""));
}
