//! Replicated values on separate hosts, under packet loss.

use pollster::block_on;
use weft::{Mesh, Raw, Replicated};
use weft_test_support::wait_until;

use super::{PORT, start_on};
use crate::netns::Net;
use crate::support::SOON;

#[test]
fn holders_have_the_same_at_40_percent_loss_also_who_comes_then() {
    const HOSTS: usize = 4;
    const KEYS: usize = 300;
    let net = Net::new(HOSTS);
    let seed = net.hosts()[0].addr(PORT).to_string();
    let hold = |host: usize| {
        let host = &net.hosts()[host];
        let builder = Mesh::builder("held").name(host.ip.to_string()).bind(host.addr(PORT));
        // The first peer has no seeds, so it knows immediately that it is the first replica.
        let seeds = Some(&seed).filter(|_| host.ip != net.hosts()[0].ip);
        let mesh = start_on(host, builder.insecure(true).seeds(seeds.cloned()));
        let held =
            block_on(mesh.replicated::<String>("carts", Raw).open()).expect("open the replica");
        let add = |old: u64, new| old + new;
        let sums = mesh.replicated("sums", Raw).fold("sum", add).open();
        (mesh, held, block_on(sums).expect("open the replica"))
    };
    let mut holders: Vec<(Mesh, Replicated<String>, Replicated<u64>)> =
        (0..HOSTS - 1).map(hold).collect();
    net.drop_random(40);
    std::thread::scope(|scope| {
        for (place, (_, held, sums)) in holders.iter().enumerate() {
            scope.spawn(move || {
                for key in 0..KEYS {
                    let value = format!("{place} wrote {key}");
                    block_on(held.set(format!("{key}"), &value).into_future()).expect("set");
                    block_on(sums.set("all", &1).into_future()).expect("set");
                    if key % 3 == place {
                        block_on(held.delete(format!("{}", key / 2)).into_future())
                            .expect("delete");
                    }
                }
            });
        }
    });
    holders.push(hold(HOSTS - 1));
    let all = |held: &Replicated<String>| -> Vec<(Vec<u8>, String)> {
        held.scan("").map(|(key, value)| (key, value.expect("valid UTF-8"))).collect()
    };
    wait_until("all replicas converge", SOON, || {
        let first = all(&holders[0].1);
        let sum = Some((KEYS * (HOSTS - 1)) as u64);
        let agrees = |(_, held, sums): &(Mesh, Replicated<String>, Replicated<u64>)| {
            all(held) == first && sums.get("all").expect("a number") == sum
        };
        first.len() > KEYS / 2 && holders.iter().all(agrees)
    });
    net.drop_random(0);
}
