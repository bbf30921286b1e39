//! The warning of `weft invalidate` about a name that no cache has.

use std::cell::Cell;

use pollster::block_on;
use weft::inspect::{LinkSummary, RoleSummary, Summary};
use weft_test_support::wait_until;

use super::{peer, start};
use crate::agents::Agent;
use crate::support::{TIMEOUT, loopback_agent, loopback_mesh, weft_at};

fn warns(agent: &Agent, namespace: &str) -> bool {
    let args = ["invalidate", "-n", namespace, "42", "-o", "json"];
    let (code, stdout, stderr) = weft_at(agent.http(), &args);
    assert!(code == 0 && !stdout.contains("no live peer"), "{stdout}{stderr}");
    stderr.contains(&format!("no live peer has opened a cache named {namespace:?}"))
}

/// Returns a name that causes the warning. On a busy machine, a check can time out.
fn unused_name(agent: &Agent) -> String {
    let attempt = Cell::new(0);
    let name = || format!("users-{}", attempt.get());
    wait_until("the command warns", TIMEOUT, || {
        attempt.set(attempt.get() + 1);
        warns(agent, &name())
    });
    name()
}

#[test]
fn invalidate_warns_unless_a_peer_may_use_the_namespace() {
    let agent = Agent::start(loopback_agent("a"));
    let service = block_on(start(peer("weft", "service").seed(agent.mesh().to_string())));
    wait_until("the service joins", TIMEOUT, || agent.alive() == 2);

    let name = unused_name(&agent);
    let _cache = service.cache::<u32>(&name).unwrap();
    assert!(!warns(&agent, &name), "a cache that was just opened");

    let name = unused_name(&agent);
    let _request = service.request_keys(&name).unwrap();
    let is_requested = || agent.get("/v1/status").unwrap().contains(&format!("{name:?}"));
    wait_until("the request arrives", TIMEOUT, is_requested);
    assert!(!warns(&agent, &name), "a namespace for browsers");

    let gateway: fn(&mut Summary) = |it| it.links.push(LinkSummary::default());
    let sink = |it: &mut Summary| it.roles.push(RoleSummary::new("sink cdn", "active", &[]));
    for role in [gateway, sink] {
        let name = unused_name(&agent);
        let _role = service.inspector().annotate(role);
        assert!(!warns(&agent, &name), "a gateway or sink");
    }

    let name = unused_name(&agent);
    let names = (0..100).map(|n| format!("a-{n}")).chain([name.clone()]);
    let _caches = Vec::from_iter(names.map(|name| service.cache::<u32>(&name).unwrap()));
    assert!(!warns(&agent, &name), "a cache that the summary omits");
}

#[test]
fn invalidate_does_not_warn_while_a_peer_is_silent() {
    let agents = loopback_mesh(&["a", "b"]);
    let name = unused_name(&agents[0]);
    agents[1].pause();
    assert!(!warns(&agents[0], &name) || agents[0].alive() == 1);
    agents[1].resume();
}

#[test]
fn invalidate_warns_after_a_peer_was_declared_down() {
    let mut agents = loopback_mesh(&["a", "b"]);
    agents.remove(1).kill();
    wait_until("b is down", TIMEOUT, || agents[0].alive() == 1);
    assert!(unused_name(&agents[0]).starts_with("users-"));
}
