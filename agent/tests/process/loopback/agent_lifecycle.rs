//! Agent lifecycle: joining, converging, crashing and leaving.

use std::io::Write as _;
use std::os::fd::AsRawFd as _;
use std::process::{ChildStderr, Command, Stdio};
use std::thread::JoinHandle;
use std::time::Duration;

use serde_json::Value;
use weft_test_support::wait_until;

use crate::agents::{Agent, signal};
use crate::support::{
    NAMESPACE, TIMEOUT, WEFT, loopback_agent, loopback_mesh, names_in_state, publish,
    publish_on_all, wait_for_agreement, wait_for_convergence, wait_for_vector,
};

/// The limit that `weft agent --help` promises, plus time to start the signal handler's thread.
const LEAVE_TIMEOUT: Duration = Duration::from_millis(2_500);

fn has_warning(agent: &Agent, text: &str) -> bool {
    let matches_text =
        |warning: &Value| warning.as_str().is_some_and(|warning| warning.contains(text));
    let warnings = agent.status().map(|mut status| status["warnings"].take());
    warnings
        .is_ok_and(|warnings| warnings.as_array().is_some_and(|all| all.iter().any(matches_text)))
}

#[test]
fn five_agents_join_through_one_seed_and_converge() {
    let agents = loopback_mesh(&["a", "b", "c", "d", "e"]);
    publish(&agents[3], "first", 100);
    wait_for_convergence(&agents, 100, TIMEOUT);
    publish_on_all(&agents, "then", 1_000);
    wait_for_convergence(&agents, 5_100, TIMEOUT);
}

/// Feeds endless keys to `weft invalidate --stdin`. The thread ends when the agent dies.
fn publish_forever(agent: &Agent) -> JoinHandle<()> {
    let mut command = Command::new(WEFT);
    command.args(["invalidate", "--stdin", "--namespace", NAMESPACE]);
    command.arg("--agent").arg(format!("http://{}", agent.http()));
    command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
    let mut client = command.spawn().expect("run the binary");
    let mut keys = client.stdin.take().expect("stdin is piped");
    std::thread::spawn(move || {
        // The client exits, closing the pipe, when it loses the agent.
        for _ in (0_u64..).take_while(|n| writeln!(keys, "key-{n}").is_ok()) {}
        let exit = client.wait().expect("reap the client");
        assert!(!exit.success(), "the client fails when its agent is killed");
    })
}

#[test]
fn agent_killed_while_publishing_rejoins_with_same_name_and_address() {
    let mut agents = loopback_mesh(&["a", "b", "c"]);
    let victim = agents.remove(2);
    let (addr, first_generation) =
        (victim.mesh(), victim.status().unwrap()["boot"].as_u64().unwrap());
    let publisher = publish_forever(&victim);
    wait_until("its records are applied", TIMEOUT, || {
        agents.iter().all(|agent| {
            let streams = agent.status().map(|mut status| status["streams"].take());
            let enough = |s: &Value| s["peer"] == "c" && s["applied"].as_u64() > Some(20_000);
            streams.is_ok_and(|s| s.as_array().is_some_and(|all| all.iter().any(enough)))
        })
    });
    let spec = victim.kill().with("--bind", addr);
    publisher.join().expect("the client exits with an error");
    publish_on_all(&agents, "meanwhile", 500);

    agents.push(Agent::start(spec));
    wait_for_agreement(&agents);
    let second_generation = agents[2].status().unwrap()["boot"].as_u64().unwrap();
    assert!(second_generation > first_generation, "{second_generation} after {first_generation}");
    publish_on_all(&agents, "after", 500);
    // Records that only the killed process had are lost. Any record that reached one peer reaches
    // all.
    wait_for_vector(&agents, TIMEOUT, |vector| {
        let streams_of =
            |name: &'static str| vector.iter().filter(move |((peer, _), _)| peer == name);
        let generations: Vec<(u64, u64)> =
            streams_of("c").map(|((_, generation), &applied)| (*generation, applied)).collect();
        let others: u64 =
            ["a", "b"].into_iter().flat_map(streams_of).map(|(_, applied)| applied).sum();
        // The first generation's stream is forgotten once all peers have applied it.
        let (old, new) = generations.split_at(generations.len().saturating_sub(1));
        others == 4 * 500
            && matches!(new, [(generation, 500)] if *generation == second_generation)
            && matches!(old, [] | [_])
            && old
                .iter()
                .all(|&(generation, applied)| generation == first_generation && applied > 20_000)
    });
}

#[test]
fn agents_with_a_duplicate_name_both_warn() {
    let other = Agent::start(loopback_agent("other"));
    let twin = || Agent::start(loopback_agent("twin").with("--seed", other.mesh()));
    let (first, second) = (twin(), twin());
    wait_until("each warns about the other", TIMEOUT, || {
        has_warning(&first, &second.mesh().to_string())
            && has_warning(&second, &first.mesh().to_string())
    });
}

#[test]
fn terminated_agent_leaves_in_time_and_its_records_are_applied() {
    let mut agents = loopback_mesh(&["a", "b", "c"]);
    let leaver = agents.remove(2);
    publish(&leaver, "last", 1_000);
    let exit = leaver.terminate(LEAVE_TIMEOUT);
    assert_eq!(exit.code(), Some(0));
    wait_until("the others see it as left", TIMEOUT, || {
        agents.iter().all(|agent| {
            let left = names_in_state(agent, "left");
            left.is_some_and(|left| left.contains("c")) && agent.alive() == 2
        })
    });
    // Check the applied counter, because the stream itself is soon forgotten.
    wait_until("its records are applied", TIMEOUT, || {
        let applied = |agent: &Agent| agent.metric("weft_records_applied_total");
        agents.iter().all(|agent| applied(agent).is_ok_and(|records| records >= 1_000.0))
    });
}

#[test]
fn unresolvable_seed_is_only_a_warning() {
    // The resolver rejects a label over 63 bytes without sending a query.
    let seed = format!("{}.invalid:7946", "x".repeat(64));
    let agent = Agent::start(loopback_agent("lonely").with("--seed", &seed));
    wait_until("the agent warns", TIMEOUT, || has_warning(&agent, "does not resolve"));
    publish(&agent, "key", 10);
    wait_until("the records are published", TIMEOUT, || {
        agent.status().is_ok_and(|status| status["head"] == 10)
    });
}

#[test]
fn agent_survives_a_closed_stderr() {
    let observer = loopback_mesh(&["a"]).remove(0);
    let mut command = Command::new(WEFT);
    command.args(["agent", "--name", "p", "--bind", "127.0.0.1:0", "--http", "off", "--seed"]);
    command.arg(observer.mesh().to_string()).stdin(Stdio::null()).stdout(Stdio::null());
    let mut unread = command.stderr(Stdio::piped()).spawn().expect("run the binary");
    drop(unread.stderr.take());
    wait_until("the agent joins", TIMEOUT, || observer.alive() == 2);
    signal(&unread, libc::SIGTERM);
    let exit = unread.wait().expect("reap the agent");
    assert_eq!(exit.code(), Some(0));
    wait_until("the agent has left", TIMEOUT, || {
        names_in_state(&observer, "left").is_some_and(|names| names.contains("p"))
    });
}

/// Shrinks a pipe to the minimum capacity, and returns that capacity.
#[cfg(target_os = "linux")]
fn shrink(pipe: &ChildStderr) -> usize {
    // SAFETY: the descriptor is open, and `F_SETPIPE_SZ` takes an integer.
    let bytes = unsafe { libc::fcntl(pipe.as_raw_fd(), libc::F_SETPIPE_SZ, 1) };
    usize::try_from(bytes).unwrap_or_else(|_| panic!("{}", std::io::Error::last_os_error()))
}

/// Returns the number of unread bytes in a pipe.
fn unread_bytes(pipe: &ChildStderr) -> usize {
    let mut bytes: libc::c_int = 0;
    // SAFETY: the descriptor is open, and `FIONREAD` writes one `c_int`.
    let result = unsafe { libc::ioctl(pipe.as_raw_fd(), libc::FIONREAD, &raw mut bytes) };
    assert_eq!(result, 0, "{}", std::io::Error::last_os_error());
    usize::try_from(bytes).expect("a length")
}

#[test]
#[cfg(target_os = "linux")]
fn agent_keeps_working_and_leaves_while_stderr_is_blocked() {
    /// Smaller than one log line, and far smaller than the output on leaving.
    const LINE_BYTES: usize = 128;
    let observer = loopback_mesh(&["a"]).remove(0);
    let spec = loopback_agent("p").with("--seed", observer.mesh());
    let mut blocked = spec.command().spawn().expect("run the binary");
    let log = blocked.stderr.take().expect("stderr is piped");
    let capacity = shrink(&log);
    wait_until("the agent joins", TIMEOUT, || observer.alive() == 2);
    wait_until("the pipe is full", TIMEOUT, || {
        // Each SIGHUP logs a line.
        signal(&blocked, libc::SIGHUP);
        unread_bytes(&log) > capacity - LINE_BYTES
    });
    publish(&observer, "key", 1_000);
    let confirmed = || observer.metric("weft_outstanding_bytes").is_ok_and(|bytes| bytes == 0.0);
    wait_until("the agent confirms all records", TIMEOUT, confirmed);
    signal(&blocked, libc::SIGTERM);
    let mut exit = None;
    wait_until("the agent exits", TIMEOUT, || {
        exit = blocked.try_wait().expect("poll the agent");
        exit.is_some()
    });
    assert_eq!(exit.and_then(|status| status.code()), Some(0));
    wait_until("the agent has left", TIMEOUT, || {
        names_in_state(&observer, "left").is_some_and(|names| names.contains("p"))
    });
    drop(log);
}

#[test]
fn unresponsive_seeds_are_logged() {
    let silent = std::net::UdpSocket::bind("127.0.0.1:0").expect("a free port");
    let seed = silent.local_addr().expect("an address");
    let agent = Agent::start(loopback_agent("a").with("--seed", seed));
    wait_until("the warning is logged", TIMEOUT, || agent.log().contains("no seed answers"));
}

#[test]
fn leaving_with_unconfirmed_records_is_logged() {
    let mut agents = loopback_mesh(&["leaver", "killed"]);
    let _ = agents.remove(1).kill();
    let leaver = agents.remove(0);
    publish(&leaver, "key", 1);
    leaver.signal(libc::SIGTERM);
    wait_until("the warning is logged", TIMEOUT, || {
        leaver.log().contains("no peer confirmed the last records")
    });
}
