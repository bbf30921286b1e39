//! Runs fuzz targets on mutations of their corpus, and bounds the heap usage of each input.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::panic::AssertUnwindSafe;
use std::path::Path;
use std::time::{Duration, Instant};

use weft::sim::HostileBytes;
use weft_agent::hostile::{Decoder, Target};

/// The maximum heap growth while a target processes one input. chitchat decompresses a 64 KiB
/// message to at most 16 MiB.
const INPUT_HEAP_MAX: usize = 32 << 20;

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

/// Reads the samples of a fuzz target from its corpus directory.
pub(crate) fn corpus(target: &Target) -> Vec<Vec<u8>> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../fuzz/corpus").join(target.name);
    let entries = std::fs::read_dir(&dir).unwrap_or_else(|e| panic!("{dir:?}: {e}"));
    let mut paths: Vec<_> = entries.map(|entry| entry.expect("read corpus entry").path()).collect();
    paths.sort();
    paths.iter().map(|path| std::fs::read(path).expect("read corpus file")).collect()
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
    let mut decoder = (target.make)();
    let (start, mut slowest) = (Instant::now(), Duration::ZERO);
    for (_, bytes) in (0..inputs).zip(HostileBytes::new(seed, &corpus)) {
        let input_start = Instant::now();
        check_input(target, &mut decoder, &bytes);
        slowest = slowest.max(input_start.elapsed());
    }
    Report { inputs, time: start.elapsed(), slowest }
}
