//! Limits the number of `namespace` label values that one admin interface exports.
//!
//! A namespace costs about 50 series, and a process may open 65,536 namespaces. The first ones that
//! a scrape sees keep their label, and the rest are combined under [`OVERFLOW`]. Labels are never
//! reassigned, so short-lived namespaces cannot create new series without bound either.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::hash::{BuildHasher as _, RandomState};
use std::mem;

use weft::status::{Family, MetricKind, Times};

/// Keeps a peer at about 5,000 series.
const LABELS_MAX: usize = 100;
/// The label of the combined series. A namespace cannot contain a space.
const OVERFLOW: &str = "other namespaces";
/// The internal namespace that labels the `weft_gateway_*` metrics. It is exempt from the limit.
const GATEWAY_NAMESPACE: &str = "weft.regions";

type Labels = Vec<(&'static str, String)>;

/// The namespaces that have a label, and the running totals of the others.
#[derive(Default)]
pub(crate) struct NamespaceCap {
    labelled: HashSet<String>,
    /// Totals identify a namespace by its hash, so that names are not stored once per metric.
    hasher: RandomState,
    counters: HashMap<&'static str, Total<f64>>,
    histograms: HashMap<&'static str, Total<Times>>,
}

/// A sum of counters that does not decrease when one of them disappears or restarts.
#[derive(Default)]
struct Total<T> {
    sum: T,
    /// The values at the previous scrape, one for each namespace that was open then.
    previous: HashMap<u64, T>,
}

/// The value of a counter or histogram.
trait Cumulative: Copy + Default {
    /// Returns the increase since `earlier`, or `None` if the value has decreased.
    fn since(self, earlier: Self) -> Option<Self>;
    fn plus(self, other: Self) -> Self;
}

impl NamespaceCap {
    /// Combines the series of namespaces without a label, and appends a gauge of their number.
    ///
    /// Scrapes must be passed in the order in which they were collected.
    pub(crate) fn apply(&mut self, families: &mut Vec<Family>) {
        let unlabelled = self.assign_labels(families);
        for family in families.iter_mut() {
            self.combine(family);
        }
        let help = "Open namespaces whose series are combined because the label limit was reached.";
        families.push(super::gauge("weft_namespaces_unlabelled", help, unlabelled as f64));
    }

    /// Labels new namespaces in alphabetical order. Returns the number left without a label.
    fn assign_labels(&mut self, families: &[Family]) -> usize {
        let labels = families.iter().flat_map(|family| {
            let samples = family.samples.iter().map(|(labels, _)| labels);
            samples.chain(family.times.iter().map(|(labels, _)| labels))
        });
        let new: BTreeSet<&str> = labels.filter_map(|labels| self.unlabelled(labels)).collect();
        let free = LABELS_MAX - self.labelled.len();
        self.labelled.extend(new.iter().take(free).map(|&name| name.to_owned()));
        new.len().saturating_sub(free)
    }

    /// Returns the namespace of a series, if it has one and that namespace has no label.
    fn unlabelled<'a>(&self, labels: &'a Labels) -> Option<&'a str> {
        let [("namespace", name)] = labels.as_slice() else { return None };
        (name != GATEWAY_NAMESPACE && !self.labelled.contains(name)).then_some(name.as_str())
    }

    fn combine(&mut self, family: &mut Family) {
        let name = family.name;
        let (samples, times) = (self.take(&mut family.samples), self.take(&mut family.times));
        let overflow = || vec![("namespace", OVERFLOW.to_owned())];
        match family.kind {
            MetricKind::Gauge => {
                let value = samples.into_values().reduce(gauge_operator(name));
                family.samples.extend(value.map(|value| (overflow(), value)));
            }
            MetricKind::Counter => {
                let sum = advance(&mut self.counters, name, samples);
                family.samples.extend(sum.map(|sum| (overflow(), sum)));
            }
            MetricKind::Histogram => {
                let sum = advance(&mut self.histograms, name, times);
                family.times.extend(sum.map(|sum| (overflow(), sum)));
            }
        }
    }

    /// Removes the series of namespaces without a label, and returns their values.
    fn take<T: Copy>(&self, series: &mut Vec<(Labels, T)>) -> HashMap<u64, T> {
        let mut taken = HashMap::new();
        series.retain(|(labels, value)| {
            let Some(namespace) = self.unlabelled(labels) else { return true };
            taken.insert(self.hasher.hash_one(namespace), *value);
            false
        });
        taken
    }
}

/// Returns the operator that combines a gauge. Flags and ages report the worst namespace, because
/// their sum would hide a fault from an alert, or invent one.
fn gauge_operator(name: &str) -> fn(f64, f64) -> f64 {
    match name {
        "weft_held_whole" => f64::min,
        "weft_snapshot_age_seconds" | "weft_snapshot_unsaved" | "weft_store_down" => f64::max,
        _ => |a, b| a + b,
    }
}

/// Adds the increase of each `current` value to the total of the metric `name`, and returns that
/// total. Returns `None` if the metric has never had a namespace without a label.
fn advance<T: Cumulative>(
    totals: &mut HashMap<&'static str, Total<T>>,
    name: &'static str,
    current: HashMap<u64, T>,
) -> Option<T> {
    let total =
        if current.is_empty() { totals.get_mut(name)? } else { totals.entry(name).or_default() };
    let previous = mem::replace(&mut total.previous, current);
    for (namespace, &value) in &total.previous {
        // A lower value belongs to a cache that was reopened, and counts from zero.
        let increase = previous.get(namespace).and_then(|&earlier| value.since(earlier));
        total.sum = total.sum.plus(increase.unwrap_or(value));
    }
    Some(total.sum)
}

impl Cumulative for f64 {
    fn since(self, earlier: Self) -> Option<Self> {
        (self >= earlier).then_some(self - earlier)
    }

    fn plus(self, other: Self) -> Self {
        self + other
    }
}

impl Cumulative for Times {
    fn since(self, earlier: Self) -> Option<Self> {
        let mut counts = buckets(&self);
        for (count, earlier) in counts.iter_mut().zip(buckets(&earlier)) {
            *count = count.checked_sub(earlier)?;
        }
        Some(Self::of(counts, self.total().1.checked_sub(earlier.total().1)?))
    }

    fn plus(self, other: Self) -> Self {
        let (a, b) = (buckets(&self), buckets(&other));
        let counts = std::array::from_fn(|index| a[index].saturating_add(b[index]));
        Self::of(counts, self.total().1.saturating_add(other.total().1))
    }
}

/// Returns the count of each bucket, as [`Times::of`] takes them.
fn buckets(times: &Times) -> [u64; Times::BOUNDS.len() + 1] {
    let (mut cumulative, mut below) = (times.cumulative().map(|(_, count)| count), 0);
    std::array::from_fn(|_| {
        let up_to = cumulative.next().unwrap_or_else(|| times.total().0);
        up_to - mem::replace(&mut below, up_to)
    })
}
