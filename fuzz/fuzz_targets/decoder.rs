//! libFuzzer entry point for the fuzz target named by `WEFT_FUZZ_TARGET`. It shares its targets and
//! corpus with the property tests. `scripts/fuzz.sh` builds and runs it.

#![no_main]

use std::cell::RefCell;

use libfuzzer_sys::fuzz_target;
use weft_agent::hostile::{Decoder, targets};

fn chosen() -> Decoder {
    let name = std::env::var("WEFT_FUZZ_TARGET").unwrap_or_else(|_| "sections".to_owned());
    let targets = targets();
    let names: Vec<&str> = targets.iter().map(|target| target.name).collect();
    let target = targets.iter().find(|target| target.name == name);
    (target.unwrap_or_else(|| panic!("WEFT_FUZZ_TARGET must be one of {names:?}")).make)()
}

thread_local! {
    static DECODER: RefCell<Decoder> = RefCell::new(chosen());
}

fuzz_target!(|bytes: &[u8]| DECODER.with_borrow_mut(|decoder| decoder(bytes)));
