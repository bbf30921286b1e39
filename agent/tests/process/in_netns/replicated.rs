//! Replicated values on separate hosts, under packet loss.

use pollster::block_on;
use weft::{Mesh, Raw, Replicated};
use weft_test_support::wait_until;

use super::{PORT, start_on};
use crate::netns::Net;
use crate::support::TIMEOUT;

#[test]
#[ignore = "needs root"]
fn replicas_converge_at_40_percent_loss_including_a_late_joiner() {
    const HOSTS: usize = 4;
    const KEYS: usize = 300;
    let net = Net::new(HOSTS);
    let seed = net.hosts()[0].addr(PORT).to_string();
    let start_replica = |host: usize| {
        let host = &net.hosts()[host];
        let builder = Mesh::builder("held").name(host.ip.to_string()).bind(host.addr(PORT));
        // The first peer has no seeds, so it knows immediately that it is the first replica.
        let seeds = Some(&seed).filter(|_| host.ip != net.hosts()[0].ip);
        let mesh = start_on(host, builder.insecure(true).seeds(seeds.cloned()));
        let carts =
            block_on(mesh.replicated::<String>("carts", Raw).open()).expect("open the replica");
        let add = |old: u64, new| old + new;
        let sums = mesh.replicated("sums", Raw).fold("sum", add).open();
        (mesh, carts, block_on(sums).expect("open the replica"))
    };
    let mut replicas: Vec<(Mesh, Replicated<String>, Replicated<u64>)> =
        (0..HOSTS - 1).map(start_replica).collect();
    net.drop_random(40);
    std::thread::scope(|scope| {
        for (index, (_, carts, sums)) in replicas.iter().enumerate() {
            scope.spawn(move || {
                for key in 0..KEYS {
                    let value = format!("{index} wrote {key}");
                    block_on(carts.set(format!("{key}"), &value).into_future()).expect("set");
                    block_on(sums.set("all", &1).into_future()).expect("set");
                    if key % 3 == index {
                        block_on(carts.delete(format!("{}", key / 2)).into_future())
                            .expect("delete");
                    }
                }
            });
        }
    });
    replicas.push(start_replica(HOSTS - 1));
    let entries = |carts: &Replicated<String>| -> Vec<(Vec<u8>, String)> {
        carts.scan("").map(|(key, value)| (key, value.expect("valid UTF-8"))).collect()
    };
    // At this loss, members are declared down and rejoin with backoff.
    wait_until("all replicas converge", 3 * TIMEOUT, || {
        let first = entries(&replicas[0].1);
        let sum = Some((KEYS * (HOSTS - 1)) as u64);
        let agrees = |(_, carts, sums): &(Mesh, Replicated<String>, Replicated<u64>)| {
            entries(carts) == first && sums.get("all").expect("a number") == sum
        };
        first.len() > KEYS / 2 && replicas.iter().all(agrees)
    });
    net.drop_random(0);
}
