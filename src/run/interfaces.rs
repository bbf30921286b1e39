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

/// How often they are looked at: a tenth of a millisecond each time, and the mesh has taken nobody for
/// dead by then who only moved.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// What was found last.
pub(super) struct Interfaces {
    /// The host's addresses, where the peer is to find out by itself which one others reach.
    addresses: Option<watch::Receiver<Vec<SocketAddr>>>,
    /// Where the multicast group is to be joined, if there is one.
    multicast: Option<watch::Receiver<Vec<Interface>>>,
}

impl Interfaces {
    /// Looks on the current tokio runtime, until this is dropped, and calls `wake` after each change. `bind`:
    /// where the peer listens, if it may tell others any address of the host. `names`: the interfaces that
    /// the group is to be joined on, if not on all.
    pub(super) fn follow(
        bind: Option<SocketAddr>,
        multicast: Option<&MulticastPort>,
        names: Vec<String>,
        wake: impl Fn() + Clone + Send + 'static,
    ) -> Self {
        let addresses = bind.map(|bind| {
            // Without a network there is nothing better to tell than before.
            let look = move || Some(net::reachable_at(bind)).filter(|found| !found.is_empty());
            let mut addresses = follow(net::reachable_at(bind), look, wake.clone());
            addresses.mark_changed(); // the peer has not been told any yet
            addresses
        });
        let multicast = multicast.map(|port| {
            let group = port.group().addr();
            // One that is named and gone may come back.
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

/// Looks again and again, until nobody reads what was found.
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

/// What was found since this was last asked.
fn news<T: Clone>(found: &mut Option<watch::Receiver<T>>) -> Option<T> {
    let found = found.as_mut()?;
    found.has_changed().unwrap_or(false).then(|| found.borrow_and_update().clone())
}
