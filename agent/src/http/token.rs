//! Bearer token validation and constant-time comparison.

use std::fmt;

use axum::http::HeaderMap;
use axum::http::header::AUTHORIZATION;
use subtle::ConstantTimeEq as _;
use zeroize::Zeroizing;

/// Shorter tokens could be guessed.
const TOKEN_BYTES_MIN: usize = 16;
/// An upper bound that rejects input which is clearly not a token.
const TOKEN_BYTES_MAX: usize = 1_024;

/// The secret that clients send in the `Authorization` header.
///
/// `==` does not take constant time. Check a request with [`matches`](Self::matches).
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct BearerToken(Zeroizing<String>);

impl fmt::Debug for BearerToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("BearerToken(..)")
    }
}

impl BearerToken {
    /// Validates a token, ignoring surrounding whitespace.
    pub(crate) fn new(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let is_valid = (TOKEN_BYTES_MIN..=TOKEN_BYTES_MAX).contains(&text.len())
            && text.bytes().all(|byte| byte.is_ascii_graphic());
        if !is_valid {
            return Err(format!(
                "a bearer token must be {TOKEN_BYTES_MIN} to {TOKEN_BYTES_MAX} printable ASCII \
                 characters without spaces"
            ));
        }
        Ok(Self(Zeroizing::new(text.to_owned())))
    }

    /// Returns the secret, for use in an outgoing request.
    pub(crate) fn text(&self) -> &str {
        &self.0
    }

    /// Returns whether `headers` contain this token. Timing reveals only the token's length.
    pub(super) fn matches(&self, headers: &HeaderMap) -> bool {
        presented(headers).is_some_and(|token| token.ct_eq(self.0.as_bytes()).into())
    }
}

/// Returns the bearer token of a request that has exactly one `Authorization` header.
pub(super) fn presented(headers: &HeaderMap) -> Option<&[u8]> {
    let mut values = headers.get_all(AUTHORIZATION).iter();
    let (Some(value), None) = (values.next(), values.next()) else { return None };
    let (scheme, token) = value.as_bytes().split_at_checked(7)?;
    scheme.eq_ignore_ascii_case(b"bearer ").then_some(token)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_exact_token_is_accepted() {
        let token = BearerToken::new(" 0123456789abcdef\n").expect("valid token");
        let matches = |value: &'static str| {
            let mut headers = HeaderMap::new();
            headers.insert(AUTHORIZATION, value.parse().expect("valid header value"));
            token.matches(&headers)
        };
        assert!(matches("Bearer 0123456789abcdef") && matches("bearer 0123456789abcdef"));
        for bad in [
            "",
            "Bearer",
            "Bearer ",
            "Bearer 0123456789abcde",
            "Bearer 0123456789abcdeF",
            "Bearer 0123456789abcdef0",
            "Basic 0123456789abcdef",
            "0123456789abcdef",
        ] {
            assert!(!matches(bad), "{bad}");
        }
        assert!(!token.matches(&HeaderMap::new()));
        assert_eq!(format!("{token:?}"), "BearerToken(..)");
        assert!(
            BearerToken::new("short").is_err() && BearerToken::new("0123456789 abcdefgh").is_err()
        );
    }
}
