//! The demo of [Weft](weft): runs a local mesh of real processes, kills one, and checks for lost
//! invalidations. Run it with `cargo demo` in a checkout, or with `weft demo`.
//!
//! The parent process starts the peers (`fleet`), runs the scenario (`scenario`) and checks their
//! journals (`journal`) instead of trusting the mesh's own metrics. The peers (`peer`) embed the mesh
//! like any application. All processes and files are removed on exit.
//!
//! This crate is for Weft's own programs and has no stable API.

#![deny(unsafe_code)]

mod application;
mod args;
mod fleet;
mod format;
mod journal;
mod keys;
mod outcome;
mod peer;
mod protocol;
mod scenario;
mod screen;
mod store;

use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use tokio::signal::unix::{SignalKind, signal};

use self::scenario::Scenario;
#[doc(hidden)]
pub use self::{
    args::{DemoArgs, Format, HELP},
    fleet::TempDir,
    keys::KeyStream,
    peer::run as run_peer,
    protocol::PeerArgs,
};

/// Whether latencies in this build are representative.
#[doc(hidden)]
pub const IS_OPTIMISED: bool = !matches!(env!("OPT_LEVEL").as_bytes(), b"0");
/// The exit code after a signal: 128 + SIGINT.
const INTERRUPTED: u8 = 130;

/// Runs the demo with [checked](DemoArgs::check) arguments, and shows its progress on stderr. Must
/// not be called inside a tokio runtime.
///
/// Returns the report and the exit code, which is 0 if every guarantee held, 1 if not, and 130 after
/// an interrupt. The program must call [`run_peer`] for its subcommand `demo-peer`.
///
/// # Errors
///
/// Fails if the trace, a process or the directory cannot be set up.
#[doc(hidden)]
pub fn run(args: DemoArgs) -> anyhow::Result<(String, ExitCode)> {
    let format = args.output;
    let outcome = Scenario::new(args, watch_signals()?)?.run()?;
    let report = match format {
        Format::Table => outcome.to_string(),
        Format::Json => outcome.to_json() + "\n",
    };
    Ok((report, if outcome.interrupted { INTERRUPTED } else { (!outcome.ok).into() }.into()))
}

/// Returns a flag that is set by the first SIGINT, SIGTERM or SIGHUP. A second signal exits
/// immediately, in which case the orphaned peers remove the demo's files.
fn watch_signals() -> anyhow::Result<Arc<AtomicBool>> {
    let interrupted = Arc::new(AtomicBool::new(false));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut signals = {
        let _guard = runtime.enter();
        (
            signal(SignalKind::interrupt())?,
            signal(SignalKind::terminate())?,
            signal(SignalKind::hangup())?,
        )
    };
    let flag = Arc::clone(&interrupted);
    thread::Builder::new().name("signals".into()).spawn(move || {
        runtime.block_on(async {
            loop {
                tokio::select! {
                    _ = signals.0.recv() => {}
                    _ = signals.1.recv() => {}
                    _ = signals.2.recv() => {}
                }
                // Relaxed: the flag carries no other data.
                if flag.swap(true, Ordering::Relaxed) {
                    std::process::exit(INTERRUPTED.into());
                }
            }
        });
    })?;
    Ok(interrupted)
}
