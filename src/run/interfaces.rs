//! Polls the host's network interfaces, which can change while the process runs.
//!
//! Supplies candidate addresses to a peer that is bound to a wildcard address and has no configured
//! advertised address, and rejoins the multicast group on the current interfaces. The membership
//! protocol chooses which address to advertise. It also queries the group every two seconds while
//! the peer is alone.

use std::cmp::Reverse;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tokio::sync::watch;
use weft_proto::time::Now;

use super::event_loop::EventLoop;
use crate::log;
use crate::net::{self, Interface, MulticastPort};

/// How often they are looked at: a tenth of a millisecond each time, and the mesh has taken nobody for
/// dead by then who only moved.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Members and seeds whose direction is looked up when the addresses have changed.
const DIRECTIONS_MAX: usize = 16;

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

impl EventLoop {
    pub(super) fn take_interfaces(&mut self, moment: Now) {
        if let Some(addresses) = news(&mut self.interfaces.addresses) {
            self.use_addresses(moment, addresses);
        }
        if let Some(chosen) = news(&mut self.interfaces.multicast)
            && let Some(port) = &mut self.io.sockets.multicast
        {
            // What is refused was logged, and the view tells of a group that no other host hears.
            let _ = port.rejoin(chosen);
            let on: Vec<_> = port.group().interfaces().iter().map(|one| &*one.name).collect();
            let on = on.join(" ");
            log::info!(%on, "network interfaces changed; rejoined the multicast group");
            self.view_stale = true;
        }
    }

    /// Hands the node the host's addresses: first the one from which most others are reached.
    fn use_addresses(&mut self, moment: Now, mut addresses: Vec<SocketAddr>) {
        let own = &self.peer.node.config().name;
        let others = self.peer.node.members().filter(|(identity, _)| identity.name != *own);
        let others = others.map(|(identity, _)| identity.addr.ip());
        let seeds = self.seeds.borrow().addrs.clone().into_iter().map(|seed| seed.ip());
        let facing: Vec<IpAddr> =
            others.chain(seeds).take(DIRECTIONS_MAX).filter_map(net::facing).collect();
        let has_others =
            self.peer.node.members().count() > 1 || !self.seeds.borrow().addrs.is_empty();
        if has_others && facing.is_empty() {
            // The network is gone for a moment: what is left of it leads to nobody.
            return;
        }
        let leading = |addr: &SocketAddr| facing.iter().filter(|ip| **ip == addr.ip()).count();
        addresses.sort_by_key(|addr| Reverse(leading(addr)));
        self.peer.node.set_addresses(moment, addresses);
        self.view_stale = true;
    }
}
