//! Error responses of the `/v1/strong` routes, which add a machine-readable code.

use axum::extract::rejection::QueryRejection;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use weft::strong::{Error, Outage};

use crate::http::error::ApiError;
use crate::http::types::strong::ErrorCode;

/// An error response with a code.
#[derive(Debug)]
pub(in crate::http) struct StrongError {
    error: ApiError,
    code: ErrorCode,
    unreachable: Vec<String>,
    is_busy: bool,
}

impl StrongError {
    pub(super) fn invalid(message: impl Into<String>) -> Self {
        ApiError::bad_request(message).into()
    }

    /// Returns the error for a request that was refused at a concurrency limit.
    pub(super) fn busy(message: impl Into<String>) -> Self {
        Self { is_busy: true, ..Self::new(ApiError::unavailable(message), ErrorCode::Unavailable) }
    }

    /// Returns the error for a reply of the wrong kind, which only a faulty voter sends.
    pub(super) fn unexpected_reply() -> Self {
        let reason = "the leader's reply does not match the request; check the voters' versions";
        Error::Indeterminate(Outage::new(reason)).into()
    }

    const fn new(error: ApiError, code: ErrorCode) -> Self {
        Self { error, code, unreachable: Vec::new(), is_busy: false }
    }
}

/// Converts the rejection of a body or a parameter.
impl From<ApiError> for StrongError {
    fn from(error: ApiError) -> Self {
        Self::new(error, ErrorCode::Invalid)
    }
}

impl From<QueryRejection> for StrongError {
    fn from(rejection: QueryRejection) -> Self {
        Self::invalid(rejection.body_text())
    }
}

impl From<Error> for StrongError {
    fn from(error: Error) -> Self {
        let (status, code) = match &error {
            Error::Invalid(_) => (StatusCode::BAD_REQUEST, ErrorCode::Invalid),
            Error::Refused(_) => (StatusCode::CONFLICT, ErrorCode::Refused),
            Error::SessionExpired => (StatusCode::GONE, ErrorCode::SessionExpired),
            Error::NotConfigured => (StatusCode::SERVICE_UNAVAILABLE, ErrorCode::NotConfigured),
            Error::Unavailable(_) | Error::Stopped => {
                (StatusCode::SERVICE_UNAVAILABLE, ErrorCode::Unavailable)
            }
            Error::Full(_) => (StatusCode::INSUFFICIENT_STORAGE, ErrorCode::Full),
            // This is also the only safe answer for an error that this agent does not know.
            _ => (StatusCode::GATEWAY_TIMEOUT, ErrorCode::Indeterminate),
        };
        let mut converted = Self::new(ApiError::new(status, error.to_string()), code);
        if let Error::Unavailable(outage) | Error::Indeterminate(outage) = error {
            converted.unreachable = outage.unreachable;
        }
        converted
    }
}

impl IntoResponse for StrongError {
    fn into_response(self) -> Response {
        // The library reports the errors of the group.
        let refusal = self.error.refusal().filter(|_| self.is_busy);
        let (status, mut body) = self.error.into_parts();
        body.code = Some(self.code.label().to_owned());
        body.unreachable = self.unreachable;
        (status, refusal, axum::Json(body)).into_response()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn library_errors_keep_their_outcome_and_unreachable_voters() {
        let mut outage = Outage::new("no majority");
        outage.unreachable = vec!["b".to_owned()];
        for (error, status, code, unreachable) in [
            (Error::Unavailable(outage.clone()), 503, "unavailable", 1),
            (Error::Indeterminate(outage), 504, "indeterminate", 1),
            (Error::Stopped, 503, "unavailable", 0),
            (Error::Full("the state is full".to_owned()), 507, "full", 0),
        ] {
            let error = StrongError::from(error);
            let seen = (error.error.status().as_u16(), error.code.label(), error.unreachable.len());
            assert_eq!(seen, (status, code, unreachable), "{error:?}");
        }
    }
}
