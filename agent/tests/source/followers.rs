//! Several followers, and what the other peers report about them.

use std::time::Duration;

use tempfile::tempdir;
use weft::Mesh;
use weft::status::Finding;
use weft_test_support::proxy::Proxy;
use weft_test_support::{ports, wait_until};

use crate::agents::Agent;
use crate::harness::{
    Config, Deployment, Entries, Mode, USERS, block_on, finding, in_both_modes, is_publisher, join,
    table, users,
};
use crate::support::{TIMEOUT, loopback_agent, weft_at};

in_both_modes!(standby_takes_over_without_a_flush);

const UNFOLLOWED: &str = "source_unfollowed";
const MAPPINGS_DIFFER: &str = "source_mappings_differ";

/// Allows for failure detection, the grace period and the gossip of member metadata.
const REPORT_TIMEOUT: Duration = Duration::from_secs(90);

fn standby_takes_over_without_a_flush(mode: Mode) {
    let (app, first, cache) = Deployment::followed_in(mode, USERS, &[users()]);
    cache.fill(&["2"]);
    let second = app.follower("second");
    wait_until("the standby joins", TIMEOUT, || second.alive() == 3);
    app.wait_for_checkpoint();
    assert!(!is_publisher(&second));
    first.kill();
    app.assert_follows_users(&cache);
    assert!(is_publisher(&second));
    assert_eq!(second.metric("weft_source_flushes_total").expect("a metric"), 0.0);
    assert!(cache.has("2"));
}

#[test]
fn followers_with_different_templates_both_publish_and_are_reported() {
    let (mut app, old, cache) = Deployment::followed(USERS, &[users()]);
    app.tables[0] = table("users", "users", &["{name}"], &[]);
    let new = start_reconfigured(&mut app, &cache);
    wait_for_report(&app.mesh, MAPPINGS_DIFFER);
    wait_until("both followers report it", REPORT_TIMEOUT, || {
        [&old, &new].iter().all(|follower| finding(follower, MAPPINGS_DIFFER).is_some())
    });
    app.invalidates(&cache, &["2", "Bob"], || app.database.write("DELETE FROM users WHERE id = 2"));

    assert!(old.terminate(TIMEOUT).success());
    wait_for_no_report(&app.mesh, MAPPINGS_DIFFER);
    app.invalidates(&cache, &["Cy"], || app.database.write("DELETE FROM users WHERE id = 3"));
}

#[test]
fn follower_with_fewer_namespaces_does_not_replace_one_with_more() {
    let (mut app, _old, _) = Deployment::followed(USERS, &[users()]);
    let names = Entries::new(&app.mesh, "names");
    app.tables.push(table("users", "names", &["{name}"], &[]));
    let new = start_reconfigured(&mut app, &names);
    app.invalidates(&names, &["Bob"], || app.database.write("DELETE FROM users WHERE id = 2"));
    wait_for_report(&app.mesh, MAPPINGS_DIFFER);
    assert!(new.terminate(TIMEOUT).success());
    let message = wait_for_report(&app.mesh, UNFOLLOWED).message;
    assert!(message.contains("names") && !message.contains("barrier"), "{message}");
}

#[test]
fn killed_follower_is_reported_until_another_one_starts() {
    let (app, follower, cache) = Deployment::followed(USERS, &[users()]);
    assert!(report(&app.mesh, UNFOLLOWED).is_none());
    follower.kill();
    wait_for_report(&app.mesh, UNFOLLOWED);

    cache.fill(&["2"]);
    app.database.write("DELETE FROM users WHERE id = 2");
    let replacement = app.follower("replacement");
    wait_for_no_report(&app.mesh, UNFOLLOWED);
    app.settle(&replacement);
    assert!(!cache.has("2"));
}

#[test]
fn stopped_follower_is_reported_by_late_joiners_until_the_source_is_forgotten() {
    let (app, follower, _) = Deployment::followed(USERS, &[users()]);
    assert!(follower.terminate(TIMEOUT).success());
    let remedy = wait_for_report(&app.mesh, UNFOLLOWED).remedy;

    let seed = app.mesh.status().addr;
    let library = join("late-library", Some(seed));
    let agent = Agent::start(loopback_agent("late-agent").with("--seed", seed));
    wait_for_report(&library, UNFOLLOWED);
    wait_until("the agent reports it", REPORT_TIMEOUT, || finding(&agent, UNFOLLOWED).is_some());

    forget(&agent, &remedy);
    assert_eq!(finding(&agent, UNFOLLOWED), None);
    agent.kill();
    wait_for_no_report(&app.mesh, UNFOLLOWED);
    wait_for_no_report(&library, UNFOLLOWED);
}

#[test]
fn missing_follower_and_its_retirement_outlast_a_restart_of_all_peers() {
    // The follower needs no server to announce its tables.
    let config =
        Config::new(&format!("postgres://127.0.0.1:{}", ports::reserve().port()), &[users()]);
    let (follower, directory) = (Agent::start(config.agent("follower")), tempdir().unwrap());
    let is_unsaved = || weft_at(follower.http(), &["status"]).1.contains("no other peer saves");
    wait_until("the follower reports the risk", REPORT_TIMEOUT, is_unsaved);
    let spec = || loopback_agent("keeper").with("--replicated-dir", directory.path().display());
    let keeper = Agent::start(spec().with("--seed", follower.mesh()));
    wait_until("the risk ends", REPORT_TIMEOUT, || !is_unsaved());
    keeper.kill();
    follower.kill();

    let keeper = Agent::start(spec());
    let library = join("library", Some(keeper.mesh()));
    let remedy = wait_for_report(&library, UNFOLLOWED).remedy;
    block_on(library.leave());
    forget(&keeper, &remedy);
    keeper.kill();

    let keeper = Agent::start(spec());
    wait_until("it repeats the retirement", REPORT_TIMEOUT, || {
        keeper.get("/v1/members").unwrap().contains("\"retired ")
    });
}

#[test]
fn follower_of_one_shard_does_not_stand_in_for_another() {
    let (app, first, _) = Deployment::followed(USERS, &[users()]);
    let shard = Deployment::new(USERS, &[users()]);
    let _second = Agent::start(shard.config.agent("second").with("--seed", app.mesh.status().addr));
    wait_until("the second joins", TIMEOUT, || first.alive() == 3);
    assert!(first.terminate(TIMEOUT).success());
    let message = wait_for_report(&app.mesh, UNFOLLOWED).message;
    assert!(message.contains(&app.database.server.addr().to_string()), "{message}");
}

#[test]
fn followers_that_reach_different_servers_by_one_name_are_reported() {
    let shards = [(); 2].map(|()| Deployment::new(USERS, &[users()]));
    let proxy = block_on(Proxy::start(shards[0].database.server.addr().port()));
    let url = format!("postgres://follower@127.0.0.1:{}/postgres", proxy.port());
    let config = Config::new(&url, &shards[0].tables);
    let start =
        |name| Agent::start(config.agent(name).with("--seed", shards[0].mesh.status().addr));
    let first = start("first");
    wait_until("the first publishes", TIMEOUT, || is_publisher(&first));
    proxy.redirect(shards[1].database.server.addr().port());
    let second = start("second");
    wait_until("the second publishes", TIMEOUT, || is_publisher(&second));
    // The periodic check of the address would move the first follower to the second server.
    proxy.redirect(ports::reserve().port());
    wait_until("it is reported", REPORT_TIMEOUT, || finding(&second, MAPPINGS_DIFFER).is_some());
}

/// Installs the triggers of the changed `app.tables`, and starts a follower of them.
fn start_reconfigured(app: &mut Deployment, names: &Entries) -> Agent {
    app.config = Config::new(&app.database.url("follower"), &app.tables);
    app.database.psql(&app.config.script()).succeeds();
    let follower = app.follower("second");
    app.settle(&follower);
    // The first follower also serves the barriers, but only this one publishes names.
    names.loses(&["Ada"], || app.database.write("DELETE FROM users WHERE id = 1"));
    follower
}

/// Runs the command in the remedy of a finding.
fn forget(agent: &Agent, remedy: &str) {
    let source = remedy.split([' ', '`']).find(|word| word.starts_with("source-")).expect(remedy);
    let (code, _, stderr) = weft_at(agent.http(), &["forget", source]);
    assert_eq!(code, 0, "{stderr}");
}

fn report(mesh: &Mesh, code: &str) -> Option<Finding> {
    mesh.health().findings.into_iter().find(|finding| finding.code == code)
}

#[track_caller]
fn wait_for_report(mesh: &Mesh, code: &str) -> Finding {
    wait_until(code, REPORT_TIMEOUT, || report(mesh, code).is_some());
    report(mesh, code).expect("the finding lasts")
}

#[track_caller]
fn wait_for_no_report(mesh: &Mesh, code: &str) {
    wait_until(&format!("{code} ends"), REPORT_TIMEOUT, || report(mesh, code).is_none());
}
