//! The systemd watchdog and status messages, received on a socket of the test's own.

use std::os::unix::net::UnixDatagram;
use std::{fs, io, ptr};

use tempfile::TempDir;
use weft_test_support::wait_until;

use crate::agents::{Agent, AgentSpec};
use crate::support::{TIMEOUT, loopback_agent, wait_for_agreement, weft_at};

const PING: &str = "WATCHDOG=1";

/// The receiving end of an agent's `NOTIFY_SOCKET`.
struct Supervisor {
    socket: UnixDatagram,
    dir: TempDir,
}

impl Supervisor {
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let socket = UnixDatagram::bind(dir.path().join("notify")).expect("bind");
        socket.set_nonblocking(true).expect("set the mode");
        Self { socket, dir }
    }

    /// Describes an agent without a watchdog.
    fn unwatched_agent(&self) -> AgentSpec {
        self.agent().env([("WATCHDOG_PID".to_owned(), std::process::id().to_string())])
    }

    /// Describes an agent that pings five times a second.
    fn agent(&self) -> AgentSpec {
        let socket = self.dir.path().join("notify").display().to_string();
        let variables = [("NOTIFY_SOCKET", socket), ("WATCHDOG_USEC", "600000".to_owned())];
        loopback_agent("dog").env(variables.map(|(name, value)| (name.to_owned(), value)))
    }

    /// Returns the messages that have arrived since the last call.
    fn messages(&self) -> Vec<String> {
        let mut buffer = [0; 4_096];
        let receive = || {
            let length = self.socket.recv(&mut buffer).ok()?;
            Some(String::from_utf8_lossy(&buffer[..length]).into_owned())
        };
        std::iter::from_fn(receive).collect()
    }

    /// Returns the messages up to and including one that starts with `prefix`.
    fn wait_for(&self, prefix: &str) -> Vec<String> {
        let mut messages = Vec::new();
        wait_until(prefix, TIMEOUT, || {
            messages.extend(self.messages());
            messages.iter().any(|message| message.starts_with(prefix))
        });
        messages
    }
}

/// Stops one thread of a child process until dropped. A signal would stop all of its threads.
struct StoppedThread(libc::pid_t);

impl StoppedThread {
    fn new(agent: &Agent, name: &str) -> Self {
        let tasks = fs::read_dir(format!("/proc/{}/task", agent.pid())).expect("list the threads");
        let has_name = |task: &fs::DirEntry| {
            fs::read_to_string(task.path().join("comm")).is_ok_and(|comm| comm.trim() == name)
        };
        let task = tasks.flatten().find(has_name).expect("the thread exists");
        let id: libc::pid_t = task.file_name().to_string_lossy().parse().expect("a thread ID");
        let null = ptr::null_mut::<libc::c_void>();
        // SAFETY: these requests access no memory, and `waitpid` accepts a null status.
        let is_stopped = unsafe {
            libc::ptrace(libc::PTRACE_SEIZE, id, null, null) == 0
                && libc::ptrace(libc::PTRACE_INTERRUPT, id, null, null) == 0
                && libc::waitpid(id, ptr::null_mut(), libc::__WALL) == id
        };
        assert!(is_stopped, "this test needs ptrace: {}", io::Error::last_os_error());
        Self(id)
    }
}

impl Drop for StoppedThread {
    fn drop(&mut self) {
        let null = ptr::null_mut::<libc::c_void>();
        // SAFETY: this request accesses no memory.
        unsafe { libc::ptrace(libc::PTRACE_DETACH, self.0, null, null) };
    }
}

#[test]
fn watchdog_pings_only_while_the_event_loop_responds() {
    let supervisor = Supervisor::new();
    let agent = Agent::start(supervisor.agent());
    supervisor.wait_for(PING);
    supervisor.wait_for(PING);

    let stopped = StoppedThread::new(&agent, "weft-dog");
    wait_until("the agent notices the stall", TIMEOUT, || {
        supervisor.messages();
        agent.get("/livez").is_err()
    });
    supervisor.messages();
    // This request waits for the loop for five ping intervals.
    let health = agent.health();
    assert_eq!(health["findings"][0]["code"], "loop_stalled", "{health}");
    assert_eq!(supervisor.messages(), [""; 0]);

    drop(stopped);
    supervisor.wait_for(PING);
}

#[test]
fn watchdog_of_another_process_is_ignored_and_other_messages_are_sent() {
    let supervisor = Supervisor::new();
    let file = supervisor.dir.path().join("weft.toml");
    fs::write(&file, "").unwrap();
    let agent = Agent::start(supervisor.unwatched_agent().with("--config", file.display()));
    let mut messages = supervisor.wait_for("READY=1");
    for text in ["zone = 1", "zone = \"z\"", ""] {
        fs::write(&file, text).unwrap();
        agent.signal(libc::SIGHUP);
        messages.extend(supervisor.wait_for("STATUS="));
    }
    assert_eq!(weft_at(agent.http(), &["leave"]).0, 0);
    messages.extend(supervisor.messages());
    let failure = format!(
        "STATUS=configuration not reloaded: {}:1: zone must be a string, not an integer",
        file.display()
    );
    let restart = "STATUS=restart required for zone";
    assert_eq!(messages, ["READY=1", &failure, restart, "STATUS=", "STOPPING=1"]);
}

#[test]
fn start_timeout_is_extended_while_the_agent_waits_for_members() {
    let supervisor = Supervisor::new();
    let agent = Agent::start(supervisor.unwatched_agent().with("--min-members", 2));
    let mut messages = supervisor.wait_for("STATUS=not ready: ");
    messages.extend(supervisor.wait_for("EXTEND_TIMEOUT_USEC="));
    assert!(messages.concat().contains("1 of 2") && !messages.concat().contains("READY=1"));
    let _other = Agent::start(loopback_agent("other").with("--seed", agent.mesh()));
    assert!(supervisor.wait_for("READY=1").ends_with(&["STATUS=".into(), "READY=1".into()]));
}

#[test]
fn readiness_and_reloads_keep_each_others_status() {
    let supervisor = Supervisor::new();
    let file = supervisor.dir.path().join("weft.toml");
    fs::write(&file, "").unwrap();
    let spec = supervisor.unwatched_agent().with("--config", file.display());
    let agent = Agent::start(spec.with("--min-members", 2));
    supervisor.wait_for("STATUS=not ready: ");
    fs::write(&file, "zone = \"z\"").unwrap();
    agent.signal(libc::SIGHUP);
    supervisor.wait_for("STATUS=restart required for zone; not ready: ");
    let _other = Agent::start(loopback_agent("other").with("--seed", agent.mesh()));
    let last = ["STATUS=restart required for zone".into(), "READY=1".into()];
    assert!(supervisor.wait_for("READY=1").ends_with(&last));
}

#[test]
fn requested_leave_is_no_failure_to_systemd() {
    let supervisor = Supervisor::new();
    for (spec, code) in [(loopback_agent("plain"), 4), (supervisor.unwatched_agent(), 0)] {
        let other = Agent::start(loopback_agent("other"));
        let agents = [Agent::start(spec.with("--seed", other.mesh())), other];
        wait_for_agreement(&agents);
        let [agent, other] = agents;
        other.pause();
        agent.invalidate("users", &["1"]).unwrap();
        supervisor.messages();
        let (client_code, _, stderr) = weft_at(agent.http(), &["leave"]);
        assert!(client_code == 4 && stderr.contains("no peer has confirmed"), "{stderr}");
        wait_until("the loss is logged", TIMEOUT, || agent.log().contains("no peer has confirmed"));
        assert_eq!(agent.wait_for_exit(TIMEOUT).code(), Some(code));
    }
}
