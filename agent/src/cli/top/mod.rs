//! `weft top`: a live view of the fleet in the terminal.
//!
//! The agent, the keyboard and signals each have a thread in [`events`], so none delays another.
//! The main thread applies their events to the [`State`] and redraws the screen.

mod events;
mod screen;
mod state;
mod table;
mod terminal;
#[cfg(test)]
mod tests;
mod theme;

use std::io::{self, IsTerminal as _};
use std::ops::ControlFlow;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;

use self::events::Event;
use self::state::State;
use self::terminal::FullScreen;
use self::theme::Theme;
use super::client::{Client, ConnectionArgs};
use super::exit::{self, AGENT, EXIT_CODES_HELP, Failure};
use super::fleet;
use super::output::Format;
use crate::http::types::FleetDocument;

/// The longest time between redraws, which keeps the age of stale data current.
const REDRAW_INTERVAL: Duration = Duration::from_secs(1);

/// Show a live view of all peers in the region.
///
/// Shows the health verdict, findings, totals with their last five minutes, and tables of peers,
/// caches and regions. If the agent stops responding, the view keeps the last data, shows its age
/// and reconnects.
///
/// With --once or --output json, or if stdout is not a terminal, prints one snapshot and exits.
///
/// The JSON output is that of GET /v1/fleet. Set NO_COLOR to disable colours.
#[derive(Debug, Args)]
#[command(after_long_help = format!(
    "Keys:
  Tab, Shift-Tab   show the next or previous table
  s, r             sort by the next column; reverse the order
  /                filter the rows; Enter keeps the filter and Esc clears it
  Up, Down         scroll; also Page Up, Page Down, Home and End
  q, Ctrl-C        quit

Examples:
  weft top
  weft top --once
  weft top --output json | jq -r .verdict

{EXIT_CODES_HELP}"
))]
pub(super) struct TopArgs {
    /// Print one snapshot as plain text and exit
    #[arg(long)]
    once: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

pub(super) fn run(args: &TopArgs) -> Result<ExitCode, Failure> {
    let client = args.connection.client()?;
    // A wrong address or token fails here, like in any other command.
    let response = fleet::fetch(&client)?;
    let format = args.connection.client.output;
    let is_dumb = std::env::var_os("TERM").is_some_and(|term| term == "dumb");
    if args.once || format == Format::Json || is_dumb || !io::stdout().is_terminal() {
        response.print(format, fleet::render_all)?;
        return Ok(ExitCode::SUCCESS);
    }
    interact(client, response.read()?).map_err(|error| {
        Failure::new(AGENT, format!("cannot use the terminal: {error}; pass --once for plain text"))
    })
}

fn interact(client: Client, document: FleetDocument) -> io::Result<ExitCode> {
    // The signal handlers must be installed before the terminal needs restoring.
    let events = events::start(client)?;
    let mut terminal = FullScreen::enter()?;
    let mut state = State::new(document, Instant::now());
    let theme = Theme::from_environment();
    loop {
        terminal.draw(|frame| screen::draw(frame, &mut state, theme, Instant::now()))?;
        let first = events.recv_timeout(REDRAW_INTERVAL).ok();
        for event in first.into_iter().chain(events.try_iter()) {
            match event {
                Event::Fleet(Ok(document)) => state.update(*document, Instant::now()),
                Event::Fleet(Err(failure)) => state.problem = Some(failure.message),
                Event::Terminal(input) => {
                    let key = input?.as_key_press_event();
                    if key.is_some_and(|key| state.handle_key(key) == ControlFlow::Break(())) {
                        return Ok(ExitCode::SUCCESS);
                    }
                }
                Event::Signal => return Ok(exit::code(exit::INTERRUPTED)),
            }
        }
    }
}
