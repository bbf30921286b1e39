//! The command of `weft lock`: its streams, signals and terminal, and its end when the lock is lost.

use rustix::process::{Pid, Signal, kill_process};
use weft_test_support::wait_until;

use super::super::three_voters;
use super::{Running, command, one_voter, run, start_script};
use crate::agents::{Agent, is_running};
use crate::support::{TIMEOUT, WEFT};

/// Ignores SIGTERM, starts a child, and prints the IDs of both processes.
const STUBBORN: &str = "trap '' TERM; sleep 100 & echo $$ $!; wait";
/// Does the same, but puts the child in a process group of its own, as `timeout` does.
const STUBBORN_STEP: &str = r#"bash -c 'set -m; trap "" TERM; sleep 100 & echo $$ $!; wait'; true"#;

/// Queues a command that fails if any of the processes `pids` exists when it gets the lock.
fn successor(agent: &Agent, pids: &str) -> Running {
    // Without a subreaper, killed orphans stay zombies for as long as a container's `init` likes.
    let exists = if cfg!(all(target_os = "linux", feature = "portable")) {
        "grep -q '^State:.[^ZX]' /proc/$p/status"
    } else {
        "kill -0 $p"
    };
    let script = format!("for p in {pids}; do ! {exists} 2> /dev/null || exit 9; done");
    start_script(agent, "lock job", &script)
}

fn send(pid: &str, signal: Signal) {
    let pid = pid.parse().ok().and_then(Pid::from_raw).expect("a process ID");
    kill_process(pid, signal).expect("a running process");
}

fn wait_until_dead(pids: &str) {
    wait_until("the command is dead", TIMEOUT, || !pids.split(' ').any(is_running));
}

#[test]
fn streams_arguments_and_exit_status_pass_through() {
    let dir = tempfile::tempdir().unwrap();
    let agent = one_voter(dir.path());
    let mut filter = start_script(&agent, "lock job", "cat; echo problem >&2; exit 42");
    filter.write("input\n");
    assert_eq!(filter.finish().fails(42, "problem").stdout, "input\n");
    let words = "$HOME ; * -- --ttl";
    assert_eq!(run(&agent, &format!("lock job -- echo {words}")).succeeds().trim(), words);
    start_script(&agent, "lock job", "kill -KILL $$").finish().fails(137, "");
    run(&agent, "lock job --no-wait -- /no/such/program").fails(127, "cannot run");
    run(&agent, "lock job --no-wait -- /").fails(126, "cannot run");
}

#[test]
#[cfg(target_os = "linux")]
fn signals_are_forwarded_unless_they_were_ignored() {
    let dir = tempfile::tempdir().unwrap();
    let agent = one_voter(dir.path());
    let start = |dispositions: &[&str]| {
        let mut env = command("env", agent.http());
        env.args(dispositions).args([WEFT, "lock", "job", "--", "sh", "-c"]);
        let running = Running::start(env.arg("echo started; exec sleep 100"));
        running.line();
        running
    };
    for signal in [libc::SIGINT, libc::SIGTERM, libc::SIGHUP, libc::SIGUSR1, libc::SIGUSR2] {
        let holder = start(&["--default-signal"]);
        holder.signal(signal);
        holder.finish().fails(128 + signal, "");
    }
    let holder = start(&["--default-signal", "--ignore-signal=HUP"]);
    holder.signal(libc::SIGHUP);
    holder.signal(libc::SIGTSTP);
    holder.reports("cannot be suspended");
    holder.signal(libc::SIGTERM);
    holder.finish().fails(128 + libc::SIGTERM, "");
}

#[test]
#[ignore = "needs script"]
#[cfg(target_os = "linux")]
fn command_reads_the_terminal_and_returns_it() {
    let dir = tempfile::tempdir().unwrap();
    let agent = one_voter(dir.path());
    for script in [
        // Within a script, the command gets the terminal when it first reads.
        r#""$WEFT" lock job -- sh -c 'read a; echo "<$a>"'; read b; echo "<$b>""#,
        // As a job of its own it gets it at once. `timeout` ignores the signal that reports a read.
        r#"exec "$WEFT" lock job -- timeout 100 sh -c 'read a; read b; echo "<$a> <$b>"'"#,
    ] {
        let mut terminal = command("script", agent.http());
        let mut session = Running::start(terminal.args(["-qec", script, "/dev/null"]));
        session.write("one\ntwo\n");
        let screen = session.finish().succeeds();
        assert!(screen.contains("<one>") && screen.contains("<two>"), "{screen}");
    }
}

#[test]
fn leftover_children_are_killed_before_the_release() {
    let dir = tempfile::tempdir().unwrap();
    let agent = one_voter(dir.path());
    let holder = start_script(&agent, "lock job --linger 100ms", "sleep 100 & echo $!; exec cat");
    let next = successor(&agent, &holder.line());
    next.reports("waiting");
    holder.finish().fails(0, "running, which will be killed");
    next.finish().succeeds();
}

#[test]
fn leftover_children_finish_their_work_under_the_lock() {
    let dir = tempfile::tempdir().unwrap();
    let agent = one_voter(dir.path());
    let script = "exec 3<&0; (while kill -0 $$ 2> /dev/null; do :; done; echo orphaned; cat <&3) &";
    let mut holder = start_script(&agent, "lock job --linger 5m", script);
    assert_eq!(holder.line(), "orphaned");
    run(&agent, "lock job --no-wait -- true").fails(1, "is taken");
    holder.write("the rest\n");
    assert_eq!(holder.finish().succeeds(), "the rest\n");
}

#[test]
fn step_in_another_process_group_dies_before_the_next_holder_starts() {
    let dir = tempfile::tempdir().unwrap();
    let agent = one_voter(dir.path());
    let holder = start_script(&agent, "lock job --ttl 6s", STUBBORN_STEP);
    let next = successor(&agent, &holder.line());
    holder.signal(libc::SIGSTOP);
    next.finish().succeeds();
}

#[test]
fn command_is_warned_of_an_outage_and_the_standby_takes_over() {
    let dir = tempfile::tempdir().unwrap();
    let agent = one_voter(dir.path());
    let script = "trap 'echo warned; exit 0' TERM; sleep 100 & echo started; wait";
    let holder = start_script(&agent, "lock job --ttl 15s", script);
    holder.line();
    let standby = start_script(&agent, "lock job --timeout 4s", "echo taken over");
    standby.reports("waiting");
    agent.pause();
    assert_eq!(holder.finish().fails(6, "lost").stdout, "warned\n");
    standby.reports("still waiting");
    agent.resume();
    assert_eq!(standby.finish().succeeds(), "taken over\n");
}

#[test]
fn command_dies_with_the_holder_or_the_supervisor() {
    let dir = tempfile::tempdir().unwrap();
    let agent = one_voter(dir.path());
    let holder = start_script(&agent, "lock first --ttl 5m", STUBBORN);
    let pids = holder.line();
    holder.signal(libc::SIGKILL);
    wait_until_dead(&pids);

    let script = format!("echo $PPID; {STUBBORN}");
    let holder = start_script(&agent, "lock second --ttl 5m", &script);
    let (supervisor, pids) = (holder.line(), holder.line());
    // The warning shows that the holder has read the supervisor's reports.
    send(pids.split(' ').next().unwrap(), Signal::TSTP);
    holder.reports("cannot be suspended");
    send(&supervisor, Signal::KILL);
    holder.finish().fails(6, "the supervisor process has died");
    wait_until_dead(&pids);
}

#[test]
#[cfg(all(target_os = "linux", not(feature = "portable")))]
fn command_dies_when_the_holder_and_the_supervisor_are_killed_together() {
    let dir = tempfile::tempdir().unwrap();
    let agent = one_voter(dir.path());
    let script = "trap '' TERM HUP; echo $PPID; echo $$; exec sleep 100";
    let holder = start_script(&agent, "lock job --ttl 5m", script);
    let (supervisor, pid) = (holder.line(), holder.line());
    // Neither process gets to react to the death of the other.
    weft_test_support::servers::pause(&holder.child);
    send(&supervisor, Signal::KILL);
    holder.signal(libc::SIGKILL);
    wait_until_dead(&pid);
}

#[test]
#[cfg(all(target_os = "linux", not(feature = "portable")))]
fn step_in_another_process_group_dies_with_the_supervisor() {
    let dir = tempfile::tempdir().unwrap();
    let agent = one_voter(dir.path());
    let script = "echo $PPID; exec bash -c 'set -m; sleep 100 & echo $!; wait'";
    let holder = start_script(&agent, "lock job --ttl 5m", script);
    let (supervisor, step) = (holder.line(), holder.line());
    send(&supervisor, Signal::KILL);
    holder.finish().fails(6, "the supervisor process has died");
    wait_until_dead(&step);
}

#[test]
fn holder_with_inherited_children_reports_that_steps_may_outlive_the_supervisor() {
    let dir = tempfile::tempdir().unwrap();
    let agent = one_voter(dir.path());
    // The inherited child ends with the test's input.
    let script = r#"exec 3<&0; cat <&3 & exec "$WEFT" lock job -- sh -c 'echo $PPID; exec cat'"#;
    let holder = Running::start(command("sh", agent.http()).args(["-c", script]));
    send(&holder.line(), Signal::KILL);
    holder.reports("may continue without the lock");
    holder.finish().fails(6, "the supervisor process has died");
}

#[test]
fn command_of_a_stopped_holder_dies_before_the_next_starts() {
    let dir = tempfile::tempdir().unwrap();
    let agent = one_voter(dir.path());
    let holder = start_script(&agent, "lock job --ttl 4s", STUBBORN);
    let next = successor(&agent, &holder.line());
    holder.signal(libc::SIGSTOP);
    next.finish().succeeds();
    holder.signal(libc::SIGCONT);
    holder.finish().fails(6, "lost \"job\", so the command was killed");
}

#[test]
fn command_dies_before_the_next_starts_when_its_agent_or_the_majority_fails() {
    let dir = tempfile::tempdir().unwrap();
    let agents = three_voters(dir.path());
    let holder = start_script(&agents[0], "lock job --ttl 4s", STUBBORN);
    let next = successor(&agents[1], &holder.line());
    next.reports("waiting");
    agents[0].pause();
    next.finish().succeeds();
    holder.finish().fails(6, "so the command was killed");

    let holder = start_script(&agents[1], "lock job --ttl 5s", STUBBORN);
    let pids = holder.line();
    agents[2].pause();
    holder.finish().fails(6, "unreachable voters: a, c");
    wait_until_dead(&pids);
}

#[test]
#[ignore = "needs root to create a PID namespace"]
#[cfg(all(target_os = "linux", not(feature = "portable")))]
fn daemon_is_found_from_a_pid_namespace_without_its_own_proc() {
    let dir = tempfile::tempdir().unwrap();
    let token = dir.path().join("token");
    weft::atomic_file::replace(&token, |file| std::io::Write::write_all(file, &[b'7'; 32]))
        .unwrap();
    let spec = super::voter("a", "a", dir.path()).with("--http-token-file", token.display());
    let agent = Agent::start(spec);
    let mut unshare = command("unshare", agent.http());
    unshare.args(["--pid", "--fork", WEFT, "lock", "job", "--linger", "0s", "--token-file"]);
    let script = "setsid -f sh -c 'echo started; exec sleep 100' | head -n 1";
    Running::start(unshare.arg(token).args(["--", "sh", "-c", script]))
        .finish()
        .fails(0, "will be killed");
}

#[test]
#[ignore = "needs root to create a PID namespace"]
#[cfg(target_os = "linux")]
fn root_needs_no_token_from_a_pid_namespace() {
    let dir = tempfile::tempdir().unwrap();
    let agent = one_voter(dir.path());
    for options in [&["--pid", "--fork"][..], &["--pid", "--fork", "--mount-proc"]] {
        let mut unshare = command("unshare", agent.http());
        unshare.args(options).args([WEFT, "lock", "job", "--", "true"]);
        Running::start(&mut unshare).finish().succeeds();
    }
}
