//! Tests of address changes, multihomed hosts and wrongly advertised addresses.

use std::net::{Ipv6Addr, SocketAddr};

use super::*;
use crate::event::Reach;
use crate::id::Boot;

/// Returns an address on another network.
fn other_addr(last: u8) -> SocketAddr {
    SocketAddr::from(([192, 0, 2, last], 7946))
}

fn ipv6(last: u16) -> SocketAddr {
    SocketAddr::from((Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, last), 7946))
}

fn advertised(net: &Net, index: usize) -> SocketAddr {
    net.peer(index).node.config().addr
}

/// Sets the addresses of a node's host.
fn set_addresses(net: &mut Net, index: usize, addresses: &[SocketAddr]) {
    let now = net.now();
    net.node(index).set_addresses(now, addresses.to_vec());
    net.drive(index);
}

#[test]
fn address_change_keeps_membership_and_records() {
    let mut net = joined_mesh(61, 4);
    net.host_addrs.insert(1, vec![other_addr(1)]);
    publish(&mut net, 0, 20);
    publish(&mut net, 1, 20);
    net.run_for(2 * SECOND);
    set_addresses(&mut net, 1, &[other_addr(1)]);
    net.wait_until("converged", SECOND, |net| net.all_agree_on_members() && net.converged());
    assert_eq!(advertised(&net, 1), other_addr(1));
    let boots = net.peer(1).node.streams().map(|stream| stream.origin.boot);
    assert!(boots.eq([Boot(1); 4]), "no generation changed");
    assert_eq!(flushes(&net), 0);
    // The other peers learned the new address from the mesh, without being reconfigured.
    publish(&mut net, 1, 20);
    net.wait_until("converged", SECOND, Net::converged);
}

#[test]
fn peer_rejoins_promptly_with_new_address_after_outage() {
    let mut net = joined_mesh(62, 3);
    net.host_addrs.insert(0, vec![other_addr(9)]);
    net.set_partition(&[0], &[1, 2], true);
    net.run_for(600 * SECOND);
    net.set_partition(&[0], &[1, 2], false);
    net.run_for(Duration::from_millis(10));
    set_addresses(&mut net, 0, &[other_addr(9)]);
    net.wait_until("members agree", 2 * SECOND, Net::all_agree_on_members);
}

#[test]
fn wrong_advertised_address_is_corrected_on_discovery() {
    for wrong in [0, 1] {
        // Either the seed or the joining peer advertises an address on an unrelated network.
        let mut net = Net::new(63);
        for index in 0..2 {
            let mut config = config(index, 1);
            if index == wrong {
                config.addr = other_addr(7);
            }
            net.start(index, config, &[addr(0)]);
        }
        set_addresses(&mut net, wrong, &[other_addr(7), addr(wrong)]);
        net.wait_until("members agree", 4 * SECOND, Net::all_agree_on_members);
        assert_eq!(advertised(&net, wrong), addr(wrong));
    }
}

#[test]
fn working_advertised_address_is_kept() {
    let mut net = joined_mesh(64, 2);
    // A new peer discovers the host at its second address, but can also reach the first.
    net.host_addrs.insert(0, vec![addr(0), other_addr(1)]);
    set_addresses(&mut net, 0, &[addr(0), other_addr(1)]);
    net.start(2, config(2, 1), &[other_addr(1)]);
    net.wait_until("members agree", 4 * SECOND, Net::all_agree_on_members);
    net.run_for(60 * SECOND);
    assert_eq!(advertised(&net, 0), addr(0));
}

#[test]
fn unreachable_advertised_address_is_diagnosed_on_both_sides() {
    let mut net = joined_mesh(65, 2);
    let mut wrong = config(2, 1);
    wrong.addr = other_addr(7);
    net.start(2, wrong, &[addr(0)]);
    net.run_for(60 * SECOND);
    assert_eq!((net.peer(2).node.live_members(), advertised(&net, 2)), (0, other_addr(7)));
    let now = net.now();
    let answered = net.peer(2).node.answered(now).expect("the seed should reply");
    assert_eq!((answered.by.name.as_str(), answered.to), ("peer-0", addr(2)));
    let unreached: Vec<_> = net.peer(0).node.unreached(now).collect();
    assert_eq!(unreached.len(), 1, "{unreached:?}");
    assert_eq!((unreached[0].who.addr, unreached[0].from), (other_addr(7), addr(2)));
}

#[test]
fn observed_address_is_not_advertised_unless_local() {
    let mut net = Net::new(66);
    net.start(0, config(0, 1), &[addr(1)]);
    set_addresses(&mut net, 0, &[addr(0)]);
    // Behind NAT, other peers observe an address that the host does not have.
    net.host_addrs.insert(0, vec![other_addr(3)]);
    net.start(1, config(1, 1), &[]);
    net.run_for(30 * SECOND);
    assert_eq!(advertised(&net, 0), addr(0));
}

#[test]
fn ipv4_only_peer_joins_dual_stack_peers_advertising_ipv6() {
    let mut net = Net::new(67);
    for index in 0..3 {
        net.host_addrs.insert(index, vec![addr(index), ipv6(index as u16 + 1)]);
        let mut config = config(index, 1);
        if index == 2 {
            config.reach = Reach::Ipv4;
        } else {
            config.addr = ipv6(index as u16 + 1);
        }
        let seeds = [addr(0)];
        net.start(index, config, &seeds[..usize::from(index > 0)]);
    }
    net.deny = Some(|from, to| from == 2 && to.is_ipv6());
    net.wait_until("members agree", 10 * SECOND, Net::all_agree_on_members);
    for index in 0..3 {
        publish(&mut net, index, 50);
    }
    net.wait_until("converged", SECOND, Net::converged);
    net.run_for(60 * SECOND);
    assert!(net.all_agree_on_members());
    // Its only seed is now IPv6, so the other peers must find it, and it must be able to tell them
    // that they were declared down.
    let now = net.now();
    net.node(2).set_seeds(now, vec![ipv6(1)]);
    net.set_partition(&[2], &[0, 1], true);
    net.run_for(60 * SECOND);
    assert_eq!(net.peer(2).node.live_members(), 0);
    net.set_partition(&[2], &[0, 1], false);
    net.wait_until("members agree after the partition", 40 * SECOND, Net::all_agree_on_members);
}
