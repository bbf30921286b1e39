//! The commands of other guides that connect agents.

use super::deployment::{CONNECTING, GUIDE};
use super::machines::{Machines, NAMES};
use super::page::Page;

/// Returns hosts with the deployment guide's key and configuration, which the other guides assume.
fn configured() -> Machines {
    let (mut page, mut hosts) = (Page::open(GUIDE), Machines::new());
    hosts.run(&Page::open(CONNECTING).take("mkdir"));
    hosts.kill_agents(&NAMES);
    hosts.write(&page.take("bind = "));
    hosts
}

#[test]
#[ignore = "needs root"]
fn redis_guide_replicates_between_agents() {
    let (mut page, mut hosts) = (Page::open("docs/guide/redis.md"), configured());
    hosts.run(&page.take("--http off &"));
    hosts.run(&page.take("SET greeting"));
    for (database, block) in ["6380   # on each host", "--voters"].into_iter().enumerate() {
        hosts.kill_agents(&NAMES);
        hosts.run(&page.take(block));
        hosts.wait_for_mesh();
        hosts.on("a").run(&format!("redis-cli -p 6380 -n {database} SET k v"));
        hosts.on("c").wait_for_output(&format!("redis-cli -p 6380 -n {database} GET k"), "\"v\"");
    }
}

#[test]
#[ignore = "needs root"]
fn strong_runbook_forms_a_group() {
    let (mut page, mut hosts) = (Page::open("docs/operations/strong.md"), configured());
    for block in ["# on each host", "--strong-dir ./a"] {
        hosts.run(&page.take(block));
        hosts.on("a").wait_for_success("weft check --strong");
        hosts.kill_agents(&NAMES);
    }
}

#[test]
#[ignore = "needs root"]
fn regions_guide_forwards_an_invalidation() {
    let steps = Page::open("docs/guide/regions.md").take("link.key").steps();
    let [setup @ .., watch, invalidate] = &steps[..] else { panic!("too few commands") };
    let mut hosts = Machines::new();
    for step in setup {
        hosts.step(step);
    }
    // Until the import has begun and has an age, its first flush would cover the key.
    hosts.on("a").wait_for_success("weft regions --agent 127.0.0.1:7981 | grep '[0-9]  connected'");
    let watcher = hosts.on("a").start(&watch.command, "watching us");
    hosts.step(invalidate);
    watcher.wait_for("users key #5bc58f8dc5fa9499 from eu");
}
