//! Random selection of a collection's elements by index.

use indexmap::IndexSet;

/// Returns `count.abs()` random indexes below `len`, which must not be zero. A positive count
/// selects distinct indexes, and so at most `len`; a negative count allows repetitions.
pub(super) fn indexes(
    rng: &mut fastrand::Rng,
    len: usize,
    count: i64,
) -> Box<dyn ExactSizeIterator<Item = usize>> {
    let wanted = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
    if count < 0 {
        let mut rng = rng.fork();
        return Box::new((0..wanted).map(move |_| rng.usize(..len)));
    }
    if wanted >= len {
        return Box::new(0..len);
    }
    // Floyd's algorithm takes time proportional to the sample rather than to the collection.
    let mut chosen = IndexSet::with_capacity(wanted);
    for last in len - wanted..len {
        if !chosen.insert(rng.usize(..=last)) {
            chosen.insert(last);
        }
    }
    Box::new(chosen.into_iter())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::indexes;

    #[test]
    fn positive_count_is_distinct_and_uniform() {
        let mut rng = fastrand::Rng::with_seed(1);
        let mut hits = [0; 10];
        for _ in 0..1000 {
            let sample: BTreeSet<_> = indexes(&mut rng, 10, 3).collect();
            assert_eq!(sample.len(), 3);
            sample.iter().for_each(|&index| hits[index] += 1);
        }
        assert!(hits.iter().all(|n| (240..360).contains(n)), "{hits:?}");
    }
}
