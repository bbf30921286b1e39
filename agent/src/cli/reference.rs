//! Generates the commands and flags of `docs/reference/cli.md` from their help texts, and their
//! list in `tests/surface`.

use std::collections::{BTreeMap, BTreeSet};

use clap::{Arg, Args, Command, CommandFactory as _};

use super::Cli;
use super::client::ConnectionArgs;
use super::exit::EXIT_CODES_HELP;
use super::help::GROUPS;
use crate::config::SettingArgs;
use crate::reference::{assert_block_current, assert_current, describe, markdown, table};

const PAGE: &str = "docs/reference/cli.md";
const HEADER: [&str; 3] = ["Argument", "Default", "Description"];

type Row = [String; 3];

#[test]
fn cli_reference_is_current() {
    let mut cli = Cli::command().disable_help_subcommand(true);
    cli.build();
    let mut sections = Sections {
        client_options: rows_of::<ConnectionArgs>(),
        settings: rows_of::<SettingArgs>(),
        ..Sections::default()
    };
    let mut index = Vec::new();
    for &(task, names) in GROUPS {
        sections.blocks.push(format!("## {task}"));
        let mut links = Vec::new();
        for command in names.iter().filter_map(|name| cli.find_subcommand(name)) {
            links.push(link(command.get_name()));
            sections.add(command, command.get_name());
        }
        index.push([task.to_owned(), links.join(", ")]);
    }
    let client_options = format!(
        "{}\nThese commands do not take them: {}.",
        table(HEADER, sections.client_options),
        sections.non_clients.join(", ")
    );
    let exit_codes = EXIT_CODES_HELP.lines().skip(1).map(|line| {
        let (code, meaning) = line.trim().split_once(' ').expect("a code and its meaning");
        [code, meaning].map(markdown)
    });
    let blocks = sections.blocks.iter().map(|it| it.trim()).filter(|it| !it.is_empty());

    assert_block_current(PAGE, "index", &table(["Task", "Commands"], index));
    assert_block_current(PAGE, "client options", &client_options);
    assert_block_current(PAGE, "exit codes", &table(["Code", "Meaning"], exit_codes));
    assert_block_current(PAGE, "commands", &Vec::from_iter(blocks).join("\n\n"));
}

/// Lists what the manual documents, including the alias `--http`, which its flag's help names.
#[test]
fn surface_reference_is_current() {
    fn list(command: &Command, path: &str, lines: &mut BTreeSet<String>) {
        for arg in command.get_arguments().filter(|arg| !arg.is_hide_set()) {
            let longs = arg.get_long().into_iter().chain(arg.get_all_aliases().unwrap_or_default());
            lines.extend(longs.map(|long| format!("{path} --{long}\n")));
            lines.extend(arg.get_short().map(|short| format!("{path} -{short}\n")));
            lines.extend(arg.is_positional().then(|| format!("{path} <{}>\n", arg.get_id())));
        }
        for child in command.get_subcommands().filter(|child| !child.is_hide_set()) {
            let path = format!("{path} {}", child.get_name());
            lines.insert(format!("{path}\n"));
            list(child, &path, lines);
        }
    }
    let mut lines = BTreeSet::new();
    list(&Cli::command(), "weft", &mut lines);
    assert_current("tests/surface/commands.txt", &String::from_iter(lines));
}

/// The sections of the commands, in which each shared flag is described once.
#[derive(Default)]
struct Sections {
    blocks: Vec<String>,
    client_options: Vec<Row>,
    settings: Vec<Row>,
    /// The command whose section describes each flag.
    owners: BTreeMap<Row, String>,
    non_clients: Vec<String>,
}

impl Sections {
    /// Adds a command and its subcommands. `path` is its full name without `weft`.
    fn add(&mut self, command: &Command, path: &str) {
        let level = if path.contains(' ') { "####" } else { "###" };
        self.blocks.push(format!("{level} weft {path}"));
        if command.get_positionals().next().is_some() {
            let usage = command.clone().render_usage().to_string();
            self.blocks.push(format!("`{}`", usage.trim_start_matches("Usage: ")));
        }
        let about = command.get_long_about().or_else(|| command.get_about()).expect("a summary");
        self.blocks.extend(about.to_string().split("\n\n").map(|text| describe(text).0));
        self.add_arguments(command, path);

        let closing = command.get_after_long_help().map(ToString::to_string).unwrap_or_default();
        let is_note = |text: &&str| !text.starts_with("Examples:") && *text != EXIT_CODES_HELP;
        self.blocks.extend(closing.split("\n\n").filter(is_note).map(|note| {
            if note.contains("\n  ") { format!("```text\n{note}\n```") } else { markdown(note) }
        }));
        for child in command.get_subcommands().filter(|child| !child.is_hide_set()) {
            self.add(child, &format!("{path} {}", child.get_name()));
        }
    }

    fn add_arguments(&mut self, command: &Command, path: &str) {
        let mut rows = rows(command);
        if command.get_arguments().any(|arg| arg.get_long() == Some("agent")) {
            rows.retain(|row| !self.client_options.contains(row));
        } else if !command.has_subcommands() {
            self.non_clients.push(format!("`{path}`"));
        }
        if self.settings.iter().all(|row| rows.contains(row)) {
            rows.retain(|row| !self.settings.contains(row));
            self.blocks.push("[Configuration](configuration.md) lists the settings.".to_owned());
        }
        let mut shared: BTreeMap<String, Vec<String>> = BTreeMap::new();
        rows.retain(|row| {
            let owner = self.owners.entry(row.clone()).or_insert_with(|| path.to_owned());
            let is_shared = owner.as_str() != path && row[0].starts_with("`-");
            if is_shared {
                shared.entry(link(owner)).or_default().push(row[0].clone());
            }
            !is_shared
        });
        self.blocks.push(if rows.iter().all(|[_, default, _]| default.is_empty()) {
            table([HEADER[0], HEADER[2]], rows.into_iter().map(|[name, _, text]| [name, text]))
        } else {
            table(HEADER, rows)
        });
        for (owner, flags) in shared {
            self.blocks.push(format!("Like {owner}, it takes {}.", flags.join(", ")));
        }
    }
}

fn link(path: &str) -> String {
    format!("[`{path}`](#weft-{})", path.replace(' ', "-"))
}

fn rows_of<A: Args>() -> Vec<Row> {
    let mut command = A::augment_args(Command::new("weft"));
    command.build();
    rows(&command)
}

fn rows(command: &Command) -> Vec<Row> {
    let is_listed = |arg: &&Arg| !arg.is_hide_set() && arg.get_long() != Some("help");
    command.get_arguments().filter(is_listed).map(row).collect()
}

fn row(arg: &Arg) -> Row {
    let help = arg.get_long_help().or_else(|| arg.get_help()).expect("a help text");
    let (mut text, mut default) = describe(&help.to_string());
    if arg.get_action().takes_values() {
        let values = arg.get_possible_values().into_iter().filter(|value| !value.is_hide_set());
        let values = Vec::from_iter(values.map(|value| match value.get_help() {
            Some(help) => format!("`{}` ({})", value.get_name(), markdown(&help.to_string())),
            None => format!("`{}`", value.get_name()),
        }));
        if !values.is_empty() {
            text += &format!(" Values: {}.", values.join(", "));
        }
        let defaults = arg.get_default_values();
        if !defaults.is_empty() {
            let defaults = Vec::from_iter(defaults.iter().map(|value| value.to_string_lossy()));
            default = format!("`{}`", defaults.join(","));
        }
    }
    if let Some(variable) = arg.get_env() {
        text += &format!(" Variable: `{}`.", variable.to_string_lossy());
    }
    let short = arg.get_short().map(|short| format!("-{short}, ")).unwrap_or_default();
    [format!("`{short}{arg}`"), default, text]
}
