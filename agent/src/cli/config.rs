//! `weft config`: prints the effective configuration or validates a file.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Subcommand};

use super::agent::read_secrets;
use super::agent_args::SettingArgs;
use super::exit::{EXIT_CODES_HELP, Failure};
use super::output;
use crate::config::print;

/// Print or validate an agent's configuration.
#[derive(Debug, Args)]
#[command(arg_required_else_help = true, after_long_help = format!(
    "Examples:
  weft config print --origin
  weft config check /etc/weft/weft.toml

{EXIT_CODES_HELP}"
))]
pub(super) struct ConfigArgs {
    #[command(subcommand)]
    command: ConfigCommand,
}

#[derive(Debug, Subcommand)]
enum ConfigCommand {
    /// Print the effective configuration as TOML.
    ///
    /// Takes the same flags, environment variables and file as `weft agent`. Secrets are never
    /// printed. Warns on stderr if a key or token cannot be loaded.
    #[command(after_long_help = format!(
        "Examples:\n  weft config print > weft.toml\n  \
         WEFT_REGION=eu weft config print --origin --config weft.toml\n\n{EXIT_CODES_HELP}"
    ))]
    Print {
        /// Show the flag, variable or file line that set each value
        #[arg(long)]
        origin: bool,
        #[command(flatten)]
        settings: Box<SettingArgs>,
    },
    /// Validate a configuration file.
    ///
    /// Checks the file and the key and token files it names, ignoring the environment. Seed files,
    /// the snapshot directory and ports are not checked. Exits 78 if the configuration is invalid.
    #[command(after_long_help = format!(
        "Examples:\n  weft config check /etc/weft/weft.toml\n\n{EXIT_CODES_HELP}"
    ))]
    Check {
        /// TOML configuration file
        file: PathBuf,
    },
}

pub(super) fn run(args: &ConfigArgs) -> Result<ExitCode, Failure> {
    match &args.command {
        ConfigCommand::Print { origin, settings } => {
            let config = settings.load()?;
            if let Err(error) = read_secrets(&config) {
                // They may be another user's, or another host's.
                eprintln!("weft: an agent would not start with this configuration: {error}");
            }
            output::write(&print(&config, *origin))
        }
        ConfigCommand::Check { file } => {
            read_secrets(&SettingArgs::load_file(file)?)?;
            output::write(&format!("{}: valid\n", file.display()))
        }
    }
}
