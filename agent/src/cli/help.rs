//! The command list of `weft --help`, grouped by task. Clap can list commands only in one section.

use clap::Command;

/// Each task with its commands. A command that is missing here does not appear in the help.
pub(super) const GROUPS: &[(&str, &[&str])] = &[
    ("Run peers", &["agent", "demo", "config", "keys"]),
    ("Use caches", &["invalidate", "watch", "publish", "lease", "source"]),
    ("Monitor a mesh", &["status", "members", "caches", "top", "dashboard", "check", "wait"]),
    ("Diagnose faults", &["doctor", "trace", "audit", "rtt"]),
    ("Maintain a mesh", &["reload", "log-level", "leave", "forget", "sink"]),
    ("Read and write values", &["get", "set", "delete", "dump", "redis"]),
    #[cfg(feature = "strong")]
    ("Use strong mode", &["lock", "elect", "strong"]),
    ("Operate regions", &["regions", "link", "op", "why"]),
    ("Get help", &["help", "man", "completions", "version"]),
];

/// The summary of `weft help`, a command that clap adds only when it parses.
const HELP_SUMMARY: &str = "Print this message or the help of a command";

/// Replaces the command list in the help of `cli` with [`GROUPS`].
pub(super) fn grouped(cli: Command) -> Command {
    let (header, literal) = (*cli.get_styles().get_header(), *cli.get_styles().get_literal());
    let names = GROUPS.iter().flat_map(|&(_, names)| names);
    let width = names.map(|name| name.len()).max().unwrap_or_default();
    let mut list = String::new();
    for &(task, names) in GROUPS {
        list += &format!("{header}{task}:{header:#}\n");
        for name in names {
            let about = cli.find_subcommand(name).and_then(Command::get_about);
            let summary = about.map_or_else(|| HELP_SUMMARY.to_owned(), ToString::to_string);
            list += &format!("  {literal}{name:width$}{literal:#}  {summary}\n");
        }
        list.push('\n');
    }
    // Unlike the text of a template, `before-help` is wrapped to the width of the terminal.
    cli.before_help(list.trim_end().to_owned()).help_template(format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n\
         {{before-help}}{header}Options:{header:#}\n{{options}}{{after-help}}"
    ))
}
