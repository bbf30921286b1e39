//! A mesh of agents over a broker: its diagnostics, an outage and rejected credentials.

use weft_test_support::servers::Server;
use weft_test_support::wait_until;

use super::{SECRET, broker_agent, client, has_finding, run, status};
use crate::agents::{Agent, AgentSpec};
use crate::support::{
    TIMEOUT, WEFT, flushes, publish_on_all, wait_for_agreement, wait_for_convergence,
};

/// Checks that every diagnostic command names the broker's state and gives no advice about UDP.
fn assert_diagnostics(agent: &Agent, address: &str, is_connected: bool) {
    let state = if is_connected { "connected" } else { "disconnected" };
    let stale = if is_connected { "" } else { "disconnected from the broker" };
    let doctor = if is_connected { "ok       Broker: " } else { "failed   Broker: " };
    // The agent caches its view of the fleet, which `top` shows.
    let heading = format!("broker {address} {state}");
    wait_until("top shows the state", TIMEOUT, || {
        client(agent, &["top", "--once"]).1.contains(&heading)
    });
    for (args, expected) in [
        (&["status"][..], format!("broker        {address}: {state}")),
        (&["top", "--once"], heading),
        (&["doctor", "--verbose"], doctor.to_owned()),
        (&["members"], stale.to_owned()),
        (&["rtt"], stale.to_owned()),
    ] {
        let (code, text) = client(agent, args);
        assert!(text.contains(&expected), "{args:?} lacks {expected:?}: {text}");
        assert_eq!(code, i32::from(args[0] == "doctor" && !is_connected), "{args:?}: {text}");
        for word in ["udp", "socket", "multicast", "firewall", "mtu", "seed", "forget"] {
            assert!(!text.to_lowercase().contains(word), "{args:?} mentions {word}: {text}");
        }
    }
    let broker = &status(agent)["broker"];
    assert!(broker["address"] == address && broker["connected"] == is_connected, "{broker}");
    assert_eq!(agent.health()["status"] == "unhealthy", !is_connected);
    assert_eq!(agent.metric("weft_broker_disconnected").expect("metrics") > 0.0, !is_connected);
    for path in ["/v1/status", "/v1/fleet", "/health", "/metrics"] {
        let body = agent.get(path).unwrap_or_else(|error| error.to_string());
        assert!(!body.contains(SECRET), "{path}: {body}");
    }
}

fn survives_a_broker_kill(mut server: Server, scheme: &str, user: &str) {
    let address = format!("{scheme}://{}", server.addr());
    let url = format!("{scheme}://{user}:{SECRET}@{}", server.addr());
    let agents = ["a", "b", "c"].map(|name| Agent::start(broker_agent(name, &url)));
    wait_for_agreement(&agents);
    publish_on_all(&agents, "before", 200);
    wait_for_convergence(&agents, 600, TIMEOUT);
    let flushed = flushes(&agents);

    server.kill();
    wait_until("all agents report the outage", TIMEOUT, || {
        agents.iter().all(|agent| has_finding(agent, "broker_disconnected"))
    });
    publish_on_all(&agents, "during", 1_000);
    assert_diagnostics(&agents[0], &address, false);
    let issued: u64 =
        agents.iter().map(|agent| status(agent)["head"].as_u64().expect("a number")).sum();
    assert!(issued >= 3_600, "the doctor's canaries add to the {issued} records");

    server.restart();
    wait_for_convergence(&agents, issued, TIMEOUT);
    assert_eq!(flushes(&agents), flushed, "every record was repaired");
    wait_until("all agents are healthy", TIMEOUT, || {
        agents.iter().all(|agent| agent.health()["status"] == "healthy")
    });
    assert_diagnostics(&agents[0], &address, true);
    assert!(status(&agents[0])["broker"]["reconnects"].as_u64() >= Some(1));
    for agent in &agents {
        assert!(agent.log().contains(&address) && !agent.log().contains(SECRET), "{}", agent.log());
    }
}

#[test]
#[ignore = "needs redis-server"]
fn mesh_over_redis_survives_a_broker_kill() {
    survives_a_broker_kill(Server::redis(&["--requirepass", SECRET]), "redis", "");
}

#[test]
#[ignore = "needs nats-server"]
fn mesh_over_nats_survives_a_broker_kill() {
    survives_a_broker_kill(Server::nats(&["--user", "ann", "--pass", SECRET]), "nats", "ann");
}

#[test]
#[ignore = "needs redis-server and nats-server"]
fn wrong_password_is_a_configuration_error() {
    let redis = Server::redis(&["--requirepass", "right"]);
    let nats = Server::nats(&["--user", "ann", "--pass", "right"]);
    for (server, start) in [(redis, "redis://"), (nats, "nats://ann")] {
        let spec = broker_agent("a", &format!("{start}:{SECRET}@{}", server.addr()));
        let spec = spec.with("--log", "trace");
        let (code, text) = run(&mut spec.command());
        assert!(code == 78 && text.contains("password"), "{code}: {text}");
    }
}

#[test]
#[ignore = "needs redis-server and nats-server"]
fn agents_start_unready_during_an_outage() {
    for (mut server, scheme) in [(Server::redis(&[]), "redis"), (Server::nats(&[]), "nats")] {
        let url = format!("{scheme}://{}", server.addr());
        server.kill();
        let agents = ["a", "b"].map(|name| Agent::start(broker_agent(name, &url)));
        for agent in &agents {
            wait_until("the outage is reported", TIMEOUT, || {
                has_finding(agent, "broker_disconnected")
            });
            assert!(agent.get("/livez").is_ok() && agent.get("/readyz").is_err());
            assert!(agent.log().contains(&url), "{}", agent.log());
        }
        server.restart();
        wait_for_agreement(&agents);
        wait_until("both are ready", TIMEOUT, || agents.iter().all(|it| it.get("/readyz").is_ok()));
    }
}

#[test]
#[ignore = "needs redis-server"]
fn cluster_user_that_cannot_list_slots_works_with_a_warning() {
    let bus = weft_test_support::ports::reserve().port();
    let arguments = format!(
        "--cluster-enabled yes --cluster-port {bus} --user ann on >{SECRET} &weft.* +publish \
         +subscribe"
    );
    let server = Server::redis(&Vec::from_iter(arguments.split(' ')));
    let url = format!("valkey+cluster://ann:{SECRET}@{}", server.addr());
    let insecure = || [("WEFT_INSECURE".to_owned(), "true".to_owned())];
    let agents = ["a", "b"].map(|name| Agent::start(broker_agent(name, &url).env(insecure())));
    let warnings = || agents[0].log().matches("add +cluster|slots").count();
    wait_until("the agent warns", TIMEOUT, || warnings() > 0);
    wait_for_agreement(&agents);
    publish_on_all(&agents, "key", 10);
    wait_for_convergence(&agents, 20, TIMEOUT);
    assert_eq!(warnings(), 1);
}

#[test]
fn agent_that_never_reached_its_broker_reports_its_records_at_exit() {
    let url = format!("redis://{}", weft_test_support::ports::reserve());
    let agent = Agent::start(broker_agent("a", &url));
    agent.invalidate("users", &["ann"]).unwrap();
    assert_eq!(agent.terminate(TIMEOUT).code(), Some(4));
}

#[test]
#[ignore = "needs redis-server"]
fn agents_on_one_host_get_stable_names_from_their_admin_ports() {
    let server = Server::redis(&[]);
    let agents = [(); 2].map(|()| {
        let spec = AgentSpec::new(WEFT, ["--broker", &format!("redis://{}", server.addr())]);
        Agent::start(spec.with("--http", weft_test_support::ports::reserve()))
    });
    wait_for_agreement(&agents);
    for agent in &agents {
        let name = status(agent)["name"].take();
        let suffix = format!("-{}", agent.http().port());
        assert!(name.as_str().is_some_and(|name| name.ends_with(&suffix)), "{name}");
    }
    let (code, text) = client(&agents[0], &["invalidate", "-n", "users", "k", "--acked", "1"]);
    assert_eq!(code, 0, "{text}");
}
