//! The external system that all simulated runners deliver to.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use fastrand::Rng;
use serde_json::Value;
use weft::runtime::Runtime;

use super::checker::{Checker, PREFIX};
use crate::BrokerError;
use crate::sink::{Accepts, Batch, DynSink, Receipt, Sink, SinkInfo};

pub(super) const STEP: Duration = Duration::from_millis(50);
/// The key that the target rejects for a time.
pub(super) const BAD_KEY: &str = "27";
const REFUSED_KEY: &[u8] = b"p:13";

pub(super) struct Target {
    rng: Rng,
    pub(super) info: SinkInfo,
    /// The probability that it fails on an item.
    pub(super) failure_rate: f64,
    rejects_bad_key: bool,
    /// How it reports that key, if it names it at all.
    rejection: Option<BrokerError>,
    /// The server that the address leads to, and the one whose data counts.
    addressed: u32,
    primary: u32,
    pub(super) checker: Checker,
    pub(super) violation: Option<String>,
    /// The peers that have a batch in flight.
    pub(super) in_flight: BTreeSet<usize>,
    pub(super) refusals: u64,
}

/// One peer's connection to the target.
pub(super) struct Client {
    target: Arc<Mutex<Target>>,
    runtime: Runtime,
    peer: usize,
    server: Option<u32>,
}

impl Client {
    pub(super) const fn new(target: Arc<Mutex<Target>>, runtime: Runtime, peer: usize) -> Self {
        Self { target, runtime, peer, server: None }
    }
}

impl Sink for Client {
    fn info(&self) -> SinkInfo {
        self.target.lock().unwrap().info.clone()
    }

    /// The last peer's sink has one connection for all lanes.
    fn duplicate(&self) -> Option<DynSink> {
        let client = Self::new(Arc::clone(&self.target), self.runtime.clone(), self.peer);
        (self.peer < 2).then(|| DynSink::new(client))
    }

    async fn current_server(&mut self) -> Result<Option<String>, BrokerError> {
        Ok(Some(self.target.lock().unwrap().addressed.to_string()))
    }

    async fn deliver(&mut self, batch: &Batch, receipt: &mut Receipt) -> Result<(), BrokerError> {
        let Self { target, runtime, peer, server } = self;
        let server = *server.get_or_insert_with(|| target.lock().unwrap().addressed);
        receipt.server(server.to_string());
        if server != target.lock().unwrap().primary {
            return Ok(());
        }
        target.lock().unwrap().in_flight.insert(*peer);
        // A crash can fall before or after the target's work.
        runtime.sleep(STEP).await;
        let is_ok = target.lock().unwrap().apply(runtime.wall(), batch, receipt);
        runtime.sleep(STEP).await;
        target.lock().unwrap().in_flight.remove(peer);
        if is_ok { Ok(()) } else { Err(BrokerError::unavailable("the target has failed")) }
    }
}

impl Target {
    pub(super) fn new(mut rng: Rng, mut info: SinkInfo, checker: Checker) -> Self {
        info.batches_prefixes = rng.bool();
        let errors = [BrokerError::misconfigured("403"), BrokerError::unavailable("500")];
        Self {
            rejection: errors.get(rng.usize(..3)).cloned(),
            rng,
            info,
            failure_rate: 0.0,
            rejects_bad_key: false,
            addressed: 0,
            primary: 0,
            checker,
            violation: None,
            in_flight: BTreeSet::new(),
            refusals: 0,
        }
    }

    pub(super) fn reject_bad_key(&mut self) {
        self.rejects_bad_key = self.info.accepts != Accepts::Events;
    }

    pub(super) const fn recover(&mut self) {
        (self.failure_rate, self.rejects_bad_key) = (0.0, false);
    }

    /// Makes the current server lose everything that it accepts from now on.
    pub(super) const fn depose(&mut self) {
        self.primary += 1;
    }

    pub(super) const fn promote(&mut self) {
        self.addressed = self.primary;
    }

    /// Applies a batch, which can fail before or after any item.
    fn apply(&mut self, now: Duration, batch: &Batch, receipt: &mut Receipt) -> bool {
        assert!((1..=self.info.batch_items_max).contains(&batch.len()), "{batch:?}");
        let has_receipts = self.rng.bool();
        for index in 0..batch.len() {
            if self.rng.f64() < self.failure_rate {
                return false;
            }
            let key = if let Batch::Keys(keys) = batch { &keys[index][..] } else { &[] };
            if self.rejects_bad_key && key == [PREFIX, BAD_KEY].concat().as_bytes() {
                self.rejection.iter().for_each(|error| receipt.fail(index, error.clone()));
                return false;
            }
            let result = match batch {
                Batch::Keys(_) => self.checker.deleted(now, key, false, key == REFUSED_KEY),
                Batch::Events(events) if events[index].kind() == "gap" => {
                    let json: Value = serde_json::from_str(events[index].json()).unwrap();
                    self.checker.alerted(json["reason"].as_str().unwrap());
                    Ok(())
                }
                Batch::Events(events) => self.checker.appended(now, events[index].id()),
                _ => self.checker.deleted(now, &batch.prefixes()[index], true, false),
            };
            self.violation = self.violation.take().or_else(|| result.err());
            if key == REFUSED_KEY {
                self.refusals += 1;
                receipt.refuse(index, "too long");
            } else if has_receipts {
                receipt.accept(index);
            }
        }
        self.rng.f64() >= self.failure_rate
    }
}
