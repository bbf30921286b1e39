//! Runs every fuzz target on the corpus in `fuzz/corpus` and on mutations of it.
//!
//! No input may cause a panic or exceed the heap limit, and only valid, authenticated input may
//! change state. The targets come from `weft_agent::hostile` and are shared with libFuzzer in
//! `fuzz/`. For a long run, use `WEFT_FUZZ_INPUTS=100000000 cargo test --release --test hostile --
//! --ignored --nocapture`.

mod engine;

use proptest::prelude::*;
use proptest::test_runner::TestRunner;

use engine::{CountingAllocator, check_input, corpus, run};
use weft::sim::HostileBytes;
use weft_agent::hostile::{section_kinds, targets};

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

/// Inputs per target in CI. The HTTP target gets fewer, because a connection costs a hundred times
/// as much as a packet.
const CASES: u32 = 3_000;
const HTTP_CASES: u32 = 300;
/// The total number of inputs of a long run, across all targets.
const LONG_RUN_INPUTS: u64 = 100_000_000;
/// In a long run, one in this many inputs goes to the HTTP target.
const HTTP_SHARE: u64 = 400;

#[test]
fn corpus_exists_and_replays_for_every_target() {
    for target in targets() {
        let samples = corpus(&target);
        assert!(!samples.is_empty(), "{} has no samples", target.name);
        let mut decoder = (target.make)();
        for sample in samples.iter().chain(samples.iter().rev()) {
            check_input(&target, &mut decoder, sample);
        }
    }
}

/// Returns the kinds of the sections in a packet body.
fn kinds(mut body: &[u8]) -> Vec<u8> {
    let mut kinds = Vec::new();
    while let Some((header, rest)) = body.split_first_chunk::<8>() {
        kinds.push(header[0]);
        let length = usize::from(u16::from_le_bytes([header[2], header[3]])).next_multiple_of(8);
        body = rest.get(length..).unwrap_or_default();
    }
    kinds
}

#[test]
fn corpus_covers_every_section_kind() {
    // A body starts with a 16-byte prelude, which the `byzantine` target adds to its inputs itself.
    for (name, prelude) in [("sections", 16), ("byzantine", 0)] {
        let target =
            targets().into_iter().find(|target| target.name == name).expect("the target exists");
        let samples = corpus(&target);
        let present: Vec<u8> =
            samples.iter().flat_map(|sample| kinds(&sample[prelude..])).collect();
        let missing: Vec<u8> = section_kinds().filter(|kind| !present.contains(kind)).collect();
        assert!(missing.is_empty(), "{name} has no sample of the kinds {missing:?}");
    }
}

#[test]
fn arbitrary_input_is_safe_for_every_target() {
    for target in targets() {
        let samples = corpus(&target);
        let cases = if target.name == "http" { HTTP_CASES } else { CASES };
        let config =
            ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(cases) };
        let bytes = prop_oneof![
            1 => prop::collection::vec(any::<u8>(), 0..1_500),
            9 => any::<u64>().prop_map(move |seed| {
                HostileBytes::new(seed, &samples).next().expect("the iterator is endless")
            }),
        ];
        let decoder = std::cell::RefCell::new((target.make)());
        TestRunner::new(config)
            .run(&bytes, |bytes| {
                check_input(&target, &mut decoder.borrow_mut(), &bytes);
                Ok(())
            })
            .unwrap_or_else(|error| panic!("{}: {error}", target.name));
    }
}

#[test]
#[ignore = "long-running; see the module documentation"]
fn long_run_of_every_target() {
    let setting = |name: &str| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    let total_inputs = setting("WEFT_FUZZ_INPUTS").unwrap_or(LONG_RUN_INPUTS);
    let seed = setting("WEFT_FUZZ_SEED").unwrap_or(1);
    let targets = targets();
    let other_targets = targets.len() as u64 - 1;
    let mut done = 0;
    for target in &targets {
        let http_inputs = total_inputs / HTTP_SHARE;
        let inputs = if target.name == "http" {
            http_inputs
        } else {
            (total_inputs - http_inputs) / other_targets
        };
        let report = run(target, seed, inputs);
        done += report.inputs;
        println!(
            "{:<10} {:>11} inputs in {:>7.1} s, the slowest {:?}",
            target.name,
            report.inputs,
            report.time.as_secs_f64(),
            report.slowest
        );
    }
    println!("{done} inputs, no finding");
}
