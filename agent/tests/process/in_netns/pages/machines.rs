//! Three hosts, each with its own network, host name, `/etc`, `/run`, `/var/lib` and home.

use std::fs::{self, Permissions};
use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Output, Stdio};

use tempfile::{NamedTempFile, TempDir};
use weft_test_support::wait_until;

use super::super::tutorial::masked;
use super::page::{Block, Step};
use crate::netns::{Host, Net};
use crate::support::{TIMEOUT, WEFT};

pub(super) const NAMES: [&str; 3] = ["a", "b", "c"];

/// Mounts a host's directories, and keeps its namespaces alive until stdin closes. The binary is
/// mounted too, because other users may be unable to reach the checkout.
const BOOT: &str = r#"
umask 022
mkdir -p etc/ssl/certs run/bin var/lib home
cp /etc/ssl/certs/ca-certificates.crt etc/ssl/certs
printf 'root:x:0:0::/:/bin/sh\n' > etc/passwd
printf 'root:x:0:\n' > etc/group
echo 'hosts: files' > etc/nsswitch.conf
echo "$HOSTS" > etc/hosts
hostname "$NAME"
touch run/bin/weft
mount -n --bind "$BINARY" run/bin/weft
for dir in run var/lib etc; do mount -n --rbind "$dir" "/$dir"; done
echo up
exec cat
"#;

/// Makes `redis-cli` print as it does in a terminal, and fail on an error reply.
const PROFILE: &str = r#"umask 022; redis-cli() { command redis-cli -e --no-raw "$@"; }"#;

pub(super) struct Machines {
    /// The running agents, each with the name of its host.
    agents: Vec<(&'static str, Background)>,
    hosts: Vec<Machine>,
    _net: Net,
}

pub(super) struct Machine {
    keeper: Child,
    root: TempDir,
}

/// A command in a terminal of its own. It is killed on drop.
pub(super) struct Background {
    child: Child,
    output: NamedTempFile,
}

impl Machines {
    pub(super) fn new() -> Self {
        let net = Net::new(NAMES.len());
        let named = || NAMES.into_iter().zip(net.hosts());
        let hosts = named().map(|(own, host)| {
            // Debian resolves a host's own name to this loopback address.
            let others = named().filter(|(name, _)| *name != own);
            let others = Vec::from_iter(others.map(|(name, host)| format!("{} {name}", host.ip)));
            Machine::boot(host, own, &format!("127.0.1.1 {own}\n{}", others.join("\n")))
        });
        Self { agents: Vec::new(), hosts: hosts.collect(), _net: net }
    }

    pub(super) fn on(&self, name: &str) -> &Machine {
        &self.hosts[NAMES.iter().position(|it| *it == name).expect("a known host")]
    }

    /// Runs the commands of a block in order. Agents keep running.
    pub(super) fn run(&mut self, block: &Block) {
        block.steps().iter().for_each(|step| self.step(step));
    }

    /// Runs a command on the hosts that its comment names, all at once.
    pub(super) fn step(&mut self, Step { command, comment, output }: &Step) {
        let place = comment.strip_prefix("on ").and_then(|rest| rest.split([',', ';']).next());
        let place = place.unwrap_or("a");
        let names =
            Vec::from_iter(NAMES.into_iter().filter(|it| [it, "each host"].contains(&place)));
        assert!(!names.is_empty(), "unknown host in `# {comment}`");
        if command.starts_with("weft agent ") {
            for name in names {
                let agent = self.on(name).start(command.trim_end_matches('&'), "peer started");
                self.agents.push((name, agent));
            }
            return;
        }
        std::thread::scope(|scope| {
            for host in names.iter().map(|name| self.on(name)) {
                scope.spawn(move || match output.as_str() {
                    "" => drop(host.run(command)),
                    expected => host.wait_for_output(command, expected),
                });
            }
        });
        if let Some((_, rest)) = comment.split_once("copy ") {
            let file = rest.strip_suffix(" to each host").expect("a known destination");
            for name in NAMES.into_iter().filter(|name| *name != place) {
                fs::copy(self.on(place).path(file), self.on(name).path(file)).expect("copy");
            }
        }
    }

    /// Writes a block on each host to the file that its first line names, as `# PATH` or
    /// `# Add to PATH`.
    pub(super) fn write(&self, block: &Block) {
        let title = block.text.lines().next().and_then(|line| line.rsplit_once(' '));
        let (verb, path) = title.expect("a comment with a path");
        let redirect = if verb == "# Add to" { ">>" } else { ">" };
        self.run_on_each(&format!("cat {redirect} {path} << 'END'\n{}END", block.text));
    }

    pub(super) fn run_on_each(&self, command: &str) {
        for host in &self.hosts {
            host.run(command);
        }
    }

    pub(super) fn wait_for_mesh(&self) {
        self.run_on_each("weft wait --members 3 --ready --timeout 30s");
    }

    pub(super) fn kill_agents(&mut self, names: &[&str]) {
        self.agents.retain(|(name, _)| !names.contains(name));
    }
}

impl Machine {
    fn boot(host: &Host, name: &str, hosts_file: &str) -> Self {
        let root = tempfile::tempdir().expect("a directory");
        fs::set_permissions(root.path(), Permissions::from_mode(0o755)).expect("set permissions");
        let mut command = host.command("unshare");
        command.args(["--mount", "--uts", "--propagation", "private", "sh", "-ec", BOOT]);
        command.envs([("NAME", name), ("HOSTS", hosts_file), ("BINARY", WEFT)]);
        command.current_dir(root.path()).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut machine = Self { keeper: command.spawn().expect("run unshare"), root };
        let stdout = BufReader::new(machine.keeper.stdout.take().expect("stdout is piped"));
        assert_eq!(stdout.lines().next().and_then(Result::ok).as_deref(), Some("up"));
        machine
    }

    /// Returns where the test finds a file of this host.
    pub(super) fn path(&self, path: &str) -> PathBuf {
        let root = self.root.path();
        path.strip_prefix('/').map_or_else(|| root.join("home").join(path), |path| root.join(path))
    }

    fn shell(&self, line: &str) -> Command {
        let path = std::env::var("PATH").expect("PATH is set");
        let mut command = Command::new("nsenter");
        command.args(["--target", &self.keeper.id().to_string(), "--mount", "--uts", "--net"]);
        command.args(["bash", "-ec", &format!("{PROFILE}; cd\n{line}")]).stdin(Stdio::null());
        command.env_clear().env("HOME", self.path("")).env("PATH", format!("/run/bin:{path}"));
        command
    }

    pub(super) fn output(&self, line: &str) -> Output {
        let output = self.shell(line).output().expect("run nsenter");
        let printed = [&output.stdout[..], &output.stderr].concat();
        eprint!("$ {line}\n{}", String::from_utf8_lossy(&printed));
        output
    }

    /// Runs a command that must succeed, and returns its stdout.
    #[track_caller]
    pub(super) fn run(&self, line: &str) -> String {
        let output = self.output(line);
        assert!(output.status.success(), "`{line}` failed: {output:?}");
        String::from_utf8(output.stdout).expect("valid UTF-8")
    }

    /// Repeats a command until it prints `expected`, because an earlier write may be in flight.
    pub(super) fn wait_for_output(&self, line: &str, expected: &str) {
        wait_until(&format!("`{line}` prints {expected}"), TIMEOUT, || {
            masked(&String::from_utf8_lossy(&self.output(line).stdout)) == masked(expected)
        });
    }

    pub(super) fn wait_for_success(&self, line: &str) {
        wait_until(line, TIMEOUT, || self.output(line).status.success());
    }

    /// Starts a command, and waits until it has printed `text`.
    pub(super) fn start(&self, line: &str, text: &str) -> Background {
        eprintln!("$ {line} &");
        let output = NamedTempFile::new().expect("a file");
        let mut shell = self.shell(&format!("exec {line} 2>&1"));
        let child = shell.stdout(output.reopen().expect("open the file")).spawn();
        let started = Background { child: child.expect("run nsenter"), output };
        started.wait_for(text);
        started
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        // Waiting closes stdin, which ends the keeper.
        drop(self.keeper.wait());
    }
}

impl Background {
    pub(super) fn wait_for(&self, text: &str) {
        wait_until(text, TIMEOUT, || self.printed().contains(text));
    }

    fn printed(&self) -> String {
        fs::read_to_string(&self.output).unwrap_or_default()
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        drop(self.child.kill().and_then(|()| self.child.wait()));
        if std::thread::panicking() {
            eprintln!("{}", self.printed());
        }
    }
}
