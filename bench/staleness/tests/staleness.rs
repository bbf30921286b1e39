//! Short runs of the benchmark. The stale values of other systems show that each fault took effect.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use serde_json::Value;

/// Three rows on each of three readers.
const ALL: u64 = 9;

/// Asserts that a run passes, cleans up, and has these stale counts for each fault and system.
/// Returns the results of its trials.
fn assert_stale<const SYSTEMS: usize>(
    args: &[&str],
    expected: &[(&str, [u64; SYSTEMS])],
) -> Vec<Value> {
    let directory = tempfile::tempdir().expect("a directory");
    // Under root, PostgreSQL runs as another user.
    fs::set_permissions(&directory, Permissions::from_mode(0o755)).expect("a new directory");
    let output = Command::new(env!("CARGO_BIN_EXE_weft-bench-staleness"))
        .args(["--quick", "--output=json"])
        .args(args)
        .env("TMPDIR", directory.path())
        .output()
        .expect("the benchmark starts");
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{}{stdout}", String::from_utf8_lossy(&output.stderr));

    let trials = stdout.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
    let trials = Vec::from_iter(trials);
    let actual = trials.iter().map(|trial| format!("{} {}", trial["fault"], trial["stale"]));
    let expected =
        expected.iter().flat_map(|(fault, row)| row.map(|stale| format!("{fault:?} {stale}")));
    assert_eq!(Vec::from_iter(actual), Vec::from_iter(expected), "{stdout}");
    assert_eq!(fs::read_dir(&directory).expect("a directory").count(), 0, "files were left behind");
    trials
}

#[test]
fn each_system_survives_only_the_faults_that_it_covers() {
    // Weft without and with a source, moka and Redis. Python and Node.js would need their builds.
    let expected = [
        ("Racing loads", [0, 0, 0, ALL]),
        ("Cancelled write", [0, 0, ALL, ALL]),
        ("Lagging standby", [0, 0, ALL, ALL]),
        ("Killed writer", [0, 0, ALL, ALL]),
        ("Dropped connection", [0, 0, 0, 0]),
        ("Write that bypasses the application", [ALL, 0, ALL, ALL]),
        ("Database outage", [0, 0, 0, 0]),
        ("Database stall", [0, 0, 0, 0]),
    ];
    let trials = assert_stale(&["--systems=rust,source,moka,redis"], &expected);

    let failed_reads = |fault: &str| {
        let row = trials.iter().filter(|trial| trial["fault"] == fault);
        Vec::from_iter(row.map(|trial| trial["failed_reads"].as_u64().expect("a count")))
    };
    // A refused write invalidates nothing. With a source, the count depends on its first flush.
    let refused = failed_reads("Database outage");
    assert!(matches!(refused[..], [0, _, 0, 0]), "{refused:?}");
    // On a busy machine, a read of another row can also be waiting when the stall ends.
    let stalled = failed_reads("Database stall");
    assert!(stalled.iter().all(|&failed| failed >= ALL), "{stalled:?}");
}

#[test]
#[ignore = "needs a build of the released version; run scripts/compat.sh"]
fn mixed_versions_relay_the_intents_of_a_killed_writer() {
    let agent =
        std::env::var("WEFT_RELEASED_BINARY").expect("run this test with scripts/compat.sh");
    assert_stale(&["--acknowledger", &agent], &[("Killed writer, one acknowledger", [0])]);
}
