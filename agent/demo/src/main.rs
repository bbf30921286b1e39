//! The program behind `cargo demo`. It is `weft demo` without the agent, so it builds much sooner.

use std::env;
use std::io::{self, Write as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitCode};

use anyhow::Context as _;
use clap::error::ErrorKind;
use clap::{CommandFactory as _, Parser, Subcommand};
use weft_demo::{DemoArgs, HELP, PeerArgs};

/// The dashboard needs the agent, but neither brokers nor strong mode, which are half of its
/// dependencies.
const RUN_AGENT: &str =
    "run --locked --profile demo --package weft-agent --no-default-features --features cli -- demo";
/// The exit code of `weft` for a demo that cannot run.
const FAILED: u8 = 4;

#[derive(Parser)]
#[command(
    bin_name = "cargo demo",
    after_long_help = HELP.replace("weft demo", "cargo demo"),
    args_conflicts_with_subcommands = true,
    disable_help_subcommand = true,
    // At the rate of `weft demo`, unoptimised peers would need more than two cores.
    mut_arg("seconds", |seconds| seconds.default_value("10")),
    mut_arg("rate", |rate| rate.default_value("1000")),
)]
struct Cli {
    #[command(flatten)]
    demo: DemoArgs,
    #[command(subcommand)]
    peer: Option<Peer>,
}

#[derive(Subcommand)]
enum Peer {
    #[command(hide = true)]
    DemoPeer(PeerArgs),
}

fn main() -> ExitCode {
    run(Cli::parse()).unwrap_or_else(|error| {
        writeln!(io::stderr(), "weft: {error:#}").ok();
        ExitCode::from(FAILED)
    })
}

fn run(Cli { demo, peer }: Cli) -> anyhow::Result<ExitCode> {
    if let Some(Peer::DemoPeer(args)) = peer {
        return weft_demo::run_peer(args);
    }
    if demo.dashboard {
        let cargo = env::var_os("CARGO")
            .context("the dashboard is part of the agent; run `weft demo --dashboard`")?;
        let error =
            Command::new(cargo).args(RUN_AGENT.split(' ')).args(env::args_os().skip(1)).exec();
        return Err(error).context("cannot run Cargo to build the agent");
    }
    if let Err(message) = demo.check() {
        Cli::command().error(ErrorKind::ValueValidation, message).exit();
    }
    let (report, code) = weft_demo::run(demo)?;
    match io::stdout().write_all(report.as_bytes()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(error).context("cannot write to stdout")
        }
        _ => Ok(code),
    }
}
