//! Tests of argument parsing and help text across all commands.

use super::*;

fn parse(line: &str) -> Result<Cli, clap::Error> {
    Cli::try_parse_from(line.split_whitespace())
}

#[test]
fn clap_definitions_are_consistent() {
    Cli::command().debug_assert();
}

#[test]
fn valid_command_lines_parse() {
    for line in [
        "weft agent",
        "weft agent --name a --seed a:1 --seed file:/x --insecure --http off --log-format json",
        "weft agent --insecure=false --http-insecure",
        "weft members --agent http://127.0.0.1:1 --output json --timeout 500ms",
        "weft status -o json",
        "weft invalidate k",
        "weft invalidate --namespace users k1 k2",
        "weft invalidate --stdin",
        "weft watch --namespace n --key k --count 3",
        "weft watch --prefix k --after 0",
        "weft watch --pattern k*",
        "weft wait --members 5 --timeout 10",
        "weft check",
        "weft forget worker-7 --timeout 2s",
        "weft regions -o json",
        "weft link pause us",
        "weft link resync us",
        "weft op --wait applied --wait-in us,ap --quorum 1",
        "weft invalidate k --regions us,ap --wait applied",
        "weft why -n users ann",
        "weft lease -n sessions login:42 --for 30s",
        "weft lease login:42 --revoke",
        "weft publish -n orders 42 shipped",
        "weft agent --horizon strict",
        "weft config print --origin --region eu",
        "weft config check weft.toml",
        "weft keys new",
        "weft keys list -o json",
        "weft keys add new.key",
        "weft keys use 127547f7",
        "weft keys drop 127547f7 --token-file t",
        "weft agent --key-file weft.key",
        "weft demo",
    ] {
        parse(line).map(|_| ()).unwrap_or_else(|error| panic!("{line}: {error}"));
    }
}

/// Parses the examples of every subcommand, except those that need a shell to remove quotes.
#[test]
fn help_examples_parse() {
    let mut commands: Vec<_> = Cli::command().get_subcommands().cloned().collect();
    while let Some(command) = commands.pop() {
        commands.extend(command.get_subcommands().cloned());
        let help = command.get_after_long_help().map(ToString::to_string).unwrap_or_default();
        let examples = help.lines().skip_while(|&line| line != "Examples:");
        let examples = examples.take_while(|line| !line.is_empty());
        for part in examples.flat_map(|line| line.split(['|', '&', ';', '<', '>', '#'])) {
            if part.trim().starts_with("weft ") && !part.contains(['\'', '"']) {
                parse(part).map(drop).unwrap_or_else(|error| panic!("{part}: {error}"));
            }
        }
    }
}

#[test]
fn invalid_command_lines_are_usage_errors() {
    for line in [
        "weft",
        "weft invalidate",
        "weft agent --sed a:1",
        "weft agent extra",
        "weft agent --key secret",
        "weft wait --timeout never",
        "weft watch --key k --prefix k",
        "weft lease login:42",
        "weft lease login:42 --for 30s --revoke",
        "weft members --output xml",
        "weft members --agent https://127.0.0.1",
    ] {
        assert_eq!(parse(line).expect_err(line).exit_code(), i32::from(exit::USAGE), "{line}");
    }
}

#[test]
fn long_help_has_a_summary_and_examples() {
    let mut commands = vec![Cli::command()];
    while let Some(mut command) = commands.pop() {
        commands.extend(command.get_subcommands().filter(|sub| !sub.is_hide_set()).cloned());
        let help = command.render_long_help().to_string();
        assert!(command.get_about().is_some() && help.contains("Examples:"), "{help}");
    }
}

#[test]
fn long_help_shows_the_description_of_the_argument_struct() {
    let command = Cli::command();
    let forget = command.find_subcommand("forget").expect("a subcommand");
    assert!(forget.get_long_about().is_some_and(|text| text.to_string().contains("partition")));
}

#[test]
fn every_long_help_lists_the_exit_codes() {
    let command = Cli::command();
    for sub in command.get_subcommands().filter(|sub| !sub.is_hide_set()) {
        let help = sub.clone().render_long_help().to_string();
        assert!(help.contains("Exit codes:"), "{}", sub.get_name());
    }
    assert!(command.clone().render_long_help().to_string().contains("Exit codes:"));
}

#[test]
fn short_help_fits_in_60_lines() {
    for sub in Cli::command().get_subcommands() {
        let lines = sub.clone().render_help().to_string().lines().count();
        assert!(lines <= 60, "{} has {lines} lines", sub.get_name());
    }
}

#[test]
fn help_groups_have_every_visible_command_once() {
    let mut cli = Cli::command();
    cli.build();
    let visible = cli.get_subcommands().filter(|sub| !sub.is_hide_set());
    let mut visible: Vec<_> = visible.map(clap::Command::get_name).collect();
    let mut grouped: Vec<_> = help::GROUPS.iter().flat_map(|&(_, names)| names).copied().collect();
    visible.sort_unstable();
    grouped.sort_unstable();
    assert_eq!(grouped, visible, "update GROUPS in help.rs");
}

#[test]
fn help_lists_commands_by_task_in_80_columns() {
    let mut cli = help::grouped(Cli::command()).term_width(80);
    for text in [cli.render_help().to_string(), cli.render_long_help().to_string()] {
        for &(task, names) in help::GROUPS {
            let (_, rest) = text.split_once(&format!("\n\n{task}:\n")).expect(task);
            let listed = rest.lines().map_while(|line| line.split_whitespace().next());
            assert_eq!(Vec::from_iter(listed), names, "{text}");
        }
        assert!(text.contains("Usage: weft") && text.contains("--version"), "{text}");
    }
}

#[test]
fn agent_short_help_has_the_essential_flags_and_long_help_has_all() {
    let mut agent = Cli::command().find_subcommand("agent").expect("a subcommand").clone();
    let (short, long) = (agent.render_help().to_string(), agent.render_long_help().to_string());
    let flags = |help: &str| -> Vec<String> {
        let rows = help.lines().filter(|row| row.starts_with("  -") || row.starts_with("      --"));
        let names = rows.filter_map(|row| row.split_once("--")?.1.split([' ', '[']).next());
        names.map(str::to_owned).collect()
    };
    assert_eq!(
        flags(&short).join(" "),
        "config help cluster name bind advertise seed key-file http http-token-file log"
    );
    assert!(short.contains("--help lists all"), "{short}");
    let visible = agent.get_arguments().filter(|arg| !arg.is_hide_set());
    assert_eq!(flags(&long).len(), visible.count(), "{long}");
}
