//! The `weft` command line.
//!
//! `weft agent` runs a peer and `weft demo` runs a small local mesh. Most other commands are
//! clients of an agent's admin API and depend only on its JSON. Data goes to stdout and diagnostics
//! to stderr. See `docs/reference/cli.md` for the commands and exit codes.

mod about;
mod agent;
mod audit;
mod broker;
mod caches;
mod check;
mod client;
mod config;
mod control;
mod dashboard;
mod demo;
mod descriptors;
mod doctor;
mod exit;
mod fleet;
#[cfg(feature = "postgres")]
mod followers;
mod forget;
mod help;
mod hints;
mod invalidate;
mod key_check;
mod key_list;
mod keys;
mod lease;
mod leave;
mod log_level;
mod man;
mod members;
mod namespace;
mod notify;
mod op;
mod output;
mod publish;
mod query;
mod redis;
mod regions;
mod reload;
mod reloader;
mod resolver;
mod rtt;
mod secrets;
mod set_aside;
mod shutdown;
mod siblings;
mod sidecar;
mod signals;
#[cfg(feature = "brokers")]
mod sinks;
mod snapshot_dir;
mod source;
#[cfg(feature = "postgres")]
mod source_review;
mod startup;
mod status;
#[cfg(feature = "strong")]
mod strong;
mod table;
mod thresholds;
mod top;
mod trace;
mod unix_socket;
mod values;
mod wait;
mod watch;
mod watchdog;

// The page describes a build with every command.
#[cfg(all(test, feature = "strong"))]
mod reference;
#[cfg(test)]
mod tests;

use std::process::ExitCode;

use clap::error::{ContextKind, ContextValue};
use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};

use self::exit::{EXIT_CODES_HELP, Failure};

/// Keep in-process caches coherent across servers, without a broker or coordinator.
#[derive(Debug, Parser)]
#[command(
    name = "weft",
    version = about::VERSION.as_str(),
    max_term_width = 100,
    arg_required_else_help = true,
    after_long_help = format!("{}\n{EXIT_CODES_HELP}", concat!(
        "Examples:\n",
        "  weft demo                                  run a five-peer demo on this machine\n",
        "  weft agent --name a                        start a peer\n",
        "  weft agent --name b --bind 127.0.0.1:7947 --seed 127.0.0.1:7946 --http 127.0.0.1:7981\n",
        "  weft members                               list the peers\n",
        "  weft invalidate --namespace users 42       invalidate a key on every peer\n",
    ))
)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

// Help text comes from the argument structs. A doc comment on a variant would replace it.
#[derive(Debug, Subcommand)]
enum Command {
    Agent(Box<agent::AgentArgs>),
    #[command(after_long_help = format!("{}\n\n{EXIT_CODES_HELP}", weft_demo::HELP))]
    Demo(weft_demo::DemoArgs),
    Dashboard(dashboard::DashboardArgs),
    Members(members::MembersArgs),
    Status(status::StatusArgs),
    Top(top::TopArgs),
    Caches(caches::CachesArgs),
    Doctor(doctor::DoctorArgs),
    Rtt(rtt::RttArgs),
    Invalidate(Box<invalidate::InvalidateArgs>),
    Get(values::GetArgs),
    Set(values::SetArgs),
    Delete(values::DeleteArgs),
    Dump(values::DumpArgs),
    Redis(redis::RedisArgs),
    #[cfg(feature = "strong")]
    Lock(strong::lock::LockArgs),
    #[cfg(feature = "strong")]
    Elect(strong::elect::ElectArgs),
    #[cfg(feature = "strong")]
    Strong(strong::admin::StrongArgs),
    Lease(lease::LeaseArgs),
    Publish(publish::PublishArgs),
    Regions(regions::RegionsArgs),
    Link(regions::LinkArgs),
    Op(op::OpArgs),
    Why(regions::WhyArgs),
    Sink(set_aside::SinkArgs),
    Source(source::SourceArgs),
    Forget(forget::ForgetArgs),
    Leave(leave::LeaveArgs),
    Reload(reload::ReloadArgs),
    LogLevel(log_level::LogLevelArgs),
    Watch(watch::WatchArgs),
    Trace(trace::TraceArgs),
    Audit(audit::AuditArgs),
    Check(check::CheckArgs),
    Wait(wait::WaitArgs),
    Keys(keys::KeysArgs),
    Config(config::ConfigArgs),
    Completions(about::CompletionsArgs),
    Man(man::ManArgs),
    Version(about::VersionArgs),
    /// Run one peer of `weft demo` (internal).
    #[command(hide = true)]
    DemoPeer(weft_demo::PeerArgs),
    /// Run one peer of `weft demo --dashboard` (internal).
    #[command(hide = true, name = demo::peer::SUBCOMMAND)]
    DemoLivePeer(demo::peer::LivePeerArgs),
    /// Supervise the command of `weft lock` or `weft elect` (internal).
    #[cfg(feature = "strong")]
    #[command(hide = true, name = strong::supervisor::SUBCOMMAND)]
    Supervisor(strong::supervisor::SupervisorArgs),
}

/// Runs the `weft` command with the arguments of this process and returns its exit code.
///
/// Errors are printed to stderr. Do not call this inside a tokio runtime: `weft agent` and
/// `weft demo` start their own.
pub fn main() -> ExitCode {
    let matches = help::grouped(Cli::command()).try_get_matches();
    let cli = match matches.and_then(|mut matches| Cli::from_arg_matches_mut(&mut matches)) {
        Ok(cli) => cli,
        Err(error) => return report_parse_error(&error),
    };
    match run(cli.command) {
        Ok(code) => code,
        Err(failure) => report(&failure),
    }
}

/// Prints a failure to stderr and returns its exit code.
fn report(failure: &Failure) -> ExitCode {
    output::error(&failure.message);
    exit::code(failure.code)
}

/// Handles a clap error. Help and version go to stdout with exit code 0. A usage error is reported
/// on one line, like any other failure.
fn report_parse_error(error: &clap::Error) -> ExitCode {
    use clap::error::ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand;
    if let Some(message) = removed_setting(error) {
        return report(&Failure::new(exit::CONFIG, message));
    }
    if error.use_stderr() && error.kind() != DisplayHelpOnMissingArgumentOrSubcommand {
        let mut message = error.render().to_string();
        // Clap quotes the offending argument, which can be a URL with a password.
        for argument in std::env::args_os() {
            if let Some(secret) = crate::config::sensitive_part(&argument.to_string_lossy()) {
                message = message.replace(secret, "...");
            }
        }
        return report(&Failure::new(exit::USAGE, one_line(&message)));
    }
    // A closed pipe is not an error.
    drop(error.print());
    exit::code(u8::try_from(error.exit_code()).unwrap_or(exit::USAGE))
}

/// Returns the message for an unknown flag that was a setting, if the command takes settings.
fn removed_setting(error: &clap::Error) -> Option<String> {
    let command = std::env::args_os().nth(1)?;
    match error.get(ContextKind::InvalidArg)? {
        ContextValue::String(flag) if command == "agent" || command == "config" => {
            crate::config::removed_flag_error(flag)
        }
        _ => None,
    }
}

/// Condenses clap's multi-line message to one line, dropping the usage that `--help` also shows.
fn one_line(text: &str) -> String {
    let mut line = String::new();
    let is_before_usage =
        |part: &&str| !part.starts_with("Usage:") && !part.starts_with("For more info");
    for part in
        text.lines().map(str::trim).take_while(is_before_usage).filter(|part| !part.is_empty())
    {
        let separator = if part.starts_with("tip: ") { "; " } else { " " };
        line.push_str(if line.is_empty() { "" } else { separator });
        line.push_str(part.strip_prefix("error: ").unwrap_or(part));
    }
    line + "; see --help"
}

fn run(command: Command) -> Result<ExitCode, Failure> {
    match command {
        Command::Agent(_)
        | Command::Config(_)
        | Command::DemoPeer(_)
        | Command::DemoLivePeer(_) => {}
        #[cfg(feature = "strong")]
        Command::Supervisor(_) => {}
        _ => config::warn_of_misspelt_variables(),
    }
    match command {
        Command::Agent(args) => agent::run(&args),
        Command::Demo(args) => demo::run(args),
        Command::Dashboard(args) => dashboard::run(&args),
        Command::Members(args) => members::run(&args),
        Command::Status(args) => status::run(&args),
        Command::Top(args) => top::run(&args),
        Command::Caches(args) => caches::run(&args),
        Command::Doctor(args) => doctor::run(&args),
        Command::Rtt(args) => rtt::run(&args),
        Command::Invalidate(args) => invalidate::run(&args),
        Command::Get(args) => values::get(&args),
        Command::Set(args) => values::set(&args),
        Command::Delete(args) => values::delete(&args),
        Command::Dump(args) => values::dump(&args),
        Command::Redis(args) => redis::run(&args),
        #[cfg(feature = "strong")]
        Command::Lock(args) => strong::lock::run(&args),
        #[cfg(feature = "strong")]
        Command::Elect(args) => strong::elect::run(&args),
        #[cfg(feature = "strong")]
        Command::Strong(args) => strong::admin::run(&args),
        #[cfg(feature = "strong")]
        Command::Supervisor(args) => strong::supervisor::run(&args),
        Command::Lease(args) => lease::run(&args),
        Command::Publish(args) => publish::run(&args),
        Command::Regions(args) => regions::list(&args),
        Command::Link(args) => regions::link(&args),
        Command::Op(args) => op::run(&args),
        Command::Why(args) => regions::why(&args),
        Command::Sink(args) => set_aside::run(&args),
        Command::Source(args) => source::run(&args),
        Command::Forget(args) => forget::run(&args),
        Command::Leave(args) => leave::run(&args),
        Command::Reload(args) => reload::run(&args),
        Command::LogLevel(args) => log_level::run(&args),
        Command::Watch(args) => watch::run(&args),
        Command::Trace(args) => trace::run(&args),
        Command::Audit(args) => audit::run(&args),
        Command::Check(args) => check::run(&args),
        Command::Wait(args) => wait::run(&args),
        Command::Keys(args) => keys::run(&args),
        Command::Config(args) => config::run(&args),
        Command::Completions(args) => about::completions(&args, &Cli::command()),
        Command::Man(args) => man::run(&args, Cli::command()),
        Command::Version(_) => about::version(&Cli::command()),
        Command::DemoPeer(args) => Ok(weft_demo::run_peer(args)?),
        Command::DemoLivePeer(args) => Ok(demo::peer::run(&args)?),
    }
}
