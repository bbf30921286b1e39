//! Generates the OpenAPI document, and checks it against the router and real responses.

mod client;
mod document;
mod operations;
mod responses;

use self::document::{access, document};
use self::operations::operations;
use crate::reference::{assert_block_current, assert_current, table};

#[test]
fn openapi_reference_is_current() {
    assert_current("agent/openapi.json", &format!("{:#}\n", document(&operations())));
}

#[test]
fn route_reference_is_current() {
    let rows = operations().into_iter().map(|operation| {
        let route = format!("`{} {}`", operation.method, operation.path);
        [route, operation.summary.clone(), access(&operation).0.to_owned()]
    });
    let routes = table(["Route", "Purpose", "Access"], rows);
    assert_block_current("docs/reference/http-api.md", "routes", &routes);
}
