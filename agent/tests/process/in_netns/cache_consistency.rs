//! Eventual consistency of caches in separate processes, under continuous writes and faults.
//!
//! Each host runs an application with a cache in front of one shared file, the source. It reads
//! keys through the cache and occasionally changes one, first writing the file and then
//! invalidating the key. After the writers stop, every cached value must converge to the file's,
//! since only invalidations remove stale entries.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Child, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use serde_json::Value;
use weft_test_support::wait_until;

use super::sleep_until_elapsed;
use crate::agents::signal;
use crate::netns::{Direction, Net};
use crate::support::{TIMEOUT, WEFT};

/// Writes per second on each host. Reads are four times as frequent.
const RATE: u32 = 1_000;
/// Few enough that every host caches all keys within a second, and each key changes every second.
const KEYS: u32 = 2_000;
/// Minimum number of cached keys at the end, so that the check is not vacuous.
const CACHED_KEYS_MIN: u64 = 50;
/// Duration of most faults. Longer than failure detection takes.
const FAULT_DURATION: Duration = Duration::from_secs(6);
const PORT: u16 = 7946;

/// The application process on one host.
struct Reader {
    child: Child,
    report: Arc<Mutex<Value>>,
}

impl Reader {
    /// Starts the application on `host`. `instance` is unique among the processes of a test.
    fn start(net: &Net, dir: &Path, host: usize, instance: usize, flags: &[&str]) -> Self {
        let machine = &net.hosts()[host];
        let mut command = machine.command(WEFT);
        command.args(["demo-peer", "--cluster", "readers", "--zipf", "0.5", "--insecure"]);
        command.arg("--delivery-only");
        let name = format!("host-{host}");
        let mut set = |flag: &str, value: String| {
            command.args([flag, &value]);
        };
        set("--name", name);
        set("--bind", machine.addr(PORT).to_string());
        set("--peers", net.hosts().len().to_string());
        set("--dir", dir.display().to_string());
        set("--life", instance.to_string());
        set("--keys", KEYS.to_string());
        set("--rate", RATE.to_string());
        set("--random", instance.to_string());
        if host > 0 {
            set("--seed", net.hosts()[0].addr(PORT).to_string());
        }
        let log =
            File::create(dir.join(format!("{instance}.stderr"))).expect("create the log file");
        command.args(flags).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(log);
        let mut child = command.spawn().expect("the process starts");
        let stdout = child.stdout.take().expect("stdout is piped");
        let report = Arc::<Mutex<Value>>::default();
        let latest = Arc::clone(&report);
        std::thread::spawn(move || {
            for line in BufReader::new(stdout).lines().map_while(Result::ok) {
                if let Ok(parsed) = serde_json::from_str(&line) {
                    *latest.lock().expect("lock is not poisoned") = parsed;
                }
            }
        });
        Self { child, report }
    }

    fn send(&mut self, command: &str) {
        let stdin = self.child.stdin.as_mut().expect("stdin is piped");
        writeln!(stdin, "{command}").expect("write the command");
    }

    /// Returns the latest report. The process prints five per second.
    fn latest_report(&self) -> Value {
        self.report.lock().expect("lock is not poisoned").clone()
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// The applications on all hosts of a network.
struct Readers {
    // Drop order matters: the processes must not outlive their directory or their hosts.
    readers: Vec<Reader>,
    instances: usize,
    dir: tempfile::TempDir,
    net: Net,
}

impl Readers {
    /// Starts one application per host, and passes `flags` to the last.
    fn start(hosts: usize, flags: &[&str]) -> Self {
        let net = Net::new(hosts);
        let dir = tempfile::tempdir().expect("a directory");
        let store = File::create_new(dir.path().join("store")).expect("create the source file");
        store.set_len(u64::from(KEYS) * 8).expect("size the source file");
        let start = |host| {
            let flags = if host + 1 == hosts { flags } else { &[] };
            Reader::start(&net, dir.path(), host, host, flags)
        };
        let readers: Vec<Reader> = (0..hosts).map(start).collect();
        let mut all = Self { readers, instances: hosts, dir, net };
        all.wait_for_members();
        all.readers.iter_mut().for_each(|reader| reader.send("start"));
        all
    }

    fn wait_for_members(&self) {
        wait_until("membership converges", TIMEOUT, || {
            self.readers.iter().all(|reader| reader.latest_report()["alive"] == self.readers.len())
        });
    }

    /// Kills an application with SIGKILL and restarts it under the same name.
    fn restart(&mut self, host: usize) {
        let killed = &mut self.readers[host].child;
        killed.kill().expect("kill the child");
        killed.wait().expect("reap the child");
        let next = Reader::start(&self.net, self.dir.path(), host, self.instances, &[]);
        self.instances += 1;
        self.readers[host] = next;
    }

    /// Stops the writers, and waits until every cache is well filled and has no stale entry.
    fn assert_converges(mut self) {
        self.readers.iter_mut().for_each(|reader| reader.send("stop"));
        wait_until("the writers have stopped", TIMEOUT, || {
            self.readers.iter().all(|reader| reader.latest_report()["publishing"] == false)
        });
        self.wait_for_members();
        for host in 0..self.readers.len() {
            wait_until(&format!("host {host} has no stale entry"), TIMEOUT, || {
                let reader = &mut self.readers[host];
                let report = reader.latest_report();
                assert_eq!(report["error"], Value::Null);
                reader.send("check"); // for the next poll
                let is_filled =
                    report["checked"].as_u64().is_some_and(|keys| keys > CACHED_KEYS_MIN);
                let done = is_filled && report["stale"].as_array().is_some_and(Vec::is_empty);
                if !done {
                    eprintln!(
                        "host {host}: checked {}, stale {}",
                        report["checked"], report["stale"]
                    );
                }
                done
            });
        }
    }
}

#[test]
#[ignore = "needs root"]
fn caches_converge_after_1_5_20_and_40_percent_loss() {
    let readers = Readers::start(4, &[]);
    for percent in [1, 5, 20, 40] {
        readers.net.drop_random(percent);
        sleep_until_elapsed(Instant::now(), FAULT_DURATION / 3);
    }
    readers.net.drop_random(20);
    readers.assert_converges();
}

#[test]
#[ignore = "needs root"]
fn caches_converge_after_one_way_and_two_way_partitions() {
    let readers = Readers::start(4, &[]);
    for (first, second, direction) in
        [(&[0][..], &[1, 2, 3][..], Direction::FirstToSecond), (&[0, 1], &[2, 3], Direction::Both)]
    {
        readers.net.partition(first, second, direction);
        sleep_until_elapsed(Instant::now(), FAULT_DURATION);
        readers.net.heal();
        sleep_until_elapsed(Instant::now(), FAULT_DURATION / 3);
    }
    readers.assert_converges();
}

#[test]
#[ignore = "needs root"]
fn caches_converge_after_kill_and_pause_with_a_tiny_socket_buffer() {
    let mut readers = Readers::start(5, &["--socket-buffer", "4096"]);
    signal(&readers.readers[1].child, libc::SIGSTOP);
    readers.restart(2);
    sleep_until_elapsed(Instant::now(), FAULT_DURATION + FAULT_DURATION / 2);
    signal(&readers.readers[1].child, libc::SIGCONT);
    readers.wait_for_members();
    readers.readers[2].send("start");
    sleep_until_elapsed(Instant::now(), FAULT_DURATION / 3);
    readers.assert_converges();
}
