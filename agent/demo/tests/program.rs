//! The program that `cargo demo` runs. `agent/tests/process` covers the same code in `weft demo`.

use std::process::{Command, Output};

const DEMO: &str = env!("CARGO_BIN_EXE_weft-demo");

fn run(line: &str, cargo: Option<&str>) -> (Option<i32>, String, String) {
    let mut command = Command::new(DEMO);
    command.args(line.split(' ')).env_remove("CARGO").envs(cargo.map(|it| ("CARGO", it)));
    let Output { status, stdout, stderr } = command.output().expect("the demo starts");
    let text = |bytes| String::from_utf8(bytes).expect("the output is text");
    (status.code(), text(stdout), text(stderr))
}

#[test]
fn demo_passes_and_fits_one_screen() {
    let (code, report, progress) = run("--seconds=5 --rate=20 --keys=100", None);
    let screen = progress + &report;
    assert!(code == Some(0) && report.contains("although a peer was killed"), "{screen}");
    // These depend on the moment of the kill, and on the machine's load.
    let is_unusual = |line: &&str| {
        ["unsent", "duplicates", "flushes"].iter().any(|it| line.trim_start().starts_with(it))
    };
    assert!(screen.lines().filter(|line| !is_unusual(line)).count() <= 22, "{screen}");
    assert!(screen.lines().all(|line| line.len() <= 80), "{screen}");
}

#[test]
fn dashboard_passes_its_flags_to_the_agent() {
    let (code, command, _) = run("--dashboard --port 7999 -o json", Some("echo"));
    assert_eq!(code, Some(0));
    assert!(command.starts_with("run ") && command.contains(" --package weft-agent "), "{command}");
    assert!(command.ends_with(" -- demo --dashboard --port 7999 -o json\n"), "{command}");
}

#[test]
fn failures_have_the_exit_codes_of_weft() {
    for (line, expected, remedy) in [
        ("--peers=1", 2, "2..=32"),
        ("--peers=32 --seconds=600 --rate=100000", 2, "lower --rate or --seconds"),
        ("--trace=missing.u32", 4, "cannot open the trace missing.u32"),
        ("--dashboard", 4, "run `weft demo --dashboard`"),
    ] {
        let (code, _, error) = run(line, None);
        assert!(code == Some(expected) && error.contains(remedy), "{line}: {code:?} {error}");
    }
}
