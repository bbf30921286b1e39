//! Checks that the broker's address still leads to the server that an endpoint is connected to.
//!
//! After a switchover, the old server can keep returning probes while new peers reach another one.
//! A short-lived second connection, the witness, therefore listens for the endpoint's probes. This
//! needs nothing from the adapter.

use std::panic::AssertUnwindSafe;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use super::DynBroker;
use super::envelope::Recipient;
use super::session::Session;
use super::state::Shared;
use crate::log;

/// Bounds the time for which a mesh stays split. Each check costs the broker a connection.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// A check that takes longer has no result.
const CHECK_TIMEOUT: Duration = Duration::from_secs(30);
/// The number of the endpoint's probes that the witness must miss, since a broker may lose some.
const MISSED_PROBES: usize = 4;

/// Checks the connection of `endpoint` regularly, until the sender of `owner` is dropped.
pub(super) fn run(broker: &DynBroker, endpoint: &Shared, owner: &Receiver<()>) {
    while owner.recv_timeout(CHECK_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        let status = endpoint.state().status.clone();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let Some(runtime) = runtime.ok().filter(|_| status.connected) else { continue };
        if log::suppressed(|| runtime.block_on(has_moved(broker, endpoint))) {
            endpoint.state().abandoned = Some(status.reconnects);
        }
        runtime.shutdown_background();
    }
}

async fn has_moved(broker: &DynBroker, endpoint: &Shared) -> bool {
    let (group, mailbox) = (endpoint.group.clone(), endpoint.mailbox.of_witness());
    let witness = Arc::new(Shared {
        channels: [endpoint.mailbox, mailbox].map(|it| group.channel(Recipient::One(it))),
        group,
        mailbox,
        age_max: endpoint.age_max,
        epoch: endpoint.epoch,
        state: Mutex::default(),
        has_outgoing: Notify::new(),
        wake: Box::new(|| {}),
    });
    let session = Session::new(Arc::clone(&witness));
    let running = AssertUnwindSafe(async { broker.adapter.run_boxed(&session).await });
    tokio::select! {
        // While no new connection works, the existing one is the best there is.
        _ = running.catch_unwind() => false,
        result = timeout(CHECK_TIMEOUT, misses_probes(&session, endpoint)) => result == Ok(true),
    }
}

/// Returns `true` if probes of both connections return in turn, but only to their own senders.
async fn misses_probes(witness: &Session, endpoint: &Shared) -> bool {
    let (mut probes, mut since, mut missed) = (witness.probes.subscribe(), None, 0);
    probes.mark_changed();
    while probes.changed().await.is_ok() && !probes.borrow().has_overheard {
        let echoed = probes.borrow().echoed;
        if echoed > since && endpoint.state().echoed > since {
            if missed == MISSED_PROBES {
                return true;
            }
            (since, missed) = (Some(Instant::now()), missed + 1);
        }
    }
    false
}
