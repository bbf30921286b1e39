//! Key sources for the demo workload: a Zipf distribution or a recorded trace.
//!
//! A trace is a file of little-endian 32-bit integers, one per access, and is compressed if its
//! name ends in `.zst`. Keys are renumbered densely in order of first appearance, which preserves
//! their frequencies and reuse distances.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::Path;

use anyhow::{Context, bail};
use rand::SeedableRng as _;
use rand::rngs::Xoshiro256PlusPlus;
use rand_distr::{Distribution as _, Zipf};

/// The sequence of keys that a peer accesses.
#[derive(Debug)]
pub struct KeyStream(Source);

#[derive(Debug)]
enum Source {
    Zipf { zipf: Zipf<f64>, rng: Xoshiro256PlusPlus },
    Trace { keys: Vec<u32>, next: usize },
}

impl KeyStream {
    /// Draws key `k` of `0..keys` with probability proportional to `1 / (k + 1)^exponent`.
    pub fn zipf(keys: u32, exponent: f64, seed: u64) -> anyhow::Result<Self> {
        let zipf = Zipf::new(f64::from(keys), exponent).map_err(anyhow::Error::msg)?;
        Ok(Self(Source::Zipf { zipf, rng: Xoshiro256PlusPlus::seed_from_u64(seed) }))
    }

    /// Cycles through `keys`, which must not be empty, starting at `offset`.
    pub(crate) fn trace(keys: Vec<u32>, offset: usize) -> Self {
        let next = offset % keys.len();
        Self(Source::Trace { keys, next })
    }

    /// Returns the number of the next key.
    pub fn next_key(&mut self) -> u32 {
        match &mut self.0 {
            // A sample is an integer in `1..=keys`, so the cast is exact.
            Source::Zipf { zipf, rng } => zipf.sample(rng) as u32 - 1,
            Source::Trace { keys, next } => {
                let key = keys[*next];
                *next = (*next + 1) % keys.len();
                key
            }
        }
    }
}

/// Formats a key number as a typical 15-byte application key.
pub(crate) fn format_key(key: u32) -> String {
    format!("user:{key:010}")
}

/// The part of an access trace that the demo replays.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Trace {
    /// The key of each access, numbered densely from 0.
    pub(crate) accesses: Vec<u32>,
    /// Number of distinct keys.
    pub(crate) keys: u32,
}

impl Trace {
    /// Reads at most `limit` accesses from the file at `path`.
    pub(crate) fn load(path: &Path, limit: usize) -> anyhow::Result<Self> {
        let shown = path.display();
        let bytes_max = limit * size_of::<u32>();
        let file = File::open(path).with_context(|| format!("cannot open the trace {shown}"))?;
        let bytes = if path.extension().is_some_and(|extension| extension == "zst") {
            zstd::Decoder::new(file)
                .and_then(|decoder| read_at_most(decoder, bytes_max))
                .with_context(|| format!("zstd cannot read {shown}"))?
        } else {
            read_at_most(file, bytes_max).with_context(|| format!("cannot read {shown}"))?
        };
        let (accesses, remainder) = bytes.as_chunks();
        if accesses.is_empty() || !remainder.is_empty() {
            bail!(
                "{shown} is not a trace: expected one or more 32-bit integers, found {} bytes",
                bytes.len()
            );
        }
        Ok(Self::renumber(accesses.iter().map(|bytes| u32::from_le_bytes(*bytes))))
    }

    fn renumber(accesses: impl Iterator<Item = u32>) -> Self {
        let mut numbers = HashMap::new();
        let mut keys = 0;
        let accesses = accesses
            .map(|key| {
                *numbers.entry(key).or_insert_with(|| {
                    keys += 1;
                    keys - 1
                })
            })
            .collect();
        Self { accesses, keys }
    }

    /// Reads a trace written by [`Trace::save`], without renumbering its keys.
    pub(crate) fn reload(path: &Path) -> io::Result<Vec<u32>> {
        let bytes = fs::read(path)?;
        let (keys, _remainder) = bytes.as_chunks();
        Ok(keys.iter().map(|bytes| u32::from_le_bytes(*bytes)).collect())
    }

    /// Writes the dense trace for the peers to read.
    pub(crate) fn save(&self, path: &Path) -> io::Result<()> {
        let bytes: Vec<u8> = self.accesses.iter().flat_map(|key| key.to_le_bytes()).collect();
        File::create_new(path)?.write_all(&bytes)
    }
}

fn read_at_most(source: impl Read, bytes_max: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    source.take(bytes_max as u64).read_to_end(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns Pearson's chi-square statistic, with one cell for each of the first `cells` ranks
    /// and one for the rest.
    fn chi_square(keys: u32, exponent: f64, cells: u32) -> f64 {
        let mut stream = KeyStream::zipf(keys, exponent, 7).unwrap();
        let draws = 200_000;
        let mut counts = vec![0_f64; cells as usize + 1];
        for _ in 0..draws {
            counts[stream.next_key().min(cells) as usize] += 1.0;
        }
        let weights: Vec<f64> = (1..=keys).map(|k| f64::from(k).powf(-exponent)).collect();
        let total: f64 = weights.iter().sum();
        let mut expected: Vec<f64> = weights[..cells as usize].to_vec();
        expected.push(weights[cells as usize..].iter().sum());
        counts
            .iter()
            .zip(&expected)
            .map(|(count, weight)| {
                let mean = weight / total * f64::from(draws);
                (count - mean).powi(2) / mean
            })
            .sum()
    }

    #[test]
    fn zipf_samples_match_the_distribution() {
        // With 50 degrees of freedom, a correct sampler stays below 86.7 with probability 99.9 %.
        for exponent in [0.0, 0.5, 0.99, 1.0, 1.2, 2.0] {
            let statistic = chi_square(1_000, exponent, 50);
            assert!(statistic < 86.7, "exponent {exponent}: {statistic}");
        }
    }

    #[test]
    fn zipf_top_rank_frequency_matches_the_exponent() {
        let mut stream = KeyStream::zipf(1_000, 0.99, 7).unwrap();
        let top = (0..200_000).filter(|_| stream.next_key() == 0).count();
        // 1 / H(1000, 0.99) of the draws is 12.9 %; at 1.1 it would be 17.4 %.
        assert!((25_000..27_000).contains(&top), "{top}");
    }

    #[test]
    fn zipf_samples_stay_in_range() {
        for keys in [1, 2, 3, 10_000_000] {
            let mut stream = KeyStream::zipf(keys, 0.99, 1).unwrap();
            assert!((0..10_000).all(|_| stream.next_key() < keys));
        }
    }

    #[test]
    fn renumbering_preserves_the_access_pattern() {
        let trace = Trace::renumber([900, 5, 900, 4_000_000_000, 5].into_iter());
        assert_eq!(trace, Trace { accesses: vec![0, 1, 0, 2, 1], keys: 3 });
    }

    #[test]
    fn trace_repeats_from_its_offset() {
        let mut keys = KeyStream::trace(vec![7, 8, 9], 5);
        let drawn: Vec<u32> = (0..4).map(|_| keys.next_key()).collect();
        assert_eq!(drawn, [9, 7, 8, 9]);
    }

    #[test]
    fn plain_and_compressed_traces_load_up_to_the_limit() {
        let dir = tempfile::tempdir().unwrap();
        let plain = dir.path().join("t.u32");
        let accesses: Vec<u32> = (0..10_000).map(|n| n % 100).collect();
        Trace { accesses: accesses.clone(), keys: 100 }.save(&plain).unwrap();
        let compressed = zstd::encode_all(File::open(&plain).unwrap(), 0).unwrap();
        fs::write(plain.with_extension("u32.zst"), compressed).unwrap();

        for path in [plain.clone(), plain.with_extension("u32.zst")] {
            assert_eq!(Trace::load(&path, 20_000).unwrap().accesses, accesses);
            let first = Trace::load(&path, 50).unwrap();
            assert_eq!((first.accesses.len(), first.keys), (50, 50));
        }
    }

    #[test]
    fn invalid_trace_is_rejected_with_a_reason() {
        let dir = tempfile::tempdir().unwrap();
        let missing = Trace::load(&dir.path().join("none.zst"), 10).unwrap_err();
        assert!(missing.to_string().contains("cannot open the trace"), "{missing}");

        let torn = dir.path().join("torn.u32");
        fs::write(&torn, [1, 2, 3, 4, 5]).unwrap();
        let error = Trace::load(&torn, 10).unwrap_err();
        assert!(error.to_string().contains("is not a trace"), "{error}");

        let garbage = dir.path().join("garbage.zst");
        fs::write(&garbage, "not zstd").unwrap();
        let error = Trace::load(&garbage, 10).unwrap_err();
        assert!(error.to_string().contains("zstd cannot read"), "{error}");
    }
}
