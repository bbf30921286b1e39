//! JSON types of the `/v1/keys` routes.

use serde::{Deserialize, Serialize};
use weft::mesh::Suite;
use weft::status::Status;

use super::schema::SCHEMA;

/// Returns the name of the cipher, or `off`.
pub(crate) fn encryption_label(cipher: Option<Suite>) -> &'static str {
    cipher.map_or("off", Suite::label)
}

/// The response of every `/v1/keys` route.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct KeysDocument {
    pub(crate) schema: u32,
    /// The cipher, or `off`.
    pub(crate) encryption: String,
    /// Key IDs. The first key encrypts outgoing packets.
    pub(crate) keys: Vec<String>,
}

impl KeysDocument {
    pub(crate) fn new(status: &Status) -> Self {
        Self {
            schema: SCHEMA,
            encryption: encryption_label(status.encryption).to_owned(),
            keys: status.keys.iter().map(ToString::to_string).collect(),
        }
    }
}

/// The body of `POST /v1/keys/add`.
#[derive(Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct AddKeyRequest {
    /// 64 hexadecimal digits.
    pub(crate) key: String,
}

/// The body of `POST /v1/keys/use` and `POST /v1/keys/drop`.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct KeyIdRequest {
    pub(crate) id: String,
}
