//! Builds the OpenAPI document from the annotations on the handlers and their types.
//!
//! Parameters appear in the order of their struct's fields. Generated clients pass them by
//! position, so add new ones at the end.

use loggos_client::MemberRole;
use serde_json::{Value, json};
use utoipa::openapi::RefOr;
use utoipa::openapi::schema::{Object, OneOf, Schema, Type};
use utoipa::{IntoParams, OpenApi, PartialSchema, ToSchema};

use crate::common::error::ErrorBody;
use crate::json::{cluster, follow, kafka, keys, logs, records, tier, transactions};
use crate::monitoring::metrics;

#[derive(OpenApi)]
#[openapi(
    paths(
        logs::list, logs::create, logs::show, logs::change, logs::delete,
        logs::tail, logs::trim, logs::raise_fence,
        records::read, records::append, records::show, records::entries, follow::follow,
        transactions::commit, transactions::outcome, transactions::list,
        cluster::status, cluster::events, cluster::history, cluster::add_node, cluster::remove_node,
        cluster::health, cluster::ready, cluster::version, metrics::scrape, super::document,
        keys::propose, keys::compare_and_set, keys::delete,
        keys::query, keys::range, keys::spaces, keys::watch,
        kafka::list, kafka::topics, tier::show, cluster::placement,
    ),
    components(schemas(ErrorBody)),
    servers((url = "/")),
    security(("token" = []), ()),
    tags(
        (name = "logs"), (name = "records"), (name = "cluster"), (name = "keys"), (name = "kafka"),
    ),
)]
struct Api;

/// The path parameter of all routes under `/api/v1/logs/{name}`.
#[derive(IntoParams)]
#[into_params(parameter_in = Path)]
#[expect(dead_code, reason = "the handlers extract the name as a plain string")]
pub(crate) struct LogName {
    /// The log's name. Write `/` as `%2F`.
    name: String,
}

/// The schema of the position at which a subscriber starts.
pub(crate) struct PositionOrTail;

impl ToSchema for PositionOrTail {}

impl PartialSchema for PositionOrTail {
    fn schema() -> RefOr<Schema> {
        OneOf::builder().item(u64::schema()).item(string_enum(&["tail"])).into()
    }
}

/// The schema of a key's `deleted` field, which is never false.
pub(crate) fn deletion_flag() -> Object {
    Object::builder()
        .schema_type(Type::Boolean)
        .enum_values(Some([true]))
        .description(Some("Present only in a watch event that reports a deletion."))
        .build()
}

/// The schema of [`MemberRole`], whose crate does not depend on `utoipa`.
pub(crate) fn member_role() -> Object {
    string_enum(
        &[MemberRole::Voter, MemberRole::Learner, MemberRole::Witness].map(MemberRole::name),
    )
}

fn string_enum(values: &[&str]) -> Object {
    Object::builder().schema_type(Type::String).enum_values(Some(values.iter().copied())).build()
}

/// Returns the complete document.
pub(super) fn document() -> Value {
    let mut document = json!(Api::openapi());
    simplify_types(&mut document);
    let limits = &mut document["components"]["schemas"]["Retention"]["properties"];
    for limit in limits.as_object_mut().expect("limits").values_mut() {
        // Here null differs from an omitted field: it means that there is no limit.
        limit["type"] = json!([limit["type"], "null"]);
    }
    for name in ["NewRecord", "Header"] {
        require_one_value(&mut document["components"]["schemas"][name]);
    }
    for item in document["paths"].as_object_mut().expect("paths").values_mut() {
        for operation in item.as_object_mut().expect("methods").values_mut() {
            operation["responses"]["default"] = json!({"$ref": "#/components/responses/Error"});
            // `utoipa` uses the handler's name, which is not unique. Without an ID, client
            // generators name a method after its path, and existing clients rely on those names.
            operation.as_object_mut().expect("an operation").remove("operationId");
        }
    }
    // One handler serves both paths.
    document["paths"]["/api/v1/openapi.json"] = document["paths"]["/openapi.json"].clone();

    document["info"] = json!({
        "title": "Loggos",
        "version": "1",
        "summary": "A replicated log over HTTP",
        "description": "Append records, get their positions, and read them back in order. An \
                        append is acknowledged once it is durable on a quorum of the cluster. \
                        Unknown parameters and fields are errors, except that an operation which \
                        has no query parameters and destroys nothing ignores the query.",
        "license": {"name": "Apache-2.0", "identifier": "Apache-2.0"},
    });
    document["components"]["responses"]["Error"] = json!({
        "description": "The request failed. It had no effect unless the code is \
                        `outcome_unknown` (504).",
        "headers": {"Retry-After": {
            "description": "With 429 and 503: how many seconds to wait.",
            "schema": {"type": "integer", "minimum": 1},
        }},
        "content": {"application/json": {"schema": {"$ref": "#/components/schemas/Error"}}},
    });
    document["components"]["securitySchemes"]["token"] = json!({
        "type": "http",
        "scheme": "bearer",
        "description": "Needed if the cluster requires access tokens. A request without a valid \
                        token fails with 401 `unauthenticated`, and a request outside the token's \
                        scope fails with 403 `denied`.",
    });
    document
}

/// Removes two details of Rust's types that would change the types in generated clients.
///
/// Integers lose their `format`, because OpenAPI's formats are signed and ours are not. An `Option`
/// that may be omitted is not also described as nullable.
fn simplify_types(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(simplify_types),
        Value::Object(object) => {
            object.retain(|key, value| key != "format" || !(value == "int32" || value == "int64"));
            let required = object.get("required").and_then(Value::as_array).cloned();
            let required = required.unwrap_or_default();
            let properties = object.get_mut("properties").and_then(Value::as_object_mut);
            for (name, schema) in properties.into_iter().flatten() {
                if schema["type"][1] == "null" && !required.contains(&json!(name)) {
                    schema["type"] = schema["type"][0].take();
                }
            }
            object.values_mut().for_each(simplify_types);
        }
        _ => {}
    }
}

/// Splits a schema into one alternative that requires `value` and one that requires `value_base64`.
/// The Rust types have two optional fields instead, which allows better error messages.
fn require_one_value(schema: &mut Value) {
    let alternative = |kept: &str, dropped: &str| {
        let mut schema = schema.clone();
        schema["properties"].as_object_mut().expect("properties").remove(dropped).expect(dropped);
        let mut required = schema["required"].as_array().cloned().unwrap_or_default();
        required.push(kept.into());
        schema["required"] = required.into();
        schema
    };
    let alternatives = [alternative("value", "value_base64"), alternative("value_base64", "value")];
    *schema = json!({"oneOf": alternatives});
}
