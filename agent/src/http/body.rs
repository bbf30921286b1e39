//! Request bodies: the size limit, text decoding and JSON parsing.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;

use axum::Json;
use axum::body::{Body, Bytes, HttpBody as _};
use axum::extract::{FromRequest, Request};
use axum::http::StatusCode;
use serde::de::DeserializeOwned;

use super::disconnect::Requester;
use super::error::ApiError;
use super::limits::{BODY_BYTES_MAX, DISCARDED_BYTES_MAX, PUBLIC_BODY_BYTES_MAX, REQUEST_TIMEOUT};

/// Extracts a JSON body in any encoding that [`weft::text::decode`] accepts.
pub(super) struct JsonBody<T>(pub(super) T);

impl<T: DeserializeOwned, S: Send + Sync> FromRequest<S> for JsonBody<T> {
    type Rejection = ApiError;

    async fn from_request(request: Request, state: &S) -> Result<Self, ApiError> {
        let (head, body) = request.into_parts();
        let text = weft::text::decode(&read(body).await?)
            .map_err(|error| ApiError::bad_request(format!("invalid request body: {error}")))?;
        if let Some(requester) = head.extensions.get::<Arc<Requester>>() {
            requester.mark_received();
        }
        super::json_lists::check(&text).map_err(ApiError::bad_request)?;
        let Json(value) = Json::from_request(Request::from_parts(head, text.into()), state).await?;
        Ok(Self(value))
    }
}

/// Like [`JsonBody`], for a write that must not start after its client has given up. The request
/// may have waited in the socket while this process was suspended.
pub(super) struct WriteBody<T>(pub(super) T);

impl<T: DeserializeOwned, S: Send + Sync> FromRequest<S> for WriteBody<T> {
    type Rejection = ApiError;

    async fn from_request(request: Request, state: &S) -> Result<Self, ApiError> {
        let requester = request.extensions().get::<Arc<Requester>>().cloned();
        let JsonBody(value) = JsonBody::from_request(request, state).await?;
        if requester.is_some_and(|it| it.has_given_up()) {
            let message = "the client has closed the connection, so nothing was written";
            return Err(ApiError::new(StatusCode::REQUEST_TIMEOUT, message));
        }
        Ok(Self(value))
    }
}

/// Like [`JsonBody`], with the lower size limit of public routes.
pub(super) struct SmallJsonBody<T>(pub(super) T);

impl<T: DeserializeOwned, S: Send + Sync> FromRequest<S> for SmallJsonBody<T> {
    type Rejection = ApiError;

    async fn from_request(request: Request, state: &S) -> Result<Self, ApiError> {
        let (head, body) = request.into_parts();
        let Some(bytes) = read_at_most(body, PUBLIC_BODY_BYTES_MAX).await? else {
            let message =
                format!("the request body exceeds the limit of {PUBLIC_BODY_BYTES_MAX} bytes");
            return Err(ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, message));
        };
        let request = Request::from_parts(head, bytes.into());
        JsonBody::from_request(request, state).await.map(|JsonBody(value)| Self(value))
    }
}

async fn read(body: Body) -> Result<Vec<u8>, ApiError> {
    read_at_most(body, BODY_BYTES_MAX).await?.ok_or_else(|| {
        let message = format!(
            "the request body exceeds the limit of {BODY_BYTES_MAX} bytes ({} MiB); send fewer \
             keys per request, or a binary value as value_hex",
            BODY_BYTES_MAX >> 20
        );
        ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, message)
    })
}

/// Reads a body, or discards it and returns `None` if it exceeds `bytes_max`.
async fn read_at_most(mut body: Body, bytes_max: usize) -> Result<Option<Vec<u8>>, ApiError> {
    let mut bytes = Vec::new();
    while body.size_hint().lower().saturating_add(bytes.len() as u64) <= bytes_max as u64 {
        let Some(chunk) = next_chunk(&mut body).await else { return Ok(Some(bytes)) };
        bytes.extend_from_slice(&chunk.map_err(|error| {
            ApiError::bad_request(format!("cannot read the request body: {error}"))
        })?);
    }
    drop(bytes);
    discard(body).await;
    Ok(None)
}

/// Reads and drops the body of a rejected request.
///
/// Most clients send the whole body before they read the response. If the connection closed first,
/// they would report a broken pipe instead of the error.
pub(super) async fn discard(mut body: Body) {
    let drain = async {
        let mut discarded = 0;
        while body.size_hint().lower().saturating_add(discarded) <= DISCARDED_BYTES_MAX {
            let Some(Ok(chunk)) = next_chunk(&mut body).await else { break };
            discarded += chunk.len() as u64;
        }
    };
    // The response is the same if the client is too slow.
    let _ = tokio::time::timeout(REQUEST_TIMEOUT, drain).await;
}

async fn next_chunk(body: &mut Body) -> Option<Result<Bytes, axum::Error>> {
    let frame = poll_fn(|context| Pin::new(&mut *body).poll_frame(context)).await?;
    Some(frame.map(|frame| frame.into_data().unwrap_or_default()))
}
