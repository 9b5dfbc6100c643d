//! Generates the OpenAPI document from the types that each handler takes and returns. This code is
//! compiled only for its test: the daemon serves the published file.

use axum::Json;
use axum::extract::{Path, State};
use axum::http::HeaderMap;
use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, SchemaGenerator};
use serde_json::{Value, json};

use super::handlers::events::EventStream;
use super::handlers::{Body, Query};
use super::routes::ApiRouter;
use baton_api::error::ApiError;
use baton_api::monitoring::NumberedEvent;

/// The major version is the one in the API's paths. The minor version grows when endpoints or
/// fields are added.
const API_VERSION: &str = "1.1.0";

/// Argument or result of a handler.
pub(super) trait OpenApiPart {
    /// Adds this part to the description of an endpoint.
    fn describe(_: &mut Value, _: &mut SchemaGenerator) {}
}

impl<T> OpenApiPart for State<T> {}
impl OpenApiPart for HeaderMap {}
/// Path parameters are taken from the path template instead.
impl<T> OpenApiPart for Path<T> {}

impl<T: JsonSchema> OpenApiPart for Query<T> {
    fn describe(operation: &mut Value, schemas: &mut SchemaGenerator) {
        let schema = T::json_schema(schemas);
        for (name, schema) in
            schema.get("properties").and_then(Value::as_object).into_iter().flatten()
        {
            add_parameter(operation, json!({"name": name, "in": "query", "schema": schema}));
        }
    }
}

impl<T: JsonSchema> OpenApiPart for Body<T> {
    fn describe(operation: &mut Value, schemas: &mut SchemaGenerator) {
        operation["requestBody"] = json!({"required": true, "content": content::<T>(schemas)});
    }
}

impl OpenApiPart for axum::body::Body {
    fn describe(operation: &mut Value, _: &mut SchemaGenerator) {
        operation["requestBody"] =
            json!({"required": true, "content": {"application/octet-stream": {}}});
    }
}

impl<T: JsonSchema> OpenApiPart for Json<T> {
    fn describe(operation: &mut Value, schemas: &mut SchemaGenerator) {
        operation["responses"]["200"] =
            json!({"description": "Success", "content": content::<T>(schemas)});
    }
}

impl<T: OpenApiPart> OpenApiPart for Result<T, ApiError> {
    fn describe(operation: &mut Value, schemas: &mut SchemaGenerator) {
        T::describe(operation, schemas);
        let content = content::<ApiError>(schemas);
        operation["responses"]["default"] = json!({"description": "Error", "content": content});
    }
}

impl OpenApiPart for EventStream {
    fn describe(operation: &mut Value, schemas: &mut SchemaGenerator) {
        add_parameter(
            operation,
            json!({"name": "Last-Event-ID", "in": "header", "schema": {"type": "integer"}}),
        );
        operation["responses"]["200"] = json!({
            "description": "Server-sent events, each with this data. An event named `gap` says that older ones are forgotten.",
            "content": {"text/event-stream": {"schema": schemas.subschema_for::<NumberedEvent>()}},
        });
    }
}

fn content<T: JsonSchema>(schemas: &mut SchemaGenerator) -> Value {
    json!({"application/json": {"schema": schemas.subschema_for::<T>()}})
}

fn add_parameter(operation: &mut Value, parameter: Value) {
    match &mut operation["parameters"] {
        Value::Array(parameters) => parameters.push(parameter),
        empty_value => *empty_value = json!([parameter]),
    }
}

/// Handler whose arguments and result can be described.
pub(super) trait DescribedHandler<Arguments> {
    const DESCRIBE: DescribeFn;
}

pub(super) type DescribeFn = fn(&mut Value, &mut SchemaGenerator);

macro_rules! described {
    ($($argument:ident),*) => {
        impl<F, R, $($argument: OpenApiPart),*> DescribedHandler<($($argument,)*)> for F
        where
            F: FnOnce($($argument),*) -> R,
            R: Future<Output: OpenApiPart>,
        {
            const DESCRIBE: DescribeFn = |call, schemas| {
                $($argument::describe(call, schemas);)*
                R::Output::describe(call, schemas);
            };
        }
    };
}

described!();
described!(A);
described!(A, B);
described!(A, B, C);

impl ApiRouter {
    fn document(self) -> Value {
        let mut settings = SchemaSettings::draft2020_12();
        settings.definitions_path = "/components/schemas".into();
        let (mut schemas, mut paths) = (settings.into_generator(), json!({}));
        for (endpoint, (summary, describe)) in
            self.endpoints.into_endpoints().into_iter().zip(self.descriptions)
        {
            let method = endpoint.method.as_str().to_ascii_lowercase();
            let segments =
                endpoint.path.split(|c: char| !c.is_ascii_alphabetic()).filter(|it| it.len() > 1);
            let id = segments.fold(method.clone(), |id, word| format!("{id}_{word}"));
            let mut description = json!({"operationId": id, "summary": summary});
            for name in
                endpoint.path.split('/').filter_map(|it| it.strip_prefix('{')?.strip_suffix('}'))
            {
                let schema = json!({"type": "string"});
                let parameter =
                    json!({"name": name, "in": "path", "required": true, "schema": schema});
                add_parameter(&mut description, parameter);
            }
            describe(&mut description, &mut schemas);
            paths[endpoint.path][method] = description;
        }
        let description = "JSON over HTTP on the unix socket of a node, /var/lib/baton/baton.sock. Within /v1, calls and fields are \
                           only added.";
        json!({
            "openapi": "3.1.0",
            "info": {"title": "baton", "version": API_VERSION, "description": description},
            "paths": paths,
            "components": {"schemas": schemas.take_definitions(true)},
        })
    }
}

mod tests {
    const PUBLISHED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/openapi.json");

    #[test]
    fn published_openapi_document_matches_the_code() {
        let text = format!("{:#}\n", super::super::routes::all().document());
        if std::env::var_os("BATON_WRITE_OPENAPI").is_some() {
            std::fs::write(PUBLISHED, &text).unwrap();
        }
        assert!(
            std::fs::read_to_string(PUBLISHED).unwrap() == text,
            "the API has changed: run this test with BATON_WRITE_OPENAPI=1, and check that docs/openapi.json only gains something"
        );
    }
}
