//! Polls the host's network interfaces, which can change while the process runs.
//!
//! Supplies candidate addresses to a peer that is bound to a wildcard address and has no configured
//! advertised address, and rejoins the multicast group on the current interfaces. The membership
//! protocol chooses which address to advertise. It also queries the group every two seconds while
//! the peer is alone.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::net::{self, Interface, MulticastPort};

/// Polling interval. A poll takes about 0.1 ms, and a new address is found before the other peers
/// declare this one down.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The latest results of polling the network interfaces.
pub(super) struct Interfaces {
    /// The host's addresses, if the peer chooses its own advertised address.
    addresses: Option<watch::Receiver<Vec<SocketAddr>>>,
    /// The interfaces on which to join the multicast group, if there is one.
    multicast: Option<watch::Receiver<Vec<Interface>>>,
    runtime: Handle,
}

impl Interfaces {
    /// Starts polling on the current tokio runtime until the result is dropped. Calls `wake` after
    /// each change.
    ///
    /// `bind` is the bound address, if the peer may advertise any address of the host. `names`
    /// lists the interfaces for multicast, and is empty to use all of them.
    pub(super) fn start(
        bind: Option<SocketAddr>,
        multicast: Option<&MulticastPort>,
        names: Vec<String>,
        wake: impl Fn() + Clone + Send + 'static,
    ) -> Self {
        let multicast = multicast.map(|port| {
            let group = port.group().addr();
            // Ignore errors: a named interface that has disappeared may come back.
            let poll = move || MulticastPort::select_interfaces(group, &names).ok();
            spawn_poller(port.group().interfaces().to_vec(), poll, wake.clone())
        });
        let mut interfaces = Self { addresses: None, multicast, runtime: Handle::current() };
        if let Some(bind) = bind {
            interfaces.follow(bind, wake);
        }
        interfaces
    }

    /// Polls the addresses of a socket that is bound to the wildcard address `bind`.
    pub(super) fn follow(&mut self, bind: SocketAddr, wake: impl Fn() + Send + 'static) {
        let _guard = self.runtime.enter();
        // If the host has no address at all, keep the previous ones.
        let poll = move || Some(net::reachable_addresses(bind)).filter(|addrs| !addrs.is_empty());
        let addresses =
            self.addresses.insert(spawn_poller(net::reachable_addresses(bind), poll, wake));
        addresses.mark_changed(); // The node has not received the initial list yet.
    }

    /// Returns the host's addresses if they have changed since the last call.
    pub(super) fn changed_addresses(&mut self) -> Option<Vec<SocketAddr>> {
        take_changed(&mut self.addresses)
    }

    /// Returns the interfaces to join the group on if they have changed since the last call.
    pub(super) fn changed_multicast(&mut self) -> Option<Vec<Interface>> {
        take_changed(&mut self.multicast)
    }
}

/// Spawns a task that calls `poll` periodically and publishes changes until the receiver is
/// dropped.
fn spawn_poller<T: PartialEq + Send + Sync + 'static>(
    initial: T,
    poll: impl Fn() -> Option<T> + Send + 'static,
    wake: impl Fn() + Send + 'static,
) -> watch::Receiver<T> {
    let (sender, receiver) = watch::channel(initial);
    tokio::spawn(async move {
        while !sender.is_closed() {
            tokio::time::sleep(POLL_INTERVAL).await;
            let Some(latest) = poll() else { continue };
            let replace = |current: &mut T| {
                let changed = *current != latest;
                *current = latest;
                changed
            };
            if sender.send_if_modified(replace) {
                wake();
            }
        }
    });
    receiver
}

/// Returns the current value if it has changed since the last call.
fn take_changed<T: Clone>(receiver: &mut Option<watch::Receiver<T>>) -> Option<T> {
    let receiver = receiver.as_mut()?;
    receiver.has_changed().unwrap_or(false).then(|| receiver.borrow_and_update().clone())
}
