//! `weft source`: prints and verifies the triggers of the `[[source]]` tables.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::exit::EXIT_CODES_HELP;
use crate::config::CONFIG_VARIABLE;

/// Set up invalidation from PostgreSQL.
///
/// A `[[source]]` table in the agent's file maps the rows of database tables to keys and tags.
/// Triggers then report every committed change, whichever program made it.
#[derive(Debug, Args)]
#[command(arg_required_else_help = true, after_long_help = format!(
    "Examples:
  weft source sql -c weft.toml > triggers.sql
  weft source check -c weft.toml

{EXIT_CODES_HELP}"
))]
pub(super) struct SourceArgs {
    #[command(subcommand)]
    command: SourceCommand,
}

#[derive(Debug, Subcommand)]
enum SourceCommand {
    /// Print the SQL that installs or removes the triggers.
    ///
    /// The script is one statement, for psql or a migration, and can be run again. This command
    /// does not connect to the database.
    #[command(after_long_help = format!(
        "Examples:\n  weft source sql -c weft.toml > triggers.sql\n  \
         weft source sql -c weft.toml --drop > remove-triggers.sql\n\n{EXIT_CODES_HELP}"
    ))]
    Sql {
        #[command(flatten)]
        file: FileArgs,
        /// Position of the source in a file that has several, from 1
        #[arg(long, value_name = "NUMBER")]
        source: Option<usize>,
        /// Remove all of Weft's triggers from the database, including those of other files
        #[arg(long)]
        drop: bool,
    },
    /// Verify each database against the configuration.
    ///
    /// Checks the server's settings, the role's privileges and the standbys, that notifications
    /// arrive, and that the tables, columns and triggers match. Exits 1 if changes could be missed.
    /// Warns about risks, such as two-phase commit, and about unused triggers.
    #[command(after_long_help = format!(
        "Examples:\n  weft source check -c weft.toml\n\n{EXIT_CODES_HELP}"
    ))]
    Check(FileArgs),
}

#[derive(Debug, Args)]
struct FileArgs {
    /// TOML configuration file
    #[arg(short, long, value_name = "FILE", env = CONFIG_VARIABLE)]
    config: PathBuf,
}

#[cfg(not(feature = "postgres"))]
pub(super) fn run(_: &SourceArgs) -> Result<std::process::ExitCode, super::exit::Failure> {
    Err(super::exit::Failure::new(super::exit::CONFIG, crate::config::source::NOT_BUILT))
}

#[cfg(feature = "postgres")]
pub(super) use self::commands::run;

#[cfg(feature = "postgres")]
mod commands {
    use std::process::ExitCode;

    use weft_store::source::{Verdict, drop_script};

    use super::{FileArgs, SourceArgs, SourceCommand};
    use crate::cli::exit::{AGENT, CONFIG, Failure, NEGATIVE, USAGE, code};
    use crate::cli::output;
    use crate::config::load_source_tables;
    use crate::config::source::{Sources, check_password_files, warnings};

    pub(in crate::cli) fn run(args: &SourceArgs) -> Result<ExitCode, Failure> {
        match &args.command {
            SourceCommand::Sql { drop: true, .. } => output::write(&drop_script()),
            SourceCommand::Sql { file, source, .. } => sql(&load(file)?, *source),
            SourceCommand::Check(file) => check(&load(file)?),
        }
    }

    fn load(FileArgs { config }: &FileArgs) -> Result<Sources, Failure> {
        let sources = load_source_tables(config)?;
        if sources.is_empty() {
            let remedy = "add a [[source]] with a url, and a [[source.table]] below it";
            return Err(Failure::new(CONFIG, format!("{}: no source; {remedy}", config.display())));
        }
        sources.iter().flat_map(warnings).for_each(|warning| output::warn(&warning));
        Ok(sources)
    }

    fn sql(sources: &Sources, number: Option<usize>) -> Result<ExitCode, Failure> {
        let number = number.or_else(|| (sources.len() == 1).then_some(1));
        let numbered = || (1..).zip(sources.iter().map(|it| &it.value.source));
        let Some((_, source)) = numbered().find(|(at, _)| Some(*at) == number) else {
            let choices = numbered().map(|(at, it)| format!("--source {at} for {}", it.name()));
            let choices = Vec::from_iter(choices).join(", or ");
            return Err(Failure::new(
                USAGE,
                format!("a script is for one database; use {choices}"),
            ));
        };
        output::write(&source.install_script())
    }

    fn check(sources: &Sources) -> Result<ExitCode, Failure> {
        check_password_files(sources)?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime =
            runtime.map_err(|it| Failure::new(AGENT, format!("cannot start the runtime: {it}")))?;
        let sources = || sources.iter().map(|it| &it.value.source);
        let verdicts = Vec::from_iter(sources().map(|source| runtime.block_on(source.check())));
        // A blocked DNS lookup must not delay the exit.
        runtime.shutdown_background();
        let mut exit = ExitCode::SUCCESS;
        for (source, Verdict { problems, warnings }) in sources().zip(verdicts) {
            let name = source.name();
            for warning in warnings {
                output::warn(&format!("{name}: {warning}"));
            }
            if problems.is_empty() {
                output::print(&format!("{name}: notifications arrive, and the triggers match\n"))?;
            }
            for problem in problems {
                output::error(&format!("{name}: {}", output::printable(&problem)));
                exit = code(NEGATIVE);
            }
        }
        Ok(exit)
    }
}
