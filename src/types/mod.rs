//! Types that every layer uses: errors, codecs, policies, scopes and consistency tokens.

mod codec;
mod error;
mod policy;
mod scope;

#[cfg(feature = "json")]
pub use self::codec::Json;
#[cfg(feature = "postcard")]
pub use self::codec::Postcard;
pub use self::codec::{Codec, CodecError, Raw};
pub use self::error::{
    CacheError, KeyTooLong, LoadError, NAMESPACES_MAX, NamespaceError, PublishError,
};
pub(crate) use self::error::{check_key, check_reason, check_tag};
pub(crate) use self::policy::{Named, Rules};
pub use self::policy::{Policy, PolicyError};
pub(crate) use self::scope::Scopes;
pub use self::scope::{InvalidScope, Scope};
