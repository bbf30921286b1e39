//! Priorities for systemd's journal, received on a socket of the test's own. The suite `systemd`
//! checks that the real journal understands them.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::Child;

use crate::agents::AgentSpec;
use crate::support::{TIMEOUT, loopback_agent};

/// An agent whose stderr is a stream socket, as under systemd.
struct Service {
    child: Child,
    stderr: BufReader<UnixStream>,
}

impl Service {
    /// Unless `is_journal`, the variable is inherited from a parent that has redirected stderr.
    fn start(spec: &AgentSpec, is_journal: bool) -> Self {
        let (ours, theirs) = UnixStream::pair().expect("create the sockets");
        ours.set_read_timeout(Some(TIMEOUT)).expect("set the timeout");
        let stat = rustix::fs::fstat(if is_journal { &theirs } else { &ours }).expect("stat");
        let mut command = spec.command();
        command.env("JOURNAL_STREAM", format!("{}:{}", stat.st_dev, stat.st_ino));
        let child = command.stderr(OwnedFd::from(theirs)).spawn().expect("start the agent");
        Self { child, stderr: BufReader::new(ours) }
    }

    /// Returns the next line that contains `text`.
    fn line(&mut self, text: &str) -> String {
        let mut lines = (&mut self.stderr).lines().map_while(Result::ok);
        lines.find(|line| line.contains(text)).unwrap_or_else(|| panic!("no line has {text:?}"))
    }

    fn reload(&self) {
        let pid = rustix::process::Pid::from_child(&self.child);
        rustix::process::kill_process(pid, rustix::process::Signal::HUP).expect("send SIGHUP");
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        drop((self.child.kill(), self.child.wait()));
    }
}

#[test]
fn journal_gets_the_priority_of_each_level_in_both_formats() {
    for format in ["text", "json"] {
        let file = tempfile::NamedTempFile::new().unwrap();
        let spec = loopback_agent("a").with("--config", file.path().display());
        let mut agent = Service::start(&spec.with("--log-format", format), true);
        let mut lines = vec![("<6>", agent.line("peer started"))];
        for (setting, priority, text) in
            [("zone = 'z'", "<4>", "restart the agent"), ("zone = 1", "<3>", "not reloaded")]
        {
            fs::write(&file, setting).unwrap();
            agent.reload();
            lines.push((priority, agent.line(text)));
        }
        for (priority, line) in lines {
            let entry = line.strip_prefix(priority).unwrap_or_else(|| panic!("{line}"));
            assert_eq!(serde_json::from_str::<serde_json::Value>(entry).is_ok(), format == "json");
        }
    }
}

#[test]
fn journal_priority_cannot_be_forged_by_logged_text() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("odd\n<0>forged");
    fs::write(&file, "").unwrap();
    let spec = loopback_agent("a").with("--config", file.display());
    let mut agent = Service::start(&spec, true);
    agent.line("peer started");
    fs::write(&file, "zone = 1").unwrap();
    agent.reload();
    // The same file is a fatal error at startup.
    for mut agent in [agent, Service::start(&spec, true)] {
        let lines = [agent.line("odd"), agent.line("zone must be a string")];
        assert!(lines[0].starts_with("<3>") && lines[1].starts_with("<3><0>forged"), "{lines:?}");
    }
}

#[test]
fn journal_priorities_are_omitted_if_stderr_is_redirected() {
    let line = Service::start(&loopback_agent("a"), false).line("peer started");
    assert!(line.starts_with(|c: char| c.is_ascii_digit()), "{line}");
    let line = Service::start(&loopback_agent("a").with("--log", "loud"), false).line("loud");
    assert!(line.starts_with("weft: "), "{line}");
}
