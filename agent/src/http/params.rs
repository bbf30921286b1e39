//! Byte-string parameters, which a request gives as text (`key`) or in hexadecimal (`key_hex`).

use weft_proto::wire::value::VALUE_KEY_BYTES_MAX;

use super::error::ApiError;
use super::hex::from_hex;

/// Checks the limit shared by every request that sets, reads, deletes or filters by a key.
///
/// `name` is the parameter's name in the error message.
pub(crate) fn check_key_length(name: &str, key: &[u8]) -> Result<(), String> {
    if key.len() > VALUE_KEY_BYTES_MAX {
        let (len, max) = (key.len(), VALUE_KEY_BYTES_MAX);
        return Err(format!("the {name} is too long: {len} bytes; the limit is {max} bytes"));
    }
    Ok(())
}

/// Decodes a parameter that is required in exactly one of its two forms.
pub(super) fn bytes(
    name: &str,
    text: Option<String>,
    hex: Option<String>,
) -> Result<Vec<u8>, ApiError> {
    match (text, hex) {
        (Some(text), None) => Ok(text.into_bytes()),
        (None, Some(hex)) => from_hex(&hex).ok_or_else(|| {
            ApiError::bad_request(format!("{name}_hex must contain pairs of hexadecimal digits"))
        }),
        _ => {
            Err(ApiError::bad_request(format!("exactly one of {name} and {name}_hex is required")))
        }
    }
}

/// Decodes a required key or key prefix, and checks its length.
pub(super) fn key(
    name: &str,
    text: Option<String>,
    hex: Option<String>,
) -> Result<Vec<u8>, ApiError> {
    let key = bytes(name, text, hex)?;
    check_key_length(name, &key).map_err(ApiError::bad_request)?;
    Ok(key)
}

/// Like [`key`], but the parameter may be absent.
pub(super) fn optional_key(
    name: &str,
    text: Option<String>,
    hex: Option<String>,
) -> Result<Option<Vec<u8>>, ApiError> {
    (text.is_some() || hex.is_some()).then(|| key(name, text, hex)).transpose()
}
