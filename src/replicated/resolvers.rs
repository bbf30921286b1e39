//! Ready-made functions for [`ReplicatedBuilder::resolve`](crate::replicated::ReplicatedBuilder::resolve).
//!
//! Each picks one [`Sibling`], so the next write discards the values of the others. To keep them
//! all, write a function that combines the values.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let mesh = weft::Mesh::standalone("shop").start().await?;
//! use weft::resolvers::prefer_region;
//!
//! let prices = mesh.replicated::<u64>("prices", weft::Raw);
//! let prices = prices.resolve("eu-first", prefer_region("eu")).open().await?;
//! # Ok(()) }
//! ```

use std::time::SystemTime;

use weft_proto::clock::vector::VectorClock;

/// One of the concurrent values of a key in a [causal](crate::replicated::ReplicatedBuilder::causal) namespace.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Sibling<V> {
    /// The value.
    pub value: V,
    /// The vector clock of the write, with at most 32 entries.
    pub clock: VectorClock,
    /// The time of the write, on the writer's wall clock.
    pub written_at: SystemTime,
    /// The writer's region, if it has one.
    pub region: Option<String>,
}

/// Returns the value of the newest sibling. This is the default resolver.
///
/// # Panics
///
/// Panics if `siblings` is empty, which it never is when Weft calls a resolver.
#[must_use]
pub fn last_writer_wins<V>(siblings: Vec<Sibling<V>>) -> V {
    pick(siblings, |_| ())
}

/// Returns a resolver that picks the value with the highest `score`, and the newest among equals.
pub fn highest_by<V, S: Ord>(score: impl Fn(&V) -> S) -> impl Fn(Vec<Sibling<V>>) -> V {
    move |siblings| pick(siblings, |sibling| score(&sibling.value))
}

/// Returns a resolver that picks the newest value written in `region`, or else the newest of all.
pub fn prefer_region<V>(region: &str) -> impl Fn(Vec<Sibling<V>>) -> V + use<V> {
    let region = Some(region.to_owned());
    move |siblings| pick(siblings, |sibling| sibling.region == region)
}

/// Returns the value of the last sibling with the highest `rank`.
fn pick<V, R: Ord>(siblings: Vec<Sibling<V>>, rank: impl Fn(&Sibling<V>) -> R) -> V {
    siblings.into_iter().max_by_key(rank).expect("a resolver needs at least one sibling").value
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolvers_rank_siblings_and_break_ties_by_age() {
        let written = [(13, "eu"), (25, "eu"), (21, "us"), (14, "us")];
        let siblings = Vec::from(written.map(|(value, region)| Sibling {
            value,
            clock: VectorClock::new(),
            written_at: SystemTime::UNIX_EPOCH,
            region: Some(region.to_owned()),
        }));
        assert_eq!(last_writer_wins(siblings.clone()), 14);
        assert_eq!(highest_by(|value| value / 10)(siblings.clone()), 21);
        assert_eq!(prefer_region("eu")(siblings.clone()), 25);
        assert_eq!(prefer_region("asia")(siblings), 14);
    }
}
