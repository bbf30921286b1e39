//! Tests of address changes, multihomed hosts and wrongly advertised addresses.

use std::net::{Ipv6Addr, SocketAddr};

use super::*;
use crate::event::Reach;
use crate::id::Boot;

/// Returns an address on another network.
fn other(last: u8) -> SocketAddr {
    SocketAddr::from(([192, 0, 2, last], 7946))
}

fn ipv6(last: u16) -> SocketAddr {
    SocketAddr::from((Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, last), 7946))
}

fn told(net: &Net, index: usize) -> SocketAddr {
    net.peer(index).node.config().addr
}

/// Sets the addresses of a node's host.
fn set_addresses(net: &mut Net, index: usize, addresses: &[SocketAddr]) {
    let now = net.now();
    net.node(index).set_addresses(now, addresses.to_vec());
    net.settle(index);
}

#[test]
fn a_peer_whose_host_gets_another_address_stays_and_loses_nothing() {
    let mut net = joined(61, 4);
    net.places.insert(1, vec![other(1)]);
    publish(&mut net, 0, 20);
    publish(&mut net, 1, 20);
    net.run_for(2 * SECOND);
    set_addresses(&mut net, 1, &[other(1)]);
    net.run_while("converged", SECOND, |net| net.all_agree_on_members() && net.converged());
    assert_eq!(told(&net, 1), other(1));
    let boots = net.peer(1).node.streams().map(|stream| stream.origin.boot);
    assert!(boots.eq([Boot(1); 4]), "no generation changed");
    assert_eq!(flushes(&net), 0);
    // The other peers learned the new address from the mesh, without being reconfigured.
    publish(&mut net, 1, 20);
    net.run_while("converged", SECOND, Net::converged);
}

#[test]
fn a_host_that_was_without_network_for_minutes_is_back_at_once_with_a_new_address() {
    let mut net = joined(62, 3);
    net.places.insert(0, vec![other(9)]);
    net.cut(&[0], &[1, 2], true);
    net.run_for(600 * SECOND);
    net.cut(&[0], &[1, 2], false);
    net.run_for(Duration::from_millis(10));
    set_addresses(&mut net, 0, &[other(9)]);
    net.run_while("members agree", 2 * SECOND, Net::all_agree_on_members);
}

#[test]
fn peers_that_tell_the_wrong_one_of_their_addresses_learn_it_from_those_who_find_them() {
    for wrong in [0, 1] {
        // Either the seed or the joining peer advertises an address on an unrelated network.
        let mut net = Net::new(63);
        for index in 0..2 {
            let mut config = config(index, 1);
            if index == wrong {
                config.addr = other(7);
            }
            net.start(index, config, &[addr(0)]);
        }
        set_addresses(&mut net, wrong, &[other(7), addr(wrong)]);
        net.run_while("members agree", 4 * SECOND, Net::all_agree_on_members);
        assert_eq!(told(&net, wrong), addr(wrong));
    }
}

#[test]
fn a_mesh_that_works_is_left_as_it_is() {
    let mut net = joined(64, 2);
    // A new peer discovers the host at its second address, but can also reach the first.
    net.places.insert(0, vec![addr(0), other(1)]);
    set_addresses(&mut net, 0, &[addr(0), other(1)]);
    net.start(2, config(2, 1), &[other(1)]);
    net.run_while("members agree", 4 * SECOND, Net::all_agree_on_members);
    net.run_for(60 * SECOND);
    assert_eq!(told(&net, 0), addr(0));
}

#[test]
fn who_was_given_a_wrong_address_to_tell_and_who_it_asks_both_know_why_it_is_alone() {
    let mut net = joined(65, 2);
    let mut wrong = config(2, 1);
    wrong.addr = other(7);
    net.start(2, wrong, &[addr(0)]);
    net.run_for(60 * SECOND);
    assert_eq!((net.peer(2).node.live_members(), told(&net, 2)), (0, other(7)));
    let now = net.now();
    let answered = net.peer(2).node.answered(now).expect("the seed should reply");
    assert_eq!((answered.by.name.as_str(), answered.to), ("peer-0", addr(2)));
    let unreached: Vec<_> = net.peer(0).node.unreached(now).collect();
    assert_eq!(unreached.len(), 1, "{unreached:?}");
    assert_eq!((unreached[0].who.addr, unreached[0].from), (other(7), addr(2)));
}

#[test]
fn nobody_makes_a_peer_tell_an_address_that_its_host_does_not_have() {
    let mut net = Net::new(66);
    net.start(0, config(0, 1), &[addr(1)]);
    set_addresses(&mut net, 0, &[addr(0)]);
    // Behind NAT, other peers observe an address that the host does not have.
    net.places.insert(0, vec![other(3)]);
    net.start(1, config(1, 1), &[]);
    net.run_for(30 * SECOND);
    assert_eq!(told(&net, 0), addr(0));
}

#[test]
fn who_has_one_ip_version_only_joins_those_who_have_both_and_tell_the_other() {
    let mut net = Net::new(67);
    for index in 0..3 {
        net.places.insert(index, vec![addr(index), ipv6(index as u16 + 1)]);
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
    net.run_while("members agree", 10 * SECOND, Net::all_agree_on_members);
    for index in 0..3 {
        publish(&mut net, index, 50);
    }
    net.run_while("converged", SECOND, Net::converged);
    net.run_for(60 * SECOND);
    assert!(net.all_agree_on_members());
    // Its only seed is now IPv6, so the other peers must find it, and it must be able to tell them
    // that they were declared down.
    let now = net.now();
    net.node(2).set_seeds(now, vec![ipv6(1)]);
    net.cut(&[2], &[0, 1], true);
    net.run_for(60 * SECOND);
    assert_eq!(net.peer(2).node.live_members(), 0);
    net.cut(&[2], &[0, 1], false);
    net.run_while("members agree after the partition", 40 * SECOND, Net::all_agree_on_members);
}
