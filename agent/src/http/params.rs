//! Byte-string parameters, which a request gives as text (`key`) or in hexadecimal (`key_hex`).

use weft_proto::wire::value::VALUE_KEY_BYTES_MAX;

use super::error::ApiError;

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
        (None, Some(hex)) => hex::decode(hex).map_err(|_| {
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

/// Returns `bytes` as text if they are valid UTF-8, and otherwise in hexadecimal.
pub(super) fn text_or_hex(bytes: Vec<u8>) -> (Option<String>, Option<String>) {
    match String::from_utf8(bytes) {
        Ok(text) => (Some(text), None),
        Err(error) => (None, Some(hex::encode(error.as_bytes()))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hex_parameter_round_trips_and_rejects_malformed_digits() {
        let decode = |digits: &str| bytes("key", None, Some(digits.to_owned())).ok();
        assert_eq!(hex::encode([0, 0xab, 0xff]), "00abff");
        assert_eq!(decode("00ABff"), Some(vec![0, 0xab, 0xff]));
        assert_eq!(decode(""), Some(vec![]));
        for bad in ["0", "0g", "+1", "ü"] {
            assert_eq!(decode(bad), None, "{bad}");
        }
    }
}
