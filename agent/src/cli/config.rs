//! `weft config`: prints the effective configuration or validates a file.

use std::fmt::Display;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Subcommand};

use super::exit::{EXIT_CODES_HELP, Failure};
use super::output;
use super::secrets::read_secrets;
use crate::config::{
    SettingArgs, check_paths, load_file, load_with_flags, misspelt_variables, print,
    process_environment,
};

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
    /// printed. Warns on stderr if a file or directory that it names is unusable.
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
    /// Checks the file and the key, token, users and seed files it names, and that the current user
    /// can write to the snapshot and voter directories. Does not check ports or interfaces, and
    /// ignores the environment, except to refuse a removed setting. Exits 78 if the configuration
    /// is invalid.
    ///
    /// Run it as the agent's user and in its working directory.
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
            let config = load_with_flags(settings)?;
            warn(&config.warnings);
            // These are not failures: the files may belong to another user or host.
            if let Err(error) = read_secrets(&config) {
                output::diagnostic(&format!(
                    "weft: an agent would not start with this configuration: {error}"
                ));
            }
            warn(check_paths(&config).unwrap_or_else(|error| vec![error.to_string()]));
            output::write(&print(&config, *origin))
        }
        ConfigCommand::Check { file } => {
            let config = load_file(file)?;
            warn(&config.warnings);
            read_secrets(&config)?;
            warn(check_paths(&config)?);
            output::write(&format!("{}: valid\n", file.display()))
        }
    }
}

/// Warns about variables such as `WEFT_AGNET`, for commands that load no agent configuration.
pub(super) fn warn_of_misspelt_variables() {
    warn(misspelt_variables(process_environment()));
}

fn warn(warnings: impl IntoIterator<Item = impl Display>) {
    for warning in warnings {
        output::warn(&warning.to_string());
    }
}
