//! `/v1/keys`: lists and rotates the keys in this peer's keyring.
//!
//! A step that would cut off other peers returns 409, names those peers and changes nothing.
//! Responses and errors contain key IDs only, never key material.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use weft::Key;
use weft::mesh::KeysError;
use weft_proto::key::KeyId;
use zeroize::Zeroizing;

use crate::http::body::JsonBody;
use crate::http::error::ApiError;
use crate::http::state::Admin;
use crate::http::types::{AddKeyRequest, KeyIdRequest, KeysDocument};

/// Handles `GET /v1/keys`.
pub(super) async fn list(State(admin): State<Admin>) -> Json<KeysDocument> {
    admin.refresh().await;
    Json(KeysDocument::new(&admin.mesh.status()))
}

/// Handles `POST /v1/keys/add`.
pub(super) async fn add(
    State(admin): State<Admin>,
    request: Result<JsonBody<AddKeyRequest>, ApiError>,
) -> Result<Json<KeysDocument>, ApiError> {
    // A parse error can quote the body, and a response must never contain a key.
    let JsonBody(request) = request.map_err(|error| match error.status() {
        StatusCode::UNSUPPORTED_MEDIA_TYPE | StatusCode::PAYLOAD_TOO_LARGE => error,
        status => ApiError::new(
            status,
            "the body must be {\"key\": \"64 hexadecimal digits\"}, encoded as UTF-8",
        ),
    })?;
    let key: Key = Zeroizing::new(request.key)
        .parse()
        .map_err(|error| ApiError::bad_request(format!("{error}")))?;
    let id = key.id();
    map_keyring_error(admin.mesh.add_key(key).await)?;
    tracing::info!(key = %id, "added a key to the keyring");
    Ok(list(State(admin)).await)
}

/// Handles `POST /v1/keys/use`.
pub(super) async fn use_key(
    State(admin): State<Admin>,
    JsonBody(request): JsonBody<KeyIdRequest>,
) -> Result<Json<KeysDocument>, ApiError> {
    let id = parse_key_id(&request)?;
    map_keyring_error(admin.mesh.use_key(id).await)?;
    tracing::info!(key = %id, "changed the key that encrypts outgoing packets");
    Ok(list(State(admin)).await)
}

/// Handles `POST /v1/keys/drop`.
pub(super) async fn drop_key(
    State(admin): State<Admin>,
    JsonBody(request): JsonBody<KeyIdRequest>,
) -> Result<Json<KeysDocument>, ApiError> {
    let id = parse_key_id(&request)?;
    map_keyring_error(admin.mesh.drop_key(id).await)?;
    tracing::info!(key = %id, "removed a key from the keyring");
    Ok(list(State(admin)).await)
}

fn parse_key_id(request: &KeyIdRequest) -> Result<KeyId, ApiError> {
    request.id.parse().map_err(|error| ApiError::bad_request(format!("{error}")))
}

fn map_keyring_error(result: Result<(), KeysError>) -> Result<(), ApiError> {
    result.map_err(|error| match error {
        KeysError::Refused(_) => ApiError::new(StatusCode::CONFLICT, error.to_string()),
        _ => ApiError::unavailable(error.to_string()),
    })
}
