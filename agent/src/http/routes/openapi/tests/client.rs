//! An HTTP client that checks each exchange against the OpenAPI document.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader};
use std::net::SocketAddr;
use std::time::Duration;

use boon::{Compiler, Schemas};
use schemars::Schema;
use schemars::transform::{RecursiveTransform, Transform as _};
use serde_json::{Value, json};
use ureq::Body;
use ureq::http::{Request, Response};

use super::document::{JSON, NDJSON, document};
use super::operations::operations;

/// A generous timeout that turns a hang into a test failure.
pub(super) const TIMEOUT: Duration = Duration::from_secs(60);
pub(super) const TOKEN: &str = "a-token-of-20-characters";

/// The name under which the validator knows the document's schemas. No file is read.
const COMPONENTS: &str = "file:///components.json";

/// Validates values against the document's schemas, and also rejects undeclared fields.
pub(super) struct Validator {
    compiler: Compiler,
    schemas: Schemas,
}

impl Validator {
    pub(super) fn new(document: &Value) -> Self {
        let components = relocate(&json!({"$defs": document["components"]["schemas"]}));
        let mut components = Schema::try_from(components).expect("an object");
        RecursiveTransform(close_children).transform(&mut components);
        let mut compiler = Compiler::new();
        compiler.add_resource(COMPONENTS, components.to_value()).expect("a valid URL");
        Self { compiler, schemas: Schemas::new() }
    }

    pub(super) fn check(&mut self, schema: &Value, value: &Value) -> Result<(), String> {
        let url = format!("file:///{}.json", self.schemas.size());
        let closed = json!({"allOf": [relocate(schema)], "unevaluatedProperties": false});
        self.compiler.add_resource(&url, closed).expect("a valid URL");
        let index = self.compiler.compile(&url, &mut self.schemas).expect("a valid schema");
        self.schemas.validate(value, index).map_err(|error| format!("{error:#}\nin {value}"))
    }
}

fn relocate(schema: &Value) -> Value {
    let text = schema.to_string().replace("#/components/schemas", &format!("{COMPONENTS}#/$defs"));
    serde_json::from_str(&text).expect("valid JSON")
}

/// Forbids undeclared fields where a type is used, since its definition may be flattened elsewhere.
fn close_children(schema: &mut Schema) {
    for (keyword, value) in schema.as_object_mut().into_iter().flatten() {
        let children = match (keyword.as_str(), value) {
            ("properties", Value::Object(fields)) => fields.values_mut().collect(),
            ("items" | "additionalProperties", child) => vec![child],
            _ => Vec::new(),
        };
        for child in children.into_iter().filter(|child| child.is_object()) {
            child["unevaluatedProperties"] = json!(false);
        }
    }
}

pub(super) struct Client {
    pub(super) addr: SocketAddr,
    pub(super) token: Option<&'static str>,
    pub(super) accept: &'static str,
    /// The method and path of each operation that has succeeded.
    pub(super) succeeded: BTreeSet<String>,
    document: Value,
    validator: Validator,
}

impl Client {
    pub(super) fn new(addr: SocketAddr) -> Self {
        let document = document(&operations());
        let (validator, succeeded) = (Validator::new(&document), BTreeSet::new());
        Self { addr, token: Some(TOKEN), accept: "*/*", succeeded, document, validator }
    }

    /// Sends a request without checks. `input` is the body of a `POST`, or else the query string.
    pub(super) fn send(&self, method: &str, path: &str, input: &str) -> Response<Body> {
        let config = ureq::Agent::config_builder().http_status_as_error(false).proxy(None);
        let agent = config.timeout_global(Some(TIMEOUT)).build().new_agent();
        let request = Request::builder().method(method).header("Accept", self.accept);
        let mut request = request.header("Content-Type", JSON).header("Prefer", "handling=strict");
        if let Some(token) = self.token {
            request = request.header("Authorization", format!("Bearer {token}"));
        }
        let url = format!("http://{}{path}", self.addr);
        let response = if method == "POST" {
            agent.run(request.uri(url).body(input).expect("a valid request"))
        } else {
            agent.run(request.uri(format!("{url}?{input}")).body(()).expect("a valid request"))
        };
        response.unwrap_or_else(|error| panic!("{method} {path}: {error}"))
    }

    /// Calls a route such as `GET /livez`, and returns the validated JSON response, if any.
    ///
    /// A stream of lines is read until it ends or reports an applied record.
    #[track_caller]
    pub(super) fn call(&mut self, route: &str, input: &str, expected: u16) -> Value {
        let (method, path) = route.split_once(' ').expect("a method and a path");
        let response = self.send(method, path, input);
        let (status, mut body) = (response.status(), response.into_body());
        assert_eq!(status, expected, "{route} {input}: {:?}", body.read_to_string());

        let mut check = |schema: &Value, text: &str| {
            let value: Value = serde_json::from_str(text).expect(route);
            self.validator.check(schema, &value).unwrap_or_else(|error| panic!("{route}: {error}"));
            value
        };
        let operation = &self.document["paths"][path][method.to_lowercase()];
        let mut declared = &operation["responses"][status.as_str()];
        if status.is_success() {
            self.succeeded.insert(route.to_owned());
            if let Some(request) = operation.get("requestBody") {
                check(&request["content"][JSON]["schema"], input);
            } else {
                check_query(operation, input);
            }
        } else if declared.is_null() {
            declared = &self.document["components"]["responses"]["Error"];
        }

        let media_type = body.mime_type().unwrap_or_default().to_owned();
        let content = &declared["content"][&media_type];
        assert!(content.is_object(), "{route} does not declare {status} with {media_type}");
        match media_type.as_str() {
            JSON => check(&content["schema"], &body.read_to_string().expect(route)),
            NDJSON => {
                let mut last = None;
                for line in BufReader::new(body.into_reader()).lines() {
                    let line = last.insert(check(&content["schema"], &line.expect(route)));
                    if line["type"] == "applied" {
                        break;
                    }
                }
                last.expect("at least one line")
            }
            _ => Value::Null,
        }
    }
}

fn check_query(operation: &Value, query: &str) {
    let parameters = operation["parameters"].as_array().expect("a documented operation");
    for (name, _) in query.split('&').filter_map(|pair| pair.split_once('=')) {
        let is_declared = parameters.iter().any(|parameter| parameter["name"] == name);
        assert!(is_declared, "{} lacks the parameter {name}", operation["operationId"]);
    }
}
