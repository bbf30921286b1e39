//! Polls the host's network interfaces, which can change while the process runs.
//!
//! Supplies candidate addresses to a peer that is bound to a wildcard address and has no configured
//! advertised address, and rejoins the multicast group on the current interfaces. The membership
//! protocol chooses which address to advertise. It also queries the group every two seconds while
//! the peer is alone.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::sync::watch;

use crate::net::{self, Interface, MulticastPort};

/// Polling interval. A poll takes about 0.1 ms, and a new address is found before the other peers
/// declare this one down.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// The latest results of polling the network interfaces.
pub(super) struct Interfaces {
    /// The host's addresses, if the peer chooses its own advertised address.
    addresses: Option<watch::Receiver<Vec<SocketAddr>>>,
    /// The interfaces on which to join the multicast group, if there is one.
    multicast: Option<watch::Receiver<Vec<Interface>>>,
}

impl Interfaces {
    /// Starts polling on the current tokio runtime until the result is dropped. Calls `wake` after
    /// each change.
    ///
    /// `bind` is the bound address, if the peer may advertise any address of the host. `names`
    /// lists the interfaces for multicast, and is empty to use all of them.
    pub(super) fn follow(
        bind: Option<SocketAddr>,
        multicast: Option<&MulticastPort>,
        names: Vec<String>,
        wake: impl Fn() + Clone + Send + 'static,
    ) -> Self {
        let addresses = bind.map(|bind| {
            // If the host has no address at all, keep the previous ones.
            let look = move || Some(net::reachable_at(bind)).filter(|found| !found.is_empty());
            let mut addresses = follow(net::reachable_at(bind), look, wake.clone());
            addresses.mark_changed(); // The node has not received the initial list yet.
            addresses
        });
        let multicast = multicast.map(|port| {
            let group = port.group().addr();
            // Ignore errors: a named interface that has disappeared may come back.
            let look = move || MulticastPort::choose(group, &names).ok();
            follow(port.group().interfaces().to_vec(), look, wake)
        });
        Self { addresses, multicast }
    }

    /// Returns the host's addresses if they have changed since the last call.
    pub(super) fn changed_addresses(&mut self) -> Option<Vec<SocketAddr>> {
        news(&mut self.addresses)
    }

    /// Returns the interfaces to join the group on if they have changed since the last call.
    pub(super) fn changed_multicast(&mut self) -> Option<Vec<Interface>> {
        news(&mut self.multicast)
    }
}

/// Spawns a task that calls `poll` periodically and publishes changes until the receiver is
/// dropped.
fn follow<T: PartialEq + Send + Sync + 'static>(
    known: T,
    look: impl Fn() -> Option<T> + Send + 'static,
    wake: impl Fn() + Send + 'static,
) -> watch::Receiver<T> {
    let (publish, found) = watch::channel(known);
    tokio::spawn(async move {
        while !publish.is_closed() {
            tokio::time::sleep(LOOK_EVERY).await;
            let Some(found) = look() else { continue };
            let replace = |known: &mut T| {
                let is_news = *known != found;
                *known = found;
                is_news
            };
            if publish.send_if_modified(replace) {
                wake();
            }
        }
    });
    found
}

/// Returns the current value if it has changed since the last call.
fn news<T: Clone>(found: &mut Option<watch::Receiver<T>>) -> Option<T> {
    let found = found.as_mut()?;
    found.has_changed().unwrap_or(false).then(|| found.borrow_and_update().clone())
}
