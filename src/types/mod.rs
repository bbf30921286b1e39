//! Types that every layer uses: errors, codecs, policies, scopes and consistency tokens.

mod codec;
mod digest;
mod error;
mod failure_detector;
mod policy;
mod scope;
mod tier;
mod token;

use weft_proto::id::KeyHash;

#[cfg(feature = "json")]
pub use self::codec::Json;
#[cfg(feature = "postcard")]
pub use self::codec::Postcard;
pub use self::codec::{Codec, CodecError, Raw};
pub use self::digest::Digest;
pub(crate) use self::error::Referring;
pub use self::error::{
    CacheError, KeyTooLong, LoadError, NAMESPACES_MAX, NamespaceError, PublishError,
};
pub(crate) use self::error::{check_key, check_reason, check_tag};
pub use self::failure_detector::FailureDetector;
pub use self::policy::{Policy, PolicyError};
pub(crate) use self::policy::{PolicyList, Rules};
pub(crate) use self::scope::Scopes;
pub use self::scope::{InvalidScope, Scope};
pub(crate) use self::tier::MeshTiers;
pub use self::tier::Tier;
pub use self::token::{Behind, ConsistencyToken, InvalidToken};
pub(crate) use self::token::{OVERFLOW, TOKEN_POSITIONS_MAX};

/// A custom metric, as `(name, value, description)`.
/// See [`Cache::show_figures`](crate::Cache::show_figures).
///
/// The name starts with `weft_`. A name that ends in `_total` is a counter, whose value must never
/// decrease.
#[doc(alias = "metric")]
pub type Figure = (&'static str, u64, &'static str);

/// A key of a group with its hash.
pub(crate) type GroupKey = (KeyHash, Box<[u8]>);
