//! `weft man`: generates manual pages from the help texts.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, Command};
use clap_mangen::Man;
use clap_mangen::roff::{Roff, bold, roman};

use super::exit::{AGENT, EXIT_CODES_HELP, Failure};
use super::output;

/// Generate manual pages.
///
/// Prints the main page, weft(1), in roff format. With --dir, writes it and one page for each
/// command, such as weft-top(1), and prints their paths.
#[derive(Debug, Args)]
#[command(after_long_help = format!(
    "Examples:
  weft man | man -l -
  weft man --dir ~/.local/share/man/man1

{EXIT_CODES_HELP}"
))]
pub(super) struct ManArgs {
    /// Write all pages to this directory, creating it if necessary
    #[arg(long, value_name = "DIR", value_hint = clap::ValueHint::DirPath)]
    dir: Option<PathBuf>,
}

pub(super) fn run(args: &ManArgs, cli: Command) -> Result<ExitCode, Failure> {
    let mut cli = cli.disable_help_subcommand(true);
    // Gives each subcommand its full name, such as `weft-keys-add`.
    cli.build();
    let Some(dir) = &args.dir else {
        output::print_raw(page(&cli))?;
        return Ok(ExitCode::SUCCESS);
    };
    fs::create_dir_all(dir).map_err(|error| cannot_write(dir, &error))?;
    let mut commands = vec![&cli];
    while let Some(command) = commands.pop() {
        commands.extend(command.get_subcommands().filter(|command| !command.is_hide_set()));
        let path = dir.join(Man::new(command.clone()).get_filename());
        fs::write(&path, page(command)).map_err(|error| cannot_write(&path, &error))?;
        output::print(&format!("{}\n", path.display()))?;
    }
    Ok(ExitCode::SUCCESS)
}

fn cannot_write(path: &Path, error: &std::io::Error) -> Failure {
    let remedy = "pass a writable directory to --dir";
    Failure::new(AGENT, format!("cannot write to {}: {error}; {remedy}", path.display()))
}

fn page(command: &Command) -> Vec<u8> {
    let name = command.get_display_name().unwrap_or_else(|| command.get_name());
    let mut page = Vec::new();
    Man::new(command.clone().after_long_help(None).after_help(None))
        .title(name.to_uppercase())
        // An empty date is omitted, which would shift the other fields.
        .date(" ")
        .source(concat!("weft ", env!("CARGO_PKG_VERSION")))
        .manual("Weft Manual")
        .render(&mut page)
        .expect("invariant: writing to a Vec cannot fail");
    let closing_help = command.get_after_long_help().map(ToString::to_string).unwrap_or_default();
    page.extend(sections(&closing_help).to_roff().bytes());
    page
}

/// Converts the text that ends a long help into sections, such as `EXAMPLES`. `clap_mangen` would
/// fill it as one paragraph, which joins the examples.
fn sections(help: &str) -> Roff {
    let mut roff = Roff::new();
    let mut lines = help.lines().peekable();
    while let Some(line) = lines.next() {
        let is_indented = |line: &&str| line.starts_with(' ');
        if is_indented(&line) {
            let rest = std::iter::from_fn(|| lines.next_if(is_indented));
            indented_block(&mut roff, &Vec::from_iter(std::iter::once(line).chain(rest)));
        } else if let Some(title) = line.strip_suffix(':') {
            roff.control("SH", [title.to_uppercase().as_str()]);
        } else if line.is_empty() {
            roff.control("PP", []);
        } else {
            roff.text([roman(line)]);
        }
    }
    roff
}

/// Renders two aligned columns as a list of terms, which wraps, and anything else verbatim.
fn indented_block(roff: &mut Roff, lines: &[&str]) {
    let lines = lines.iter().map(|line| line.strip_prefix("  ").unwrap_or(line));
    let terms =
        lines.clone().map(|line| line.split_once("  ").filter(|(term, _)| !term.is_empty()));
    if let Some(terms) = terms.collect::<Option<Vec<_>>>() {
        for (term, meaning) in terms {
            roff.control("TP", []).text([bold(term)]).text([roman(meaning.trim_start())]);
        }
        roff.control("PP", []);
    } else {
        roff.control("nf", []);
        for line in lines {
            roff.text([roman(line)]);
        }
        roff.control("fi", []);
    }
}
