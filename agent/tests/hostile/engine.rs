//! A mutation fuzzer that derives inputs from a corpus and bounds the heap usage of each.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::panic::AssertUnwindSafe;
use std::path::Path;
use std::time::{Duration, Instant};

use weft_agent::hostile::{Decoder, Target};

/// The maximum heap growth while a target processes one input. chitchat decompresses a 64 KiB
/// message to at most 16 MiB.
const INPUT_HEAP_MAX: usize = 32 << 20;
/// The maximum input length: more than the largest datagram, and enough for an HTTP request.
const INPUT_BYTES_MAX: usize = 4_096;

thread_local! {
    static LIVE: Cell<usize> = const { Cell::new(0) };
    static PEAK: Cell<usize> = const { Cell::new(0) };
}

/// Wraps the system allocator and tracks live and peak bytes per thread.
pub(crate) struct CountingAllocator;

fn record_allocation(bytes: usize) {
    // The thread-locals are unavailable during thread exit, when the count is not needed.
    let _ = LIVE.try_with(|live| {
        live.set(live.get().wrapping_add(bytes));
        let _ = PEAK.try_with(|peak| peak.set(peak.get().max(live.get())));
    });
}

// SAFETY: every call is forwarded to `System`, and the counting does not allocate.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        record_allocation(layout.size());
        // SAFETY: the caller upholds the contract of `GlobalAlloc::alloc`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, ptr: *mut u8, layout: Layout) {
        let _ = LIVE.try_with(|live| live.set(live.get().saturating_sub(layout.size())));
        // SAFETY: the caller upholds the contract of `GlobalAlloc::dealloc`.
        unsafe { System.dealloc(ptr, layout) }
    }
}

/// A small deterministic random number generator, so that a seed reproduces its inputs.
pub(crate) struct SplitMix64(u64);

impl SplitMix64 {
    pub(crate) const fn new(seed: u64) -> Self {
        Self(seed)
    }

    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let value = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        value ^ (value >> 31)
    }

    fn below(&mut self, n: usize) -> usize {
        usize::try_from(self.next() % n.max(1) as u64).expect("the result is less than a usize")
    }
}

/// Reads the samples of a fuzz target from its corpus directory.
pub(crate) fn corpus(target: &Target) -> Vec<Vec<u8>> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../fuzz/corpus").join(target.name);
    let entries = std::fs::read_dir(&dir).unwrap_or_else(|e| panic!("{dir:?}: {e}"));
    let mut paths: Vec<_> = entries.map(|entry| entry.expect("read corpus entry").path()).collect();
    paths.sort();
    paths.iter().map(|path| std::fs::read(path).expect("read corpus file")).collect()
}

const BOUNDARY_VALUES: [u64; 12] = [
    0,
    1,
    0x7f,
    0xff,
    0x7fff,
    0xffff,
    0x7fff_ffff,
    0xffff_ffff,
    0x7fff_ffff_ffff_ffff,
    0xffff_ffff_ffff_ffff,
    0xffff_ffff_ffff_fffe,
    4_096,
];

/// Generates an input in `out`: usually a corpus sample with a few mutations.
pub(crate) fn generate_input(rng: &mut SplitMix64, corpus: &[Vec<u8>], out: &mut Vec<u8>) {
    out.clear();
    match rng.below(16) {
        0 => {
            let len = rng.below(300);
            out.extend((0..len).map(|_| rng.next().to_le_bytes()[0]));
        }
        _ => out.extend_from_slice(&corpus[rng.below(corpus.len())]),
    }
    for _ in 0..rng.below(5) {
        mutate(rng, corpus, out);
    }
    out.truncate(INPUT_BYTES_MAX);
}

fn mutate(rng: &mut SplitMix64, corpus: &[Vec<u8>], out: &mut Vec<u8>) {
    let offset = rng.below(out.len());
    match rng.below(8) {
        0 | 1 if !out.is_empty() => out[offset] ^= 1 << rng.below(8),
        2 if !out.is_empty() => out[offset] = rng.next().to_le_bytes()[0],
        3 => out.truncate(offset),
        4 => {
            // Write a boundary value at an aligned offset, where an integer field is likely.
            let (width, value) = ([1, 2, 4, 8][rng.below(4)], BOUNDARY_VALUES[rng.below(12)]);
            let offset = offset & !(width - 1);
            if let Some(field) = out.get_mut(offset..offset + width) {
                field.copy_from_slice(&value.to_le_bytes()[..width]);
            }
        }
        5 => {
            let other = &corpus[rng.below(corpus.len())];
            let from = rng.below(other.len());
            out.truncate(offset);
            out.extend_from_slice(&other[from..]);
        }
        6 => {
            let end = offset + rng.below(out.len() - offset.min(out.len()));
            let part = out[offset..end].to_vec();
            out.extend_from_slice(&part);
        }
        _ => out.insert(offset, rng.next().to_le_bytes()[0]),
    }
}

/// Runs a fuzz target on one input.
///
/// # Panics
///
/// Panics with the target's name and the input if the target panics or exceeds the heap limit.
pub(crate) fn check_input(target: &Target, decoder: &mut Decoder, input: &[u8]) {
    let before = LIVE.get();
    PEAK.set(before);
    let outcome = std::panic::catch_unwind(AssertUnwindSafe(|| decoder(input)));
    let heap_growth = PEAK.get().saturating_sub(before);
    let hex = || hex::encode(input);
    assert!(outcome.is_ok(), "{}: panicked on input {}", target.name, hex());
    assert!(
        heap_growth <= INPUT_HEAP_MAX,
        "{}: allocated {heap_growth} bytes for input {}",
        target.name,
        hex()
    );
}

/// Statistics of a fuzzing run.
pub(crate) struct Report {
    pub(crate) inputs: u64,
    pub(crate) time: Duration,
    pub(crate) slowest: Duration,
}

/// Runs a new instance of `target` on `inputs` generated inputs.
pub(crate) fn run(target: &Target, seed: u64, inputs: u64) -> Report {
    let corpus = corpus(target);
    let (mut rng, mut decoder, mut bytes) = (SplitMix64::new(seed), (target.make)(), Vec::new());
    let (start, mut slowest) = (Instant::now(), Duration::ZERO);
    for _ in 0..inputs {
        generate_input(&mut rng, &corpus, &mut bytes);
        let input_start = Instant::now();
        check_input(target, &mut decoder, &bytes);
        slowest = slowest.max(input_start.elapsed());
    }
    Report { inputs, time: start.elapsed(), slowest }
}
