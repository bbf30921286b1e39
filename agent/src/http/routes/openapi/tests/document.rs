//! Assembles the OpenAPI document from the operations, their types and the router's access rules.

use schemars::generate::SchemaSettings;
use schemars::transform::RecursiveTransform;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde_json::{Value, json};

use crate::http::guard::Access;
use crate::http::routes::table;
use crate::http::types::{ErrorBody, SCHEMA};

pub(super) const JSON: &str = "application/json";
pub(super) const NDJSON: &str = "application/x-ndjson";

const INTRODUCTION: &str = "The admin interface of a Weft agent. `docs/reference/http-api.md` \
    explains authentication, errors, limits and streams.\n\n\
    Responses gain fields over time, so ignore unknown ones. Keys, values and messages are bytes: \
    a field whose name ends in `_hex` replaces the field without that suffix, and has two \
    hexadecimal digits per byte. The schema of an `application/x-ndjson` response describes one \
    line. A build without the feature `strong` lacks the `/v1/strong` routes.";

/// The types that occur in both requests and responses. They get the request's looser schema.
const SHARED_TYPES: [&str; 3] = ["Stage", "TraceCursor", "TracePosition"];

type SchemaFn = fn(&mut SchemaGenerator) -> Schema;

/// One method of one path.
#[derive(Default)]
pub(super) struct Operation {
    pub(super) method: &'static str,
    pub(super) path: &'static str,
    pub(super) summary: String,
    /// An example of the query string or the body.
    pub(super) example: &'static str,
    id: &'static str,
    tag: &'static str,
    description: String,
    query: Option<SchemaFn>,
    body: Option<SchemaFn>,
    headers: Vec<Value>,
    /// The status, its meaning, the media type and the schema of each response.
    responses: Vec<(u16, &'static str, &'static str, Option<SchemaFn>)>,
}

pub(super) fn get(path: &'static str) -> Operation {
    Operation { method: "GET", path, ..Operation::default() }
}

pub(super) fn post(path: &'static str) -> Operation {
    Operation { method: "POST", path, ..Operation::default() }
}

impl Operation {
    /// Takes the summary from the first line of a doc comment, and the description from the rest.
    pub(super) fn describe(self, id: &'static str, tag: &'static str, comment: &[&str]) -> Self {
        let lines = Vec::from_iter(comment.iter().map(|line| line.trim()));
        let summary = lines[0].trim_end_matches('.').to_owned();
        Self { id, tag, summary, description: markdown(&lines[1..].join("\n")), ..self }
    }

    pub(super) fn query<T: JsonSchema>(self, example: &'static str) -> Self {
        Self { query: Some(T::json_schema), example, ..self }
    }

    pub(super) fn body<T: JsonSchema>(self, example: &'static str) -> Self {
        Self { body: Some(SchemaGenerator::subschema_for::<T>), example, ..self }
    }

    pub(super) fn header(mut self, name: &str, description: &str) -> Self {
        self.headers.push(json!({
            "name": name, "in": "header", "description": description, "schema": {"type": "string"},
        }));
        self
    }

    pub(super) fn status<T: JsonSchema>(mut self, status: u16, meaning: &'static str) -> Self {
        self.responses.push((status, meaning, JSON, Some(SchemaGenerator::subschema_for::<T>)));
        self
    }

    pub(super) fn returns<T: JsonSchema>(self) -> Self {
        self.status::<T>(200, "Success.")
    }

    /// Declares the response of a write that can wait for confirmation.
    pub(super) fn confirms<T: JsonSchema>(self) -> Self {
        self.header("Prefer", "`handling=strict` makes a wait that times out return 504.")
            .status::<T>(200, "The write has taken effect, even if a wait timed out.")
            .status::<T>(504, "The write has taken effect, but a strict wait timed out.")
    }

    pub(super) fn lines<T: JsonSchema>(mut self) -> Self {
        self.responses.push((200, "Success.", NDJSON, Some(SchemaGenerator::subschema_for::<T>)));
        self
    }

    /// Declares a successful response that is not JSON.
    pub(super) fn media(mut self, media_type: &'static str) -> Self {
        self.responses.push((200, "Success.", media_type, None));
        self
    }

    pub(super) fn error(self, status: u16, meaning: &'static str) -> Self {
        self.status::<ErrorBody>(status, meaning)
    }

    fn parameters(&self, requests: &mut SchemaGenerator) -> Vec<Value> {
        let query = self.query.map(|schema| schema(requests).to_value()).unwrap_or_default();
        let fields = query["properties"].as_object().into_iter().flatten();
        let parameters = fields.map(|(name, field)| {
            let required = query["required"].as_array().is_some_and(|it| it.contains(&json!(name)));
            // An optional field has the types `[T, "null"]`, but a URL has no null.
            let types = &field["type"];
            let schema = json!({"type": types.get(0).unwrap_or(types)});
            let mut parameter =
                json!({"name": name, "in": "query", "required": required, "schema": schema});
            if let Some(text) = field["description"].as_str() {
                parameter["description"] = json!(markdown(text));
            }
            parameter
        });
        parameters.chain(self.headers.iter().cloned()).collect()
    }

    fn to_json(&self, requests: &mut SchemaGenerator, responses: &mut SchemaGenerator) -> Value {
        let mut operation = json!({
            "operationId": self.id,
            "tags": [self.tag],
            "summary": self.summary,
            "security": access(self).1,
            "parameters": self.parameters(requests),
            "responses": {"default": {"$ref": "#/components/responses/Error"}},
        });
        if !self.description.is_empty() {
            operation["description"] = json!(self.description);
        }
        if let Some(schema) = self.body {
            let example: Value = serde_json::from_str(self.example).expect(self.path);
            let content = json!({JSON: {"schema": schema(requests), "example": example}});
            operation["requestBody"] = json!({"required": true, "content": content});
        }
        for &(status, meaning, media_type, schema) in &self.responses {
            let response = &mut operation["responses"][status.to_string()];
            response["description"] = json!(meaning);
            response["content"][media_type] =
                schema.map_or_else(|| json!({}), |schema| json!({"schema": schema(responses)}));
        }
        operation
    }
}

/// Returns the name of the operation's access level, and its security requirements.
pub(super) fn access(operation: &Operation) -> (&'static str, Value) {
    let (_, access, _) = table().find(|(path, ..)| *path == operation.path).expect(operation.path);
    match (access, operation.method) {
        (Access::Public, _) => ("Public", json!([])),
        (Access::PeerState, "GET") => ("Read", json!([{"token": []}, {"session": []}, {}])),
        (Access::Viewer, _) | (Access::ViewerGet, "GET") => {
            ("Viewer", json!([{"token": []}, {"session": []}]))
        }
        _ => ("Admin", json!([{"token": []}])),
    }
}

pub(super) fn document(operations: &[Operation]) -> Value {
    let settings = SchemaSettings::draft2020_12()
        .with(|settings| settings.definitions_path = "/components/schemas".into())
        .with_transform(RecursiveTransform(tidy));
    let mut requests = settings.clone().for_deserialize().into_generator();
    let mut responses = settings.for_serialize().into_generator();
    let error = responses.subschema_for::<ErrorBody>();
    let mut paths = json!({});
    for operation in operations {
        paths[operation.path][operation.method.to_lowercase()] =
            operation.to_json(&mut requests, &mut responses);
    }
    let mut schemas = responses.take_definitions(true);
    for (name, schema) in requests.take_definitions(true) {
        let is_new = schemas.insert(name.clone(), schema).is_none();
        assert!(is_new || SHARED_TYPES.contains(&name.as_str()), "two schemas are named {name}");
    }
    let bearer = |text: &str| json!({"type": "http", "scheme": "bearer", "description": text});
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Weft HTTP API",
            "version": SCHEMA.to_string(),
            "description": INTRODUCTION,
        },
        "servers": [
            {"url": "http://127.0.0.1:7980", "description": "The default address of an agent."},
            {"url": "..", "description": "The peer that serves this document."},
        ],
        "paths": paths,
        "components": {
            "schemas": schemas,
            "responses": {
                "Error": {"description": "An error.", "content": {JSON: {"schema": error}}},
            },
            "securitySchemes": {
                "token": bearer("The agent's bearer token. If the agent has one, operations with \
                    optional security also require it or a session."),
                "session": bearer("A dashboard session from `POST /v1/sessions`."),
            },
        },
    })
}

fn tidy(schema: &mut Schema) {
    // Serde's defaults are empty values. The descriptions state the ones that take effect.
    schema.remove("default");
    if let Some(Value::String(text)) = schema.get_mut("description") {
        *text = markdown(text);
    }
}

/// Unwraps the lines of a doc comment and removes the notation that is specific to Rust.
fn markdown(comment: &str) -> String {
    let text = comment.trim().replace("[`", "`").replace("`]", "`").replace("`None`", "`null`");
    Vec::from_iter(text.split("\n\n").map(|paragraph| paragraph.replace('\n', " "))).join("\n\n")
}
