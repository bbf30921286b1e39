//! Encodings for values that leave the process.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let mesh = weft::Mesh::standalone("shop").start().await?;
//! let limits = mesh.replicated("limits", weft::codec::Raw).open().await?;
//! limits.set("uploads", &20_u64).await?;
//! # Ok(()) }
//! ```
//!
//! [`Raw`] handles bytes, strings and numbers. The features `json` and `postcard` add codecs for
//! any `serde` type. A cache needs a codec only to push, share or save its values.

#[cfg(feature = "json")]
pub use crate::types::Json;
#[cfg(feature = "postcard")]
pub use crate::types::Postcard;
pub use crate::types::{Codec, CodecError, Raw};
