//! Peers that are given only a key and seeds or a group, and choose their own addresses.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use tempfile::TempDir;
use weft_test_support::wait_until;

use super::{Host, Net, TIMEOUT, WEFT};
use crate::agents::{Agent, AgentSpec};
use crate::support::{new_key_file, wait_for_agreement};

const GROUP: &str = "239.255.7.9:7946";

/// A key, and a directory for seed files.
struct Fleet(TempDir);

impl Fleet {
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        new_key_file(&dir, "key");
        Self(dir)
    }

    /// Describes an agent with this key. Every namespace has the same host name.
    fn agent(&self, host: &Host, name: &str) -> AgentSpec {
        let key = self.0.path().join("key");
        AgentSpec::new(WEFT, ["--name", name]).with("--key-file", key.display()).on(host)
    }
}

fn assert_reports(agent: &Agent, cause: &str) {
    wait_until(cause, TIMEOUT, || {
        let health = agent.health();
        health["status"] != "healthy" && health.to_string().contains(cause)
    });
}

#[test]
#[ignore = "needs root"]
fn seed_and_key_connect_peers_on_any_port_of_a_host() {
    let (net, fleet) = (Net::new(2), Fleet::new());
    let [web, other] = net.hosts() else { unreachable!() };
    let start = |spec: AgentSpec| Agent::start(spec.with("--seed", web.ip));
    let agents = [
        start(fleet.agent(other, "first")),
        start(fleet.agent(other, "second")),
        start(fleet.agent(web, "worker").with("--bind", ":7990")),
    ];
    assert_eq!([agents[0].mesh(), agents[1].mesh()], [other.addr(7946), other.addr(7947)]);
    wait_for_agreement(&agents);
}

#[test]
#[ignore = "needs root"]
fn copy_that_overlaps_its_predecessor_ends_on_the_only_port_that_the_firewall_allows() {
    let (net, fleet) = (Net::new(2), Fleet::new());
    for host in net.hosts() {
        let rule = "-A INPUT -i eth0 -p udp ! --dport 7946 -j DROP".split(' ');
        assert!(host.command("iptables").args(rule).status().unwrap().success());
    }
    let [web, other] = net.hosts() else { unreachable!() };
    let start = |host, name| Agent::start(fleet.agent(host, name).with("--seed", web.ip));
    let (old, remote) = (start(web, "old"), start(other, "remote"));
    let new = start(web, "new");
    assert_eq!(new.mesh(), web.addr(7947));
    wait_until("the old copy knows all", TIMEOUT, || old.alive() == 3);
    old.terminate(TIMEOUT);
    wait_until("the copy moves", TIMEOUT, || {
        new.status().is_ok_and(|status| status["addr"] == web.addr(7946).to_string())
    });
    wait_for_agreement(&[new, remote]);
}

#[test]
#[ignore = "needs root"]
fn single_replica_is_healthy_if_its_name_also_has_an_ipv6_address() {
    let (net, fleet) = (Net::new(1), Fleet::new());
    let (host, seeds) = (&net.hosts()[0], fleet.0.path().join("seeds"));
    fs::write(&seeds, format!("{}\n[{}]", host.ip, host.add_ipv6())).unwrap();
    let spec = fleet.agent(host, "single").with("--seed", format!("file:{}", seeds.display()));
    let agent = Agent::start(spec);
    wait_until("it is ready", TIMEOUT, || agent.status().is_ok_and(|it| it["ready"] == true));
    assert_eq!(agent.health()["status"], "healthy", "{}", agent.health());
}

#[test]
#[ignore = "needs root"]
fn link_local_group_keeps_its_port_to_itself() {
    let (net, fleet) = (Net::new(2), Fleet::new());
    let start = |(host, name): (&Host, _)| {
        host.add_ipv6();
        Agent::start(fleet.agent(host, name).with("--multicast", "[ff12::79]:7946"))
    };
    wait_for_agreement(&Vec::from_iter(net.hosts().iter().zip(["a", "b"]).map(start)));
}

#[test]
#[ignore = "needs root"]
fn second_agent_without_settings_joins_the_first_under_its_own_name() {
    let net = Net::new(1);
    let start = |_| Agent::start(AgentSpec::new(WEFT, [""; 0]).on(&net.hosts()[0]));
    let agents = [0, 1].map(start);
    wait_for_agreement(&agents);
    let [first, second] = agents.each_ref().map(|agent| agent.status().unwrap()["name"].take());
    assert_eq!(second, format!("{}-7947", first.as_str().unwrap()));
    assert_eq!(agents[1].mesh().to_string(), "127.0.0.1:7947");
}

#[test]
#[ignore = "needs root"]
fn peers_move_to_ipv6_if_their_seeds_turn_out_to_have_no_other_address() {
    let (net, fleet) = (Net::new(3), Fleet::new());
    let addresses = Vec::from_iter(net.hosts().iter().map(Host::add_ipv6));
    let seeds = fleet.0.path().join("seeds");
    fs::write(&seeds, "").unwrap();
    let agent = |host: usize, name| {
        fleet.agent(&net.hosts()[host], name).with("--seed", format!("file:{}", seeds.display()))
    };
    let agents = [Agent::start(agent(0, "a")), Agent::start(agent(1, "b"))];
    let fixed = Agent::start(agent(2, "fixed").with("--bind", ":7946"));
    assert_reports(&agents[1], "has no address yet");
    fs::write(&seeds, format!("[{}]", addresses[0])).unwrap();
    wait_for_agreement(&agents);
    for (agent, address) in agents.iter().zip(addresses) {
        assert_eq!(agent.status().unwrap()["addr"], format!("[{address}]:7946"));
    }
    assert_reports(&fixed, "another IP version");
    let taken = agent(0, "taken").with("--bind", ":7946").command().output().unwrap();
    assert!(String::from_utf8_lossy(&taken.stderr).contains("in use"), "{taken:?}");
}

#[test]
#[ignore = "needs root"]
fn multicast_group_shares_the_port_of_the_mesh() {
    let (net, fleet) = (Net::new(2), Fleet::new());
    let agent =
        |host: usize, name| fleet.agent(&net.hosts()[host], name).with("--multicast", GROUP);
    let explicit = agent(0, "explicit").with("--bind", ":7946");
    let mut agents =
        Vec::from([explicit.clone(), agent(0, "second"), agent(1, "default")].map(Agent::start));
    wait_for_agreement(&agents);
    let taken = explicit.command().output().unwrap();
    assert!(String::from_utf8_lossy(&taken.stderr).contains("in use"), "{taken:?}");

    // The second agent's group socket still has the port.
    let restarted = Agent::start(agents.remove(0).kill());
    agents.push(restarted);
    wait_for_agreement(&agents);
}

#[test]
#[ignore = "needs root"]
fn multicast_that_cannot_work_is_reported() {
    let (net, fleet) = (Net::new(2), Fleet::new());
    let host = &net.hosts()[0];
    let _holder = Agent::start(fleet.agent(host, "holder").with("--bind", ":7946"));
    let agent = Agent::start(fleet.agent(host, "alone").with("--multicast", GROUP));
    assert_reports(&agent, "multicast is disabled");
    let keyless = Agent::start(AgentSpec::new(WEFT, ["--multicast", GROUP]).on(&net.hosts()[1]));
    assert!(keyless.log().contains("add --key-file"), "{}", keyless.log());
}

#[test]
#[ignore = "needs root"]
fn agent_that_has_not_joined_says_why_in_every_response() {
    let (net, fleet, strangers) = (Net::new(2), Fleet::new(), Fleet::new());
    let [web, other] = net.hosts() else { unreachable!() };
    let _seed = Agent::start(fleet.agent(web, "seed").with("--bind", ":7946"));
    let agents = [
        (strangers.agent(other, "a").with("--seed", web.ip), "has another key"),
        (
            fleet.agent(other, "b").with("--seed", web.ip).with("--cluster", "blog"),
            "not in the cluster",
        ),
        (fleet.agent(other, "c").with("--seed", web.addr(7000)), "no seed answers"),
    ];
    for (agent, cause) in agents.map(|(spec, cause)| (Agent::start(spec), cause)) {
        assert_reports(&agent, cause);
        wait_until("the log has the cause", TIMEOUT, || agent.log().contains(cause));
        let doctor = agent.client().arg("doctor").output().unwrap();
        assert!(String::from_utf8_lossy(&doctor.stdout).contains(cause), "{doctor:?}");
        let warnings = agent.invalidate("users", &["42"]).unwrap()["warnings"].to_string();
        assert!(warnings.contains("no other peer has") && warnings.contains(cause), "{warnings}");
    }
}

#[test]
#[ignore = "needs root"]
fn host_rejoins_if_its_route_appears_after_its_new_address() {
    let (net, fleet) = (Net::new(2), Fleet::new());
    let [web, mover] = net.hosts() else { unreachable!() };
    let ip = |host: &Host, arguments: &str| {
        assert!(host.command("ip").args(arguments.split(' ')).status().unwrap().success());
    };
    let agents = [
        Agent::start(fleet.agent(web, "web").with("--bind", web.addr(7946))),
        Agent::start(
            fleet.agent(mover, "mover").with("--bind", ":7946").with("--seed", web.addr(7946)),
        ),
    ];
    wait_for_agreement(&agents);
    ip(web, "route add default dev eth0");
    ip(mover, "address flush dev eth0");
    ip(mover, "address add 10.78.0.9/24 dev eth0");
    // This takes longer than a poll of the addresses.
    wait_until("the mover is cut off", TIMEOUT, || agents.iter().all(|agent| agent.alive() == 1));
    ip(mover, "route add default dev eth0");
    wait_for_agreement(&agents);
    assert_eq!(agents[1].status().unwrap()["addr"], "10.78.0.9:7946");
}

#[test]
#[ignore = "needs root"]
fn readable_secret_is_accepted_only_as_containers_mount_it() {
    let fleet = Fleet::new();
    fs::set_permissions(fleet.0.path().join("key"), Permissions::from_mode(0o644)).unwrap();
    let volume = "mkdir -p v; mount -t tmpfs v v; mkdir v/..1; cp -p key v/..1; ln -s ..1/key v";
    let bind = "mount -t tmpfs run /run; touch /run/key; mount --bind -o ro key /run/key";
    let copy = "mount -t tmpfs run /run; mkdir /run/secrets; cp -p key /run/secrets";
    for (mounts, path, is_accepted) in [
        (&*format!("{volume}; mount -o remount,ro v"), "v/key", true),
        (bind, "/run/key", true),
        ("touch bound; mount --bind -o ro key bound", "bound", true),
        ("touch bound; mount --bind key bound", "bound", false),
        (copy, "/run/secrets/key", true),
        (&format!("{copy}; chmod 666 /run/secrets/key"), "/run/secrets/key", false),
        (volume, "v/key", false),
        ("mkdir -p etc; mount --bind -o ro . etc", "etc/key", false),
    ] {
        for setting in ["key-file", "http-token-file"] {
            fs::write(fleet.0.path().join("weft.toml"), format!("{setting} = '{path}'")).unwrap();
            let script = format!("{mounts}; \"$0\" config check weft.toml");
            let mut command = Command::new("unshare");
            let command = command.args(["-m", "sh", "-ec", &script, WEFT]).current_dir(&fleet.0);
            let output = command.output().unwrap();
            let is_refused = String::from_utf8_lossy(&output.stderr).contains("to other users");
            assert_eq!(
                (output.status.success(), is_refused),
                (is_accepted, !is_accepted),
                "{script}: {output:?}"
            );
        }
    }
}
