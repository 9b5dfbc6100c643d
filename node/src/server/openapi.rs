//! Description of the API in the format of OpenAPI, made from the types that each handler takes and returns. Only its test
//! builds this code, and the daemon serves the published file.

use axum::Json;
use axum::extract::{Path, State};
use axum::http::HeaderMap;
use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, SchemaGenerator};
use serde_json::{Value, json};

use super::handlers::events::EventStream;
use super::handlers::{Body, Query};
use super::routes::Api;
use baton_api::monitoring::NumberedEvent;
use baton_api::problem::Problem;

/// Version of the API. The first number is that of its paths. The second one grows when calls or fields are added.
const VERSION: &str = "1.1.0";

/// Argument or result of a handler.
pub(super) trait Part {
    /// Adds this part to the description of a call.
    fn describe(_: &mut Value, _: &mut SchemaGenerator) {}
}

impl<T> Part for State<T> {}
impl Part for HeaderMap {}
/// The parameters of a path are found in its text.
impl<T> Part for Path<T> {}

impl<T: JsonSchema> Part for Query<T> {
    fn describe(call: &mut Value, schemas: &mut SchemaGenerator) {
        let schema = T::json_schema(schemas);
        for (name, schema) in
            schema.get("properties").and_then(Value::as_object).into_iter().flatten()
        {
            add_parameter(call, json!({"name": name, "in": "query", "schema": schema}));
        }
    }
}

impl<T: JsonSchema> Part for Body<T> {
    fn describe(call: &mut Value, schemas: &mut SchemaGenerator) {
        call["requestBody"] = json!({"required": true, "content": content::<T>(schemas)});
    }
}

impl<T: JsonSchema> Part for Json<T> {
    fn describe(call: &mut Value, schemas: &mut SchemaGenerator) {
        call["responses"]["200"] =
            json!({"description": "Success", "content": content::<T>(schemas)});
    }
}

impl<T: Part> Part for Result<T, Problem> {
    fn describe(call: &mut Value, schemas: &mut SchemaGenerator) {
        T::describe(call, schemas);
        let content = content::<Problem>(schemas);
        call["responses"]["default"] = json!({"description": "Error", "content": content});
    }
}

impl Part for EventStream {
    fn describe(call: &mut Value, schemas: &mut SchemaGenerator) {
        add_parameter(
            call,
            json!({"name": "Last-Event-ID", "in": "header", "schema": {"type": "integer"}}),
        );
        call["responses"]["200"] = json!({
            "description": "Server-sent events, each with this data. An event named `gap` says that older ones are forgotten.",
            "content": {"text/event-stream": {"schema": schemas.subschema_for::<NumberedEvent>()}},
        });
    }
}

fn content<T: JsonSchema>(schemas: &mut SchemaGenerator) -> Value {
    json!({"application/json": {"schema": schemas.subschema_for::<T>()}})
}

fn add_parameter(call: &mut Value, parameter: Value) {
    match &mut call["parameters"] {
        Value::Array(parameters) => parameters.push(parameter),
        none => *none = json!([parameter]),
    }
}

/// Handler whose arguments and result can be described.
pub(super) trait Described<Arguments> {
    const DESCRIBE: Describe;
}

pub(super) type Describe = fn(&mut Value, &mut SchemaGenerator);

macro_rules! described {
    ($($argument:ident),*) => {
        impl<F, R, $($argument: Part),*> Described<($($argument,)*)> for F
        where
            F: FnOnce($($argument),*) -> R,
            R: Future<Output: Part>,
        {
            const DESCRIBE: Describe = |call, schemas| {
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

impl Api {
    /// Returns the OpenAPI document.
    fn document(self) -> Value {
        let mut settings = SchemaSettings::draft2020_12();
        settings.definitions_path = "/components/schemas".into();
        let (mut schemas, mut paths) = (settings.into_generator(), json!({}));
        for (call, (summary, describe)) in self.calls.list().into_iter().zip(self.descriptions) {
            let method = call.method.as_str().to_ascii_lowercase();
            let words =
                call.path.split(|c: char| !c.is_ascii_alphabetic()).filter(|it| it.len() > 1);
            let id = words.fold(method.clone(), |id, word| format!("{id}_{word}"));
            let mut description = json!({"operationId": id, "summary": summary});
            for name in
                call.path.split('/').filter_map(|it| it.strip_prefix('{')?.strip_suffix('}'))
            {
                let schema = json!({"type": "string"});
                let parameter =
                    json!({"name": name, "in": "path", "required": true, "schema": schema});
                add_parameter(&mut description, parameter);
            }
            describe(&mut description, &mut schemas);
            paths[call.path][method] = description;
        }
        let description = "JSON over HTTP on the unix socket of a node, /var/lib/baton/baton.sock. Within /v1, calls and fields are \
                           only added.";
        json!({
            "openapi": "3.1.0",
            "info": {"title": "baton", "version": VERSION, "description": description},
            "paths": paths,
            "components": {"schemas": schemas.take_definitions(true)},
        })
    }
}

mod tests {
    const PUBLISHED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/openapi.json");

    #[test]
    fn the_published_description_is_that_of_the_code() {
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
