//! Turns the errors of loads and writes into the application's own error type.

use std::error::Error;
use std::fmt::Debug;

use super::confirm::Unconfirmed;
use super::write_through::WriteError;
use crate::types::{LoadError, PublishError, Referring};

/// Propagates the errors of loads and writes whose closures return `anyhow::Error` or
/// `Box<dyn Error + Send + Sync>`. Other error types need only `?`.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> anyhow::Result<()> {
/// # let mesh = weft::Mesh::standalone("shop").start().await?;
/// # let stock = mesh.cache::<u32>("stock")?;
/// use weft::FlattenErr as _;
///
/// async fn query() -> anyhow::Result<u32> {
///     Ok(7)
/// }
///
/// stock.write_through("pens", query).await.flatten_err()?;
/// assert_eq!(stock.read_through("pens", query).await.flatten_err()?, 7);
/// # Ok(()) }
/// ```
pub trait FlattenErr<T, E> {
    /// Returns the result with the closure's error type.
    ///
    /// # Errors
    ///
    /// A write returns its closure's error unchanged. Several callers share the error of a load, so
    /// each gets a new error with that one as its [source](Error::source).
    #[doc(alias = "anyhow")]
    fn flatten_err(self) -> Result<T, E>;
}

impl<T, E> FlattenErr<T, E> for Result<T, LoadError<E>>
where
    E: AsRef<dyn Error + Send + Sync> + Debug + From<Referring<E>>,
{
    fn flatten_err(self) -> Result<T, E> {
        self.map_err(|error| Referring(error).into())
    }
}

impl<T, E: From<PublishError> + From<Unconfirmed>> FlattenErr<T, E> for Result<T, WriteError<E>> {
    fn flatten_err(self) -> Result<T, E> {
        self.map_err(|error| match error {
            WriteError::Publish(error) => error.into(),
            WriteError::Source(error) | WriteError::Unchanged(error) => error,
            WriteError::Unconfirmed(error) => error.into(),
        })
    }
}
