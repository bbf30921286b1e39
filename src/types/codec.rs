//! Value serialization: the [`Codec`] trait and the built-in codecs.

use std::error::Error;

/// An error returned by a [`Codec`].
pub type CodecError = Box<dyn Error + Send + Sync>;

/// Converts values to and from bytes.
///
/// Replicated namespaces and caches that [push values](crate::CacheBuilder::push) use a codec to
/// send values to other peers. It runs on the threads that read and write values, or on a dedicated
/// thread for pushed values, and never on the mesh's event loop. It may panic, block or call
/// Weft without losing an invalidation. A `decode` that blocks the dedicated thread delays the
/// pushed values of all caches in the process, which miss until it returns.
#[doc(alias("serializer", "encoder"))]
pub trait Codec<V>: Send + Sync + 'static {
    /// Returns the name of the format, 1 to 32 bytes long.
    ///
    /// Peers compare codec names. A peer with a different name cannot open the replicated
    /// namespace, and caches do not accept its values. Change the name whenever one version of your
    /// program cannot read what another writes.
    fn name(&self) -> &str;

    /// Encodes a value.
    ///
    /// # Errors
    ///
    /// An error is returned to the writer, and nothing is written.
    fn encode(&self, value: &V) -> Result<Vec<u8>, CodecError>;

    /// Decodes a value.
    ///
    /// # Errors
    ///
    /// An error is returned to the reader.
    fn decode(&self, bytes: &[u8]) -> Result<V, CodecError>;
}

/// A codec that stores `Vec<u8>`, `String`, `u64` and `()` as plain bytes.
///
/// Decoding a `String` fails if the bytes are not valid UTF-8.
#[derive(Clone, Copy, Debug, Default)]
pub struct Raw;

impl Codec<Vec<u8>> for Raw {
    fn name(&self) -> &'static str {
        "raw"
    }

    fn encode(&self, value: &Vec<u8>) -> Result<Vec<u8>, CodecError> {
        Ok(value.clone())
    }

    fn decode(&self, bytes: &[u8]) -> Result<Vec<u8>, CodecError> {
        Ok(bytes.to_vec())
    }
}

impl Codec<String> for Raw {
    fn name(&self) -> &'static str {
        "raw"
    }

    fn encode(&self, value: &String) -> Result<Vec<u8>, CodecError> {
        Ok(value.clone().into_bytes())
    }

    fn decode(&self, bytes: &[u8]) -> Result<String, CodecError> {
        Ok(String::from_utf8(bytes.to_vec())?)
    }
}

/// Encodes the number as eight little-endian bytes.
impl Codec<u64> for Raw {
    fn name(&self) -> &'static str {
        "raw"
    }

    fn encode(&self, value: &u64) -> Result<Vec<u8>, CodecError> {
        Ok(value.to_le_bytes().to_vec())
    }

    fn decode(&self, bytes: &[u8]) -> Result<u64, CodecError> {
        Ok(u64::from_le_bytes(bytes.try_into()?))
    }
}

/// Encodes the unit value as zero bytes, for sets.
impl Codec<()> for Raw {
    fn name(&self) -> &'static str {
        "raw"
    }

    fn encode(&self, (): &()) -> Result<Vec<u8>, CodecError> {
        Ok(Vec::new())
    }

    fn decode(&self, _: &[u8]) -> Result<(), CodecError> {
        Ok(())
    }
}

/// A JSON codec for any type that implements `Serialize` and `DeserializeOwned`.
///
/// Fields can be added and removed between versions as far as `serde` allows. Requires the `json`
/// feature.
#[cfg(feature = "json")]
#[derive(Clone, Copy, Debug, Default)]
pub struct Json;

#[cfg(feature = "json")]
impl<V: serde::Serialize + serde::de::DeserializeOwned> Codec<V> for Json {
    fn name(&self) -> &'static str {
        "json"
    }

    fn encode(&self, value: &V) -> Result<Vec<u8>, CodecError> {
        Ok(serde_json::to_vec(value)?)
    }

    fn decode(&self, bytes: &[u8]) -> Result<V, CodecError> {
        Ok(serde_json::from_slice(bytes)?)
    }
}

/// A compact binary codec for any type that implements `Serialize` and `DeserializeOwned`.
///
/// The Postcard format is smaller than JSON but does not support schema changes: if you change the
/// type, use a new namespace. Requires the `postcard` feature.
#[cfg(feature = "postcard")]
#[derive(Clone, Copy, Debug, Default)]
pub struct Postcard;

#[cfg(feature = "postcard")]
impl<V: serde::Serialize + serde::de::DeserializeOwned> Codec<V> for Postcard {
    fn name(&self) -> &'static str {
        "postcard"
    }

    fn encode(&self, value: &V) -> Result<Vec<u8>, CodecError> {
        Ok(postcard::to_vec(value)?)
    }

    fn decode(&self, bytes: &[u8]) -> Result<V, CodecError> {
        Ok(postcard::from_bytes(bytes)?)
    }
}
