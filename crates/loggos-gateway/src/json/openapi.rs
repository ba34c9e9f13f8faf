//! The OpenAPI 3.1 description of the HTTP API.
//!
//! `openapi.json` is generated from the `utoipa` annotations and doc comments of the handlers and
//! their types. It is checked in, so that only test builds compile `utoipa`. To update it, run:
//!
//! ```sh
//! LOGGOS_REWRITE=1 cargo test -p loggos-gateway openapi
//! ```

#[cfg(test)]
mod generate;

use axum::http::{HeaderValue, header};
use axum::response::IntoResponse;

#[cfg(test)]
pub(crate) use generate::{LogName, PositionOrTail, deletion_flag, member_role};

const DOCUMENT: &str = include_str!("openapi.json");

/// Returns this OpenAPI document.
#[cfg_attr(test, utoipa::path(
    get, path = "/openapi.json", tag = "cluster",
    responses((status = 200, description = "OK", body = Object)),
))]
pub(crate) async fn document() -> impl IntoResponse {
    ([(header::CONTENT_TYPE, HeaderValue::from_static("application/json"))], DOCUMENT)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Arc;

    use axum::Router;
    use axum::body::Body;
    use axum::http::{Request, StatusCode};
    use loggos_client::{LogConfig, Retention};
    use serde_json::{Value, json};
    use tokio::sync::watch;
    use tower_service::Service;

    use super::{DOCUMENT, generate};
    use crate::common::app::App;
    use crate::common::limits::{LOGS_MAX, READ_WAIT_MAX};
    use crate::common::options::GatewayOptions;
    use crate::console::{FILE_ROUTE, PAGE_ROUTE};
    use crate::json::records::RECORDS_MAX;
    use crate::serving::routes;

    #[test]
    fn the_checked_in_document_is_up_to_date() {
        let generated = format!("{:#}\n", generate::document());
        if std::env::var_os("LOGGOS_REWRITE").is_some_and(|value| value == "1") {
            let path = concat!(env!("CARGO_MANIFEST_DIR"), "/src/json/openapi.json");
            std::fs::write(path, generated).expect("openapi.json is writable");
        } else {
            assert!(
                generated == DOCUMENT,
                "openapi.json is out of date; run this test with LOGGOS_REWRITE=1"
            );
        }
    }

    #[test]
    fn every_reference_resolves() {
        let document = generate::document();
        let text = document.to_string();
        let references: Vec<_> = text.split(r##""$ref":"#"##).skip(1).collect();
        assert!(!references.is_empty());
        for rest in references {
            let (pointer, _) = rest.split_once('"').expect("a closing quote");
            assert!(document.pointer(pointer).is_some(), "{pointer}");
        }
    }

    /// `utoipa` accepts only literals as bounds, so the annotations repeat these constants.
    #[test]
    fn the_documented_bounds_are_the_real_limits() {
        let document = generate::document();
        let logs = &document["paths"]["/api/v1/logs"];
        let records = &document["paths"]["/api/v1/logs/{name}/records"];
        let maximum = |item: &Value, name: &str| {
            let mut parameters = item["get"]["parameters"].as_array().expect("parameters").iter();
            parameters.find(|of| of["name"] == name).expect(name)["schema"]["maximum"].clone()
        };
        assert_eq!(maximum(logs, "limit"), LOGS_MAX);
        assert_eq!(maximum(records, "limit"), RECORDS_MAX);
        assert_eq!(maximum(records, "wait_ms"), READ_WAIT_MAX.as_millis() as u64);

        let property = |item: &Value, name: &str| {
            let body = &item["post"]["requestBody"]["content"]["application/json"];
            body["schema"]["properties"][name].clone()
        };
        assert_eq!(property(records, "records")["maxItems"], RECORDS_MAX);
        let record_bytes_max = property(logs, "record_bytes_max");
        assert_eq!(record_bytes_max["maximum"], loggos_protocol::HUGE_RECORD_BYTES_MAX);
        assert_eq!(record_bytes_max["default"], LogConfig::named("a").record_bytes_max);
    }

    /// Responses serialize the protocol's `Retention`, but the schema comes from the request type.
    #[test]
    fn the_retention_schema_has_the_fields_of_a_response() {
        let names = |of: &Value| Vec::from_iter(of.as_object().expect("an object").keys().cloned());
        let schema = &generate::document()["components"]["schemas"]["Retention"];
        assert_eq!(names(&schema["properties"]), names(&json!(Retention::default())));
    }

    #[test]
    fn describes_every_path_and_no_other() {
        let routes: BTreeSet<&str> = routes::table().into_iter().map(|(path, _)| path).collect();
        let document = generate::document();
        let described = document["paths"].as_object().expect("paths").keys().map(String::as_str);
        // The console is not part of the API.
        let described: BTreeSet<&str> = described.chain([PAGE_ROUTE, FILE_ROUTE]).collect();
        assert_eq!(described, routes);
    }

    /// Returns a path's methods, from the `Allow` header of a 405 response.
    async fn methods(router: &mut Router, path: &str) -> BTreeSet<String> {
        let request = Request::builder().method("TRACE").uri(path.replace(['{', '}'], ""));
        let request = request.body(Body::empty()).expect("a request");
        let response = router.call(request).await.expect("it cannot fail");
        assert_eq!(response.status(), StatusCode::METHOD_NOT_ALLOWED, "{path}");
        let allowed = response.headers()["allow"].to_str().expect("names").to_lowercase();
        allowed.split(',').filter(|name| *name != "head").map(str::to_owned).collect()
    }

    #[tokio::test]
    async fn describes_the_methods_of_every_path() {
        let (_stop, stopping) = watch::channel(false);
        let options =
            GatewayOptions { targets: vec!["127.0.0.1:1".to_owned()], ..Default::default() };
        let mut router = routes::router(Arc::new(App::new(
            options,
            Default::default(),
            Default::default(),
            stopping,
        )));
        for (path, item) in generate::document()["paths"].as_object().expect("paths") {
            let described = item.as_object().expect("methods").keys().cloned();
            let described: BTreeSet<String> = described.collect();
            let position = path.replace("{position}", "7");
            assert_eq!(described, methods(&mut router, &position).await, "{path}");
        }
    }
}
