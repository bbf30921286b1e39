//! The status of a response to a write whose wait may have timed out.

use std::convert::Infallible;

use axum::Json;
use axum::extract::FromRequestParts;
use axum::http::StatusCode;
use axum::http::request::Parts;

/// Whether the request has `Prefer: handling=strict` (RFC 7240), and so asks for 504 instead of 200.
#[derive(Clone, Copy)]
pub(super) struct Strictness(bool);

pub(super) type Confirmed<T> = (StatusCode, Json<T>);

impl Strictness {
    pub(super) const fn respond<T>(self, is_confirmed: bool, body: T) -> Confirmed<T> {
        let status =
            if self.0 && !is_confirmed { StatusCode::GATEWAY_TIMEOUT } else { StatusCode::OK };
        (status, Json(body))
    }
}

impl<S: Sync> FromRequestParts<S> for Strictness {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Infallible> {
        let values = parts.headers.get_all("prefer").iter().filter_map(|value| value.to_str().ok());
        let is_strict =
            |text: &str| text.replace([' ', '"'], "").eq_ignore_ascii_case("handling=strict");
        Ok(Self(values.flat_map(|value| value.split([',', ';'])).any(is_strict)))
    }
}
