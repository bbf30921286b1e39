//! `weft demo`: runs the checked demo of the crate `weft-demo`, or with `--dashboard` a [`live`] one.

mod event;
mod live;
pub(super) mod peer;
mod redis_server;
mod region;
mod workload;

use std::process::ExitCode;

use weft_demo::DemoArgs;

use super::exit::{self, Failure};
use super::output;

/// Must not be called inside a tokio runtime.
pub(super) fn run(args: DemoArgs) -> Result<ExitCode, Failure> {
    if args.dashboard {
        return live::run(&args);
    }
    args.check().map_err(|message| Failure::new(exit::USAGE, message))?;
    let (report, code) = weft_demo::run(args)?;
    output::print(&report)?;
    Ok(code)
}
