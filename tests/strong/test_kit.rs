//! The test kit as an application uses it: the simulator, the history checker and hostile bytes.

use std::collections::BTreeSet;
use std::panic::catch_unwind;
use std::time::Duration;

use weft::Codec;
use weft::codec::CodecError;
use weft::sim::history::{HistoryError, Observed, Step, Transaction};
use weft::sim::{Draw, History, HostileBytes, Sim};
use weft::strong::{Error, Strong};

use crate::cluster::NAMES;

const KEY: &str = "owner";
const CALLS: u64 = 60;

/// The application's format: a length byte and that many decimal digits.
struct Digits {
    checks_length: bool,
}

impl Codec<u64> for Digits {
    fn name(&self) -> &'static str {
        "digits"
    }

    fn encode(&self, value: &u64) -> Result<Vec<u8>, CodecError> {
        let digits = value.to_string().into_bytes();
        Ok([vec![u8::try_from(digits.len())?], digits].concat())
    }

    fn decode(&self, bytes: &[u8]) -> Result<u64, CodecError> {
        let (&len, rest) = bytes.split_first().ok_or("no length")?;
        if self.checks_length && rest.len() != usize::from(len) {
            return Err("wrong length".into());
        }
        Ok(str::from_utf8(&rest[..usize::from(len)])?.parse()?)
    }
}

/// One instance of the application.
struct Service {
    owners: Strong<u64>,
    /// An injected bug: serves this instance's last write without asking the voters.
    trusts_last_write: bool,
    last_write: Option<u64>,
}

impl Service {
    async fn call(&mut self, step: &Step) -> Result<Observed, Error> {
        if let Step::Put(key, owner) = step {
            self.owners.put(key, owner).await?;
            self.last_write = Some(*owner);
            return Ok(Observed::Written);
        }
        Ok(Observed::Value(match self.last_write.filter(|_| self.trusts_last_write) {
            Some(owner) => Some(owner),
            None => self.owners.get(KEY).await?.map(|found| found.value),
        }))
    }
}

/// Calls three instances over a lossy network, partitions one for a while, and checks the history.
fn check_service(trusts_last_write: bool) -> Result<(), HistoryError> {
    let (mut sim, mut draw, mut history) = (Sim::new(1), Draw::new(1), History::default());
    let peers = NAMES.map(|name| sim.start(name));
    peers.iter().for_each(|&peer| sim.start_voter(peer, &NAMES));
    let mut services = peers.map(|peer| {
        let owners = sim.strong_client(peer).strong("owners", Digits { checks_length: true });
        let owners = owners.build().expect("open the namespace");
        Service { owners, trusts_last_write, last_write: None }
    });
    sim.links_mut().loss = 0.1;
    let mut failures = 0;
    for number in 0..CALLS {
        sim.split(&[0], &[1, 2], (20..30).contains(&number));
        let step =
            if draw.chance(0.5) { Step::Put(KEY.into(), number) } else { Step::Get(KEY.into()) };
        let call = history.begin(sim.now(), Transaction::of(step.clone()));
        match sim.block_on(services[draw.below(3)].call(&step)) {
            Ok(observed) => history.complete(call, sim.now(), true, vec![observed]),
            // The call stays open, because a failed write may still take effect.
            Err(_) => failures += 1,
        }
        sim.run_for(Duration::from_millis(1));
    }
    assert!((1..CALLS / 2).contains(&failures), "{failures} calls failed");
    history.check(Duration::from_secs(60))
}

#[test]
fn history_checker_accepts_a_service_on_a_bad_network_and_finds_its_stale_reads() {
    assert_eq!(check_service(false), Ok(()));
    let result = check_service(true);
    assert!(matches!(result, Err(HistoryError::NotLinearizable { .. })), "{result:?}");
}

#[test]
fn hostile_bytes_find_an_unchecked_length_in_a_codec() {
    let (correct, buggy) = (Digits { checks_length: true }, Digits { checks_length: false });
    let samples = [0, 42, u64::MAX].map(|number| correct.encode(&number).unwrap());
    let inputs = || HostileBytes::new(1, &samples).take(1_000);
    let accepted = inputs().filter(|bytes| correct.decode(bytes).is_ok()).count();
    assert!((100..900).contains(&accepted), "{accepted} inputs are valid");
    assert!(inputs().any(|bytes| catch_unwind(|| buggy.decode(&bytes).is_ok()).is_err()));
}

#[test]
fn hostile_bytes_are_repeatable_varied_and_bounded_for_any_samples() {
    for samples in [&[][..], &[vec![]], &[vec![7; 10_000]]] {
        let inputs =
            |seed| Vec::from_iter(HostileBytes::new(seed, samples).max_len(64).take(2_000));
        assert!(inputs(1) == inputs(1) && inputs(1) != inputs(2));
        assert_eq!(inputs(1).iter().map(Vec::len).max(), Some(64));
        assert!(BTreeSet::from_iter(inputs(1)).len() > 100);
    }
}
