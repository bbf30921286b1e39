//! Error responses: a status code and the JSON body `{"error": "..."}`.

use std::borrow::Cow;

use axum::extract::rejection::JsonRejection;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};

use super::limits::MESSAGE_BYTES_MAX;
use super::types::ErrorBody;

/// An error response of the admin API.
#[derive(Debug)]
pub(super) struct ApiError {
    status: StatusCode,
    message: String,
    published: Option<usize>,
    is_refusal: bool,
}

/// The message of a response that refuses a valid request, from which the router derives findings.
#[derive(Clone, Debug)]
pub(super) struct Refusal(pub(super) String);

impl ApiError {
    pub(super) fn new(status: StatusCode, message: impl Into<String>) -> Self {
        Self {
            status,
            message: message.into(),
            published: None,
            is_refusal: status.is_server_error(),
        }
    }

    /// Returns a 400 error, for an invalid request that had no effect.
    pub(super) fn bad_request(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    /// Returns a 503 error, for a request that cannot be served at the moment.
    pub(super) fn unavailable(message: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, message)
    }

    pub(super) const fn status(&self) -> StatusCode {
        self.status
    }

    /// Records how many of the request's keys were published before it failed.
    pub(super) fn after_publishing(mut self, published: usize) -> Self {
        self.published = Some(published);
        self
    }

    /// Keeps an error out of the findings, because untrusted input can cause it.
    pub(super) const fn unreported(mut self) -> Self {
        self.is_refusal = false;
        self
    }

    pub(super) fn refusal(&self) -> Option<Extension<Refusal>> {
        self.is_refusal.then(|| Extension(Refusal(abridge(&self.message).into_owned())))
    }

    pub(super) fn into_parts(self) -> (StatusCode, ErrorBody) {
        let (error, published) = (abridge(&self.message).into_owned(), self.published);
        (self.status, ErrorBody { error, published, code: None, unreachable: Vec::new() })
    }
}

impl From<JsonRejection> for ApiError {
    fn from(rejection: JsonRejection) -> Self {
        let message = match &rejection {
            JsonRejection::MissingJsonContentType(_) => {
                "the request body must be JSON: add the header Content-Type: application/json"
                    .to_owned()
            }
            other => other.body_text(),
        };
        Self::new(rejection.status(), message)
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let refusal = self.refusal();
        let (status, body) = self.into_parts();
        (status, refusal, Json(body)).into_response()
    }
}

/// Removes the middle of a long message, keeping the cause at its start and the remedy at its end.
pub(crate) fn abridge(message: &str) -> Cow<'_, str> {
    const KEPT_BYTES: usize = MESSAGE_BYTES_MAX / 5;
    if message.len() <= MESSAGE_BYTES_MAX {
        return message.into();
    }
    let is_boundary = |index: &usize| message.is_char_boundary(*index);
    let start = &message[..(0..=KEPT_BYTES).rfind(is_boundary).unwrap_or_default()];
    let end = &message[(message.len() - KEPT_BYTES..).find(is_boundary).unwrap_or_default()..];
    format!("{start} [...] {end}").into()
}
