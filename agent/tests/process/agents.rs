//! Harness for `weft agent` processes, on loopback or on the hosts of a [`crate::netns`] network.
//!
//! An [`Agent`] can be queried, paused, resumed and killed, and is killed on drop. Its addresses
//! are parsed from its startup log line (`peer started … addr=ADDR http=ADDR`), so every agent can
//! bind port 0 and tests can run concurrently.

use std::collections::VecDeque;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Child, ChildStderr, Command, ExitStatus, Stdio};
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};

use rustix::process::{Resource, Rlimit, setrlimit};
use serde_json::Value;
use weft_test_support::faketime;

#[cfg(target_os = "linux")]
use crate::netns::{Host, in_namespace};

/// Time allowed for an agent to log its addresses, on a machine that is busy with other tests.
const START_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout of an admin request.
const HTTP_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of trailing log lines that are printed when a test fails.
const LOG_LINES_MAX: usize = 200;
/// Marks the line that an agent logs once all of its sockets are bound.
const STARTED: &str = " peer started ";
/// Response size limit. The status of a 20-member mesh is about 10 kB.
const RESPONSE_BYTES_MAX: u64 = 16 << 20;

/// An agent's command line and environment. Reusable, to restart the agent after a kill.
#[derive(Clone, Debug)]
pub(crate) struct AgentSpec {
    bin: PathBuf,
    args: Vec<String>,
    env: Vec<(String, String)>,
    namespace: Option<String>,
    /// The soft and hard limits on open files.
    open_files: Option<(u64, u64)>,
}

impl AgentSpec {
    /// Describes `bin agent ARGS…`. Unless `args` has `--http`, the admin API gets a free loopback
    /// port.
    pub(crate) fn new<S: Into<String>>(
        bin: impl Into<PathBuf>,
        args: impl IntoIterator<Item = S>,
    ) -> Self {
        let mut args: Vec<String> = args.into_iter().map(Into::into).collect();
        if !args.iter().any(|arg| arg == "--http" || arg.starts_with("--http=")) {
            args.extend(["--http".to_owned(), "127.0.0.1:0".to_owned()]);
        }
        Self { bin: bin.into(), args, env: Vec::new(), namespace: None, open_files: None }
    }

    /// Runs the agent in the network namespace of `host`.
    #[must_use]
    #[cfg(target_os = "linux")]
    pub(crate) fn on(mut self, host: &Host) -> Self {
        self.namespace = Some(host.namespace().to_owned());
        self
    }

    /// Starts the agent with these limits on open files.
    #[must_use]
    pub(crate) fn open_files(mut self, soft: u64, hard: u64) -> Self {
        self.open_files = Some((soft, hard));
        self
    }

    /// Adds environment variables.
    #[must_use]
    pub(crate) fn env(mut self, variables: impl IntoIterator<Item = (String, String)>) -> Self {
        self.env.extend(variables);
        self
    }

    /// Sets the value of `flag`, replacing any previous value.
    #[must_use]
    pub(crate) fn with(mut self, flag: &str, value: impl ToString) -> Self {
        match self.args.iter().position(|arg| arg == flag) {
            Some(index) if index + 1 < self.args.len() => self.args[index + 1] = value.to_string(),
            _ => self.args.extend([flag.to_owned(), value.to_string()]),
        }
        self
    }

    /// Returns a command that runs the binary in the agent's network namespace.
    fn program(&self) -> Command {
        let mut command = match &self.namespace {
            Some(namespace) => {
                let mut ip = Command::new("ip");
                // `ip` execs the agent, so the child's process ID is the agent's.
                ip.args(["netns", "exec", namespace]).arg(&self.bin);
                ip
            }
            None => Command::new(&self.bin),
        };
        // Isolate the agent from settings in the test runner's environment.
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("WEFT_") {
                command.env_remove(name);
            }
        }
        command
    }

    /// Returns the command that runs the agent, with stderr piped.
    pub(crate) fn command(&self) -> Command {
        let mut command = self.program();
        if let Some((soft, hard)) = self.open_files {
            let limit = Rlimit { current: Some(soft), maximum: Some(hard) };
            // SAFETY: the closure makes one system call and does not allocate.
            unsafe { command.pre_exec(move || Ok(setrlimit(Resource::Nofile, limit)?)) };
        }
        command.envs(self.env.iter().cloned());
        command.env("NO_COLOR", "1").arg("agent").args(&self.args);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
        command
    }
}

/// State collected from an agent's stderr.
#[derive(Debug, Default)]
struct Log {
    mesh: Option<SocketAddr>,
    http: Option<SocketAddr>,
    tail: VecDeque<String>,
    closed: bool,
}

/// A running agent.
#[derive(Debug)]
pub(crate) struct Agent {
    spec: AgentSpec,
    child: Child,
    mesh: SocketAddr,
    http: SocketAddr,
    log: Arc<(Mutex<Log>, Condvar)>,
}

impl Agent {
    /// Starts an agent and waits until it listens.
    ///
    /// Panics with the agent's log on timeout.
    pub(crate) fn start(spec: AgentSpec) -> Self {
        let mut command = spec.command();
        let mut child = command.spawn().unwrap_or_else(|e| panic!("{command:?}: {e}"));
        let stderr = child.stderr.take().expect("stderr is piped");
        let log = Arc::<(Mutex<Log>, Condvar)>::default();
        let writer = Arc::clone(&log);
        std::thread::spawn(move || read_log(stderr, &writer));

        let (state, changed) = &*log;
        let waiting = |log: &mut Log| !log.closed && (log.mesh.is_none() || log.http.is_none());
        let guard = state.lock().expect("lock is not poisoned");
        let (guard, _) = changed
            .wait_timeout_while(guard, START_TIMEOUT, waiting)
            .expect("lock is not poisoned");
        let found = guard.mesh.zip(guard.http);
        let tail: Vec<&str> = guard.tail.iter().map(String::as_str).collect();
        let Some((mesh, http)) = found else {
            let _ = child.kill();
            let _ = child.wait();
            panic!("{command:?} did not start listening; log:\n{}", tail.join("\n"));
        };
        drop(guard);
        Self { spec, child, mesh, http, log }
    }

    pub(crate) fn spec(&self) -> &AgentSpec {
        &self.spec
    }

    /// Returns a command that runs the agent's binary in its network namespace, as its client.
    pub(crate) fn client(&self) -> Command {
        let mut command = self.spec.program();
        command.env("WEFT_AGENT", self.http.to_string());
        command
    }

    /// Returns the address for mesh traffic.
    pub(crate) fn mesh(&self) -> SocketAddr {
        self.mesh
    }

    /// Returns the address of the admin API, within the agent's network namespace.
    pub(crate) fn http(&self) -> SocketAddr {
        self.http
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns the response to `GET /v1/status`.
    pub(crate) fn status(&self) -> io::Result<Value> {
        json(&self.get("/v1/status")?)
    }

    /// Returns the member list from `GET /v1/members`.
    pub(crate) fn members(&self) -> io::Result<Vec<Value>> {
        match json(&self.get("/v1/members")?)?["members"].take() {
            Value::Array(members) => Ok(members),
            other => Err(invalid(format!("members is not a list: {other}"))),
        }
    }

    /// Returns the number of alive members, including this agent, or 0 if the request fails.
    pub(crate) fn alive(&self) -> usize {
        self.members()
            .map_or(0, |members| members.iter().filter(|member| member["state"] == "alive").count())
    }

    /// Invalidates `keys` through `POST /v1/invalidate`.
    pub(crate) fn invalidate(&self, namespace: &str, keys: &[&str]) -> io::Result<Value> {
        let body = serde_json::json!({ "namespace": namespace, "keys": keys }).to_string();
        json(&self.request("POST", "/v1/invalidate", &body)?)
    }

    /// Sums the samples of a metric. `prefix` is its name, optionally followed by labels.
    pub(crate) fn metric(&self, prefix: &str) -> io::Result<f64> {
        let body = self.get("/metrics")?;
        let rest = |line: &'_ str| line.strip_prefix(prefix).map(str::to_owned);
        let values: Vec<f64> = body
            .lines()
            .filter_map(rest)
            .filter(|rest| rest.starts_with(['{', ' ']))
            .filter_map(|rest| rest.rsplit(' ').next()?.parse().ok())
            .collect();
        if values.is_empty() {
            return Err(invalid(format!("no metric {prefix}")));
        }
        Ok(values.iter().sum())
    }

    /// Returns the body of a successful GET request.
    pub(crate) fn get(&self, path: &str) -> io::Result<String> {
        self.request("GET", path, "")
    }

    /// Like [`Agent::get`], but over TCP and without a bearer token.
    pub(crate) fn get_unauthenticated(&self, path: &str) -> io::Result<String> {
        let mut stream = TcpStream::connect_timeout(&self.http, HTTP_TIMEOUT)?;
        stream.set_read_timeout(Some(HTTP_TIMEOUT))?;
        self.send_request(&mut stream, "GET", path, "")
    }

    /// Returns the verdict of `GET /health`, after checking that the HTTP status agrees with it.
    pub(crate) fn health(&self) -> Value {
        let (is_ok, body) = match self.get("/health").map_err(|error| error.to_string()) {
            Ok(body) => (true, body),
            Err(error) => (false, error.trim_start_matches("GET /health: 503: ").to_owned()),
        };
        let health = json(&body).expect("a verdict");
        assert_eq!(is_ok, health["status"] != "unhealthy", "{health}");
        health
    }

    /// Sends a GET request and returns a reader for the streaming response body.
    pub(crate) fn stream(&self, path: &str, headers: &str) -> io::Result<BufReader<UnixStream>> {
        let mut stream = self.connect()?;
        write!(stream, "GET {path} HTTP/1.0\r\nHost: {}\r\n{headers}\r\n", self.http)?;
        let mut lines = BufReader::new(stream);
        let mut line = String::new();
        while lines.read_line(&mut line)? > 2 {
            line.clear();
        }
        Ok(lines)
    }

    /// Returns the body of a successful request, or an error with the status and the body.
    pub(crate) fn request(&self, method: &str, path: &str, body: &str) -> io::Result<String> {
        self.send_request(&mut self.connect()?, method, path, body)
    }

    fn connect(&self) -> io::Result<UnixStream> {
        // Use the agent's Unix socket, because mutating requests over TCP need a token.
        let connect = || weft_test_support::admin_socket::connect(self.http);
        let stream = match &self.spec.namespace {
            #[cfg(target_os = "linux")]
            Some(namespace) => in_namespace(namespace, connect)?,
            _ => connect()?,
        };
        stream.set_read_timeout(Some(HTTP_TIMEOUT))?;
        stream.set_write_timeout(Some(HTTP_TIMEOUT))?;
        Ok(stream)
    }

    fn send_request(
        &self,
        stream: &mut (impl io::Read + io::Write),
        method: &str,
        path: &str,
        body: &str,
    ) -> io::Result<String> {
        // With HTTP/1.0, the response is not chunked and ends when the connection closes.
        write!(
            stream,
            "{method} {path} HTTP/1.0\r\nHost: {}\r\nContent-Type: application/json\r\n\
             Content-Length: {}\r\n\r\n{body}",
            self.http,
            body.len()
        )?;
        let mut response = String::new();
        stream.take(RESPONSE_BYTES_MAX).read_to_string(&mut response)?;
        let (head, body) = response
            .split_once("\r\n\r\n")
            .ok_or_else(|| invalid(format!("not an HTTP response: {response:?}")))?;
        let status = head.split(' ').nth(1).unwrap_or_default();
        if !status.starts_with('2') {
            return Err(invalid(format!("{method} {path}: {status}: {body}")));
        }
        Ok(body.to_owned())
    }

    /// Pauses the process with SIGSTOP.
    pub(crate) fn pause(&self) {
        weft_test_support::servers::pause(&self.child);
    }

    /// Resumes the process with SIGCONT.
    pub(crate) fn resume(&self) {
        self.signal(libc::SIGCONT);
    }

    /// Sends SIGTERM and waits for the process to exit.
    ///
    /// Panics with the agent's log on timeout.
    pub(crate) fn terminate(self, timeout: Duration) -> ExitStatus {
        self.signal(libc::SIGTERM);
        self.wait_for_exit(timeout)
    }

    /// Waits for the process to exit.
    ///
    /// Panics with the agent's log on timeout.
    pub(crate) fn wait_for_exit(mut self, timeout: Duration) -> ExitStatus {
        let start = Instant::now();
        loop {
            if let Some(status) = self.child.try_wait().expect("poll the child") {
                return status;
            }
            assert!(start.elapsed() < timeout, "still running after {timeout:?}:\n{}", self.log());
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Kills the process with SIGKILL and returns its spec, for a restart.
    pub(crate) fn kill(mut self) -> AgentSpec {
        self.kill_and_reap();
        self.spec.clone()
    }

    /// Returns the last lines of the log.
    pub(crate) fn log(&self) -> String {
        let log = self.log.0.lock().expect("lock is not poisoned");
        log.tail.iter().map(|line| format!("{line}\n")).collect()
    }

    pub(crate) fn signal(&self, number: i32) {
        signal(&self.child, number);
    }

    fn kill_and_reap(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if self.spec.env.iter().any(|(name, value)| (&**name, &**value) == faketime::PRELOAD) {
            faketime::clean_up(self.child.id());
        }
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        self.kill_and_reap();
        if std::thread::panicking() {
            eprintln!("--- log of {:?}\n{}", self.spec.args, self.log());
        }
    }
}

/// Polling interval. The admin API responds in well under a millisecond.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Sends a signal to a child process that has not been reaped.
pub(crate) fn signal(child: &Child, number: i32) {
    let pid = i32::try_from(child.id()).expect("process ids are positive i32");
    // SAFETY: `kill` takes no pointers. The child has not been reaped, so its ID was not reused.
    let result = unsafe { libc::kill(pid, number) };
    assert_eq!(result, 0, "signal {number} to {pid}: {}", io::Error::last_os_error());
}

/// Reads the log until the agent closes it.
fn read_log(stderr: ChildStderr, log: &(Mutex<Log>, Condvar)) {
    let (state, changed) = log;
    for line in BufReader::new(stderr).lines().map_while(Result::ok) {
        let mut log = state.lock().expect("lock is not poisoned");
        if line.contains(STARTED) {
            log.mesh = log.mesh.or_else(|| address_after(&line, " addr="));
            log.http = log.http.or_else(|| address_after(&line, " http="));
        }
        if log.tail.len() == LOG_LINES_MAX {
            log.tail.pop_front();
        }
        log.tail.push_back(line);
        changed.notify_all();
    }
    state.lock().expect("lock is not poisoned").closed = true;
    changed.notify_all();
}

/// Parses the address in a field of a log line. The value may be quoted.
fn address_after(line: &str, field: &str) -> Option<SocketAddr> {
    let (_, rest) = line.split_once(field)?;
    let rest = rest.trim_start_matches('"');
    let end = rest.find(|c: char| !(c.is_ascii_hexdigit() || ".:[]%".contains(c)));
    rest[..end.unwrap_or(rest.len())].parse().ok()
}

fn json(body: &str) -> io::Result<Value> {
    serde_json::from_str(body).map_err(|e| invalid(format!("{e}: {body:?}")))
}

fn invalid(message: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}

/// Returns whether a process exists and is not a zombie.
pub(crate) fn is_running(pid: impl std::fmt::Display) -> bool {
    if cfg!(target_os = "linux") {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"));
        return stat.is_ok_and(|stat| !stat.contains(") Z "));
    }
    let ps = Command::new("ps").args(["-o", "stat=", "-p", &pid.to_string()]).output();
    ps.expect("run ps").stdout.trim_ascii().first().is_some_and(|&state| state != b'Z')
}
