//! A gateway continues from the directory of `03dc0ac`.

use std::fs;

use serde_json::json;
use weft_test_support::{ports, wait_until};

use super::replicas::dump;
use super::{copy_of, fixture, in_mesh_of, in_region_eu, restore};
use crate::agents::Agent;
use crate::support::{TIMEOUT, loopback_agent};

#[test]
fn released_gateway_keeps_its_cursor_members_and_values() {
    let copy = copy_of("03dc0ac");
    let directory = copy.path().join("gateway");
    // Only the strict policy remembers absent members.
    let peer = |name| in_region_eu(loopback_agent(name)).with("--horizon", "strict");
    let spec = peer("gateway")
        .with("--gateway", ports::reserve())
        .with("--link", "uk")
        .with("--carry", "orders")
        .with("--replicated", "orders region=eu region=uk")
        .env([("WEFT_LINK_KEY".to_owned(), "02".repeat(32))]);
    let gateway = restore("03dc0ac", spec, &directory);
    assert_eq!(dump(&gateway, "orders"), json!({"1": "from eu", "2": "from uk"}));

    // A new member makes the gateway write the file again, from the state that it has read.
    let member = Agent::start(in_mesh_of("03dc0ac", peer("web-2")).with("--seed", gateway.mesh()));
    let added = format!("member web-2 {}\n", member.status().unwrap()["boot"]);
    let saved = || fs::read_to_string(directory.join("gateway.state")).unwrap();
    wait_until("the gateway saves the new member", TIMEOUT, || saved().contains(&added));
    assert_eq!(saved(), fixture("03dc0ac", "gateway/gateway.state") + &added);
}
