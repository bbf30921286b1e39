//! `weft version` and `weft completions`, which describe the program itself.

use std::process::ExitCode;
use std::sync::LazyLock;

use clap::{Args, Command};
use clap_complete::Shell;

use super::exit::{EXIT_CODES_HELP, Failure};
use super::output;

/// The version, followed by the commit in parentheses if that is known.
pub(super) static VERSION: LazyLock<String> = LazyLock::new(|| {
    let commit = commit().map(|commit| format!(" ({commit})")).unwrap_or_default();
    format!("{}{commit}", env!("CARGO_PKG_VERSION"))
});

/// Print the version and commit of this program.
///
/// `weft status` shows the version of a running agent.
#[derive(Debug, Args)]
#[command(after_long_help = format!("Examples:\n  weft version\n\n{EXIT_CODES_HELP}"))]
pub(super) struct VersionArgs {}

/// Print a shell completion script.
#[derive(Debug, Args)]
#[command(after_long_help = format!(
    "Examples:
  source <(weft completions bash)
  weft completions zsh > ~/.zfunc/_weft
  weft completions fish > ~/.config/fish/completions/weft.fish

{EXIT_CODES_HELP}"
))]
pub(super) struct CompletionsArgs {
    /// Shell to generate the script for
    shell: Shell,
}

/// Returns the commit that this program was built from, if the build script found it.
pub(super) fn commit() -> Option<&'static str> {
    Some(env!("WEFT_COMMIT")).filter(|commit| !commit.is_empty())
}

pub(super) fn version(cli: &Command) -> Result<ExitCode, Failure> {
    output::write(&cli.render_version())
}

pub(super) fn completions(args: &CompletionsArgs, cli: &Command) -> Result<ExitCode, Failure> {
    // The generators would offer hidden commands too.
    let visible = cli.get_subcommands().filter(|command| !command.is_hide_set()).cloned();
    let mut cli = Command::new("weft").version(env!("CARGO_PKG_VERSION")).subcommands(visible);
    // They also panic if a write fails, so they must not write to stdout.
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut cli, "weft", &mut script);
    output::print_raw(script)?;
    Ok(ExitCode::SUCCESS)
}
