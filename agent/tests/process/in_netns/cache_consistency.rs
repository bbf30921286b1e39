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

use super::let_pass;
use crate::agents::signal;
use crate::netns::{Cut, Net};
use crate::support::{SOON, WEFT};

/// Writes per second on each host. Reads are four times as frequent.
const RATE: u32 = 1_000;
/// Few enough that every host caches all keys within a second, and each key changes every second.
const KEYS: u32 = 2_000;
/// Minimum number of cached keys at the end, so that the check is not vacuous.
const KEYS_HELD_MIN: u64 = 50;
/// Duration of most faults. Longer than failure detection takes.
const FAULT: Duration = Duration::from_secs(6);
const PORT: u16 = 7946;

/// The application process on one host.
struct Reader {
    child: Child,
    report: Arc<Mutex<Value>>,
}

impl Reader {
    /// Starts the application on `host`. `instance` is unique among the processes of a test.
    fn start(net: &Net, dir: &Path, host: usize, life: usize, flags: &[&str]) -> Self {
        let at = &net.hosts()[host];
        let mut command = at.command(WEFT);
        command.args(["demo-peer", "--cluster", "readers", "--zipf", "0.5", "--insecure"]);
        let name = format!("host-{host}");
        let mut set = |flag: &str, value: String| {
            command.args([flag, &value]);
        };
        set("--name", name);
        set("--bind", at.addr(PORT).to_string());
        set("--peers", net.hosts().len().to_string());
        set("--dir", dir.display().to_string());
        set("--life", life.to_string());
        set("--keys", KEYS.to_string());
        set("--rate", RATE.to_string());
        set("--random", life.to_string());
        if host > 0 {
            set("--seed", net.hosts()[0].addr(PORT).to_string());
        }
        let log = File::create(dir.join(format!("{life}.stderr"))).expect("create the log file");
        command.args(flags).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(log);
        let mut child = command.spawn().expect("the process starts");
        let stdout = child.stdout.take().expect("stdout is piped");
        let report = Arc::<Mutex<Value>>::default();
        let heard = Arc::clone(&report);
        std::thread::spawn(move || {
            for line in BufReader::new(stdout).lines().map_while(Result::ok) {
                if let Ok(said) = serde_json::from_str(&line) {
                    *heard.lock().expect("lock is not poisoned") = said;
                }
            }
        });
        Self { child, report }
    }

    fn tell(&mut self, order: &str) {
        let stdin = self.child.stdin.as_mut().expect("stdin is piped");
        writeln!(stdin, "{order}").expect("write the command");
    }

    /// Returns the latest report. The process prints five per second.
    fn says(&self) -> Value {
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
    lives: usize,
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
        let mut all = Self { readers, lives: hosts, dir, net };
        all.wait_until_all_are_there();
        all.readers.iter_mut().for_each(|reader| reader.tell("start"));
        all
    }

    fn wait_until_all_are_there(&self) {
        wait_until("membership converges", SOON, || {
            self.readers.iter().all(|reader| reader.says()["alive"] == self.readers.len())
        });
    }

    /// Kills an application with SIGKILL and restarts it under the same name.
    fn restart(&mut self, host: usize) {
        let killed = &mut self.readers[host].child;
        killed.kill().expect("kill the child");
        killed.wait().expect("reap the child");
        let next = Reader::start(&self.net, self.dir.path(), host, self.lives, &[]);
        self.lives += 1;
        self.readers[host] = next;
    }

    /// Stops the writers, and waits until every cache is well filled and has no stale entry.
    fn settle(mut self) {
        self.readers.iter_mut().for_each(|reader| reader.tell("stop"));
        wait_until("the writers have stopped", SOON, || {
            self.readers.iter().all(|reader| reader.says()["publishing"] == false)
        });
        self.wait_until_all_are_there();
        for host in 0..self.readers.len() {
            wait_until(&format!("host {host} has no stale entry"), SOON, || {
                let reader = &mut self.readers[host];
                let said = reader.says();
                assert_eq!(said["error"], Value::Null);
                reader.tell("check"); // for the next poll
                let held = said["checked"].as_u64().is_some_and(|keys| keys > KEYS_HELD_MIN);
                let done = held && said["stale"].as_array().is_some_and(Vec::is_empty);
                if !done {
                    eprintln!("host {host}: checked {}, stale {}", said["checked"], said["stale"]);
                }
                done
            });
        }
    }
}

#[test]
fn caches_hold_the_truth_after_1_5_20_and_40_percent_loss_under_constant_writes() {
    let readers = Readers::start(4, &[]);
    for percent in [1, 5, 20, 40] {
        readers.net.drop_random(percent);
        let_pass(Instant::now(), FAULT / 3);
    }
    readers.net.drop_random(20);
    readers.settle();
}

#[test]
fn caches_hold_the_truth_after_a_partition_one_way_and_one_both_ways_under_constant_writes() {
    let readers = Readers::start(4, &[]);
    for (first, second, cut) in
        [(&[0][..], &[1, 2, 3][..], Cut::FirstToSecond), (&[0, 1], &[2, 3], Cut::Both)]
    {
        readers.net.partition(first, second, cut);
        let_pass(Instant::now(), FAULT);
        readers.net.heal();
        let_pass(Instant::now(), FAULT / 3);
    }
    readers.settle();
}

#[test]
fn caches_hold_the_truth_after_a_kill_a_stop_and_beside_a_tiny_buffer_under_constant_writes() {
    let mut readers = Readers::start(5, &["--socket-buffer", "4096"]);
    signal(&readers.readers[1].child, libc::SIGSTOP);
    readers.restart(2);
    let_pass(Instant::now(), FAULT + FAULT / 2);
    signal(&readers.readers[1].child, libc::SIGCONT);
    readers.wait_until_all_are_there();
    readers.readers[2].tell("start");
    let_pass(Instant::now(), FAULT / 3);
    readers.settle();
}
