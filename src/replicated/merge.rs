//! Conflict resolution: last-writer-wins, and the application's merge functions and resolvers.

use std::fmt::Debug;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use super::error::ReplicatedError;
use super::resolvers::Sibling;

/// An application's merge function, which takes the current value and the new one.
pub(super) type Combine<V> = Arc<dyn Fn(V, V) -> V + Send + Sync>;

/// An application's function that turns the concurrent values of a key into one.
pub(super) type Resolve<V> = Arc<dyn Fn(Vec<Sibling<V>>) -> V + Send + Sync>;

/// The strategy for resolving several writes to a key.
pub(super) enum Merge<V> {
    /// Keeps the newest write.
    LastWriterWins,
    /// Merges all writes with a named function that tolerates reordering and duplicates.
    Join(&'static str, Combine<V>),
    /// Merges all writes with a named function, counting each exactly once.
    Fold(&'static str, Combine<V>),
    /// Keeps the newest write of each field.
    Fields,
    /// Keeps all concurrent writes. Readers resolve them with a named function, or else by
    /// last-writer-wins.
    Causal(Option<(String, Resolve<V>)>),
}

impl<V> Merge<V> {
    /// Returns the parts of the schema that follow the codec name: the kind of merge, and the name
    /// of the function if there is one.
    pub(super) fn schema(&self) -> (&'static str, Option<&str>) {
        match self {
            Self::LastWriterWins => ("", None),
            Self::Join(name, _) => (" join ", Some(name)),
            Self::Fold(name, _) => (" fold ", Some(name)),
            Self::Fields => (" maps", None),
            Self::Causal(None) => (" causal", None),
            Self::Causal(Some((name, _))) => (" causal ", Some(name)),
        }
    }

    pub(super) const fn is_causal(&self) -> bool {
        matches!(self, Self::Causal(_))
    }

    /// Resolves `siblings`, which are sorted by age, or returns `None` if there are none.
    ///
    /// The application's function runs on the calling thread, and a panic in it becomes an error.
    pub(super) fn resolve(
        &self,
        mut siblings: Vec<Sibling<V>>,
    ) -> Result<Option<V>, ReplicatedError> {
        match self {
            Self::Causal(Some((_, resolve))) if siblings.len() > 1 => {
                let resolved = catch_unwind(AssertUnwindSafe(|| resolve(siblings)));
                resolved.map(Some).map_err(|_| ReplicatedError::Merge)
            }
            _ => Ok(siblings.pop().map(|sibling| sibling.value)),
        }
    }

    /// Merges `values` into one, or returns `None` if there are none.
    ///
    /// The application's function runs on the calling thread, and a panic in it becomes an error.
    pub(super) fn reduce(
        &self,
        values: impl IntoIterator<Item = V>,
    ) -> Result<Option<V>, ReplicatedError> {
        let (Self::Join(_, combine) | Self::Fold(_, combine)) = self else {
            return Ok(values.into_iter().last());
        };
        let merged = AssertUnwindSafe(|| values.into_iter().reduce(|old, new| combine(old, new)));
        catch_unwind(merged).map_err(|_| ReplicatedError::Merge)
    }
}

/// Checks that `join` is idempotent, commutative and associative on the sample `values`.
///
/// [`ReplicatedBuilder::join`](crate::replicated::ReplicatedBuilder::join) requires these properties. The check
/// tries every triple of values, so pass a few dozen varied ones, for example from a property test.
///
/// ```
/// assert!(weft::check_join(&[1, 5, 7], u32::max).is_ok());
/// let broken = weft::check_join(&[1, 5, 7], |a, b| a + b);
/// assert!(broken.unwrap_err().contains("joined with itself"));
/// ```
///
/// # Errors
///
/// Returns a message that names the violated property and the values that violate it.
pub fn check_join<V: Clone + Debug + PartialEq>(
    values: &[V],
    join: impl Fn(V, V) -> V,
) -> Result<(), String> {
    let join = |a: &V, b: &V| join(a.clone(), b.clone());
    for a in values {
        if join(a, a) != *a {
            return Err(format!("not idempotent: {a:?} joined with itself is {:?}", join(a, a)));
        }
        for b in values {
            let (ab, ba) = (join(a, b), join(b, a));
            if ab != ba {
                return Err(format!(
                    "not commutative: {a:?} and {b:?} join to {ab:?}, but to {ba:?} in reverse order"
                ));
            }
            for c in values {
                let (left, right) = (join(&ab, c), join(a, &join(b, c)));
                if left != right {
                    return Err(format!(
                        "not associative: {a:?}, {b:?} and {c:?} join to {left:?} when the first two are joined first, otherwise to {right:?}"
                    ));
                }
            }
        }
    }
    Ok(())
}
