//! The commands that start agents on several hosts, and what an operator sees after omitting a flag.

use std::fs;

use super::machines::{Machines, NAMES};
use super::page::Page;

const NOT_RUN: &[(&str, &str)] = &[
    ("cargo ", "compiles Weft; the demo's tests and scripts/check-install.sh cover these"),
    ("scripts/test", "runs the tests"),
];

#[test]
fn readme_has_no_untested_command() {
    Page::open("README.md").finish(NOT_RUN);
}

#[test]
#[ignore = "needs root"]
fn commands_for_other_languages_share_a_value_and_a_lock() {
    let (mut page, mut hosts) = (Page::open("docs/guide/other-languages.md"), Machines::new());
    let (start, usage) = (page.take("weft agent "), page.take("weft lock "));
    let log = tempfile::NamedTempFile::new().expect("a file");
    // The pause gives the other hosts time to overlap, if the lock lets them.
    let script =
        format!("#!/bin/sh\n(hostname; sleep 0.2; hostname) >> '{}'\n", log.path().display());
    hosts.run_on_each(&format!("cat > backup.sh << 'END'\n{script}END\nchmod +x backup.sh"));
    hosts.run(&start);
    hosts.run(&usage);

    let log = fs::read_to_string(&log).expect("read the log");
    let lines = Vec::from_iter(log.lines());
    let mut turns = Vec::from_iter(lines.chunks(2));
    turns.sort_unstable();
    assert_eq!(turns, NAMES.map(|name| [name, name]));
    page.finish(&[]);
}

#[test]
#[ignore = "needs root"]
fn agent_without_bind_or_seed_names_the_missing_setting() {
    let hosts = Machines::new();
    for (name, flags, cause) in [
        ("a", "", "this peer is on loopback and has no seed"),
        ("b", "--seed a:7946", "this peer is on loopback, unlike its seeds"),
        ("c", "--bind :7946 --insecure", "this peer has no seed"),
    ] {
        let (host, voter) = (hosts.on(name), "--voters a,b,c --strong-dir data");
        let _agent = host.start(&format!("weft agent {flags} {voter}"), "peer started");
        for command in ["status", "strong status"] {
            host.wait_for_success(&format!("weft {command} | grep '{cause}'"));
        }
    }
}
