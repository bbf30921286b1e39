//! `GET /v1/openapi.json`: the OpenAPI description of this API.
//!
//! A test generates the file from the request and response types, so that the generator is not a
//! dependency of the agent. Run `scripts/docs.sh reference` after changing a route or a type.

#[cfg(test)]
#[cfg(all(feature = "cli", feature = "strong"))]
mod tests;

use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse;

const DOCUMENT: &str = include_str!("../../../../openapi.json");

pub(super) async fn document() -> impl IntoResponse {
    ([(CONTENT_TYPE, "application/json")], DOCUMENT)
}
