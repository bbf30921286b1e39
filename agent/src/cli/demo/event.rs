//! The output of `weft demo --dashboard`: text, or one JSON object per line.

use serde::Serialize;
use serde_json::json;
use weft::text::shell_word;
use weft_demo::{Format, IS_OPTIMISED};

use crate::cli::exit::Failure;
use crate::cli::output;
use crate::http::types::SCHEMA;

const UNOPTIMISED: &str = "This build is unoptimised, so its latencies are not representative.\n";

#[derive(Serialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub(super) enum Event {
    /// Every peer has joined. `pids` are those of the child processes.
    Ready {
        url: String,
        agent: String,
        redis: String,
        pids: Vec<u32>,
    },
    Killed {
        peer: String,
        pid: u32,
        restart_in_ms: u64,
    },
    Restarted {
        peer: String,
        pid: u32,
    },
}

impl Event {
    pub(super) fn print(&self, format: Format) -> Result<(), Failure> {
        let (format, text) = match format {
            Format::Table => (output::Format::Table, self.text()),
            Format::Json => {
                let mut line = json!(self);
                line["schema"] = SCHEMA.into();
                (output::Format::Json, line.to_string())
            }
        };
        output::print_as(format, &(text + "\n")).map(drop)
    }

    fn text(&self) -> String {
        match self {
            Self::Ready { url, agent, redis, pids } => {
                // Under `cargo demo`, the program is not installed.
                let weft = std::env::args_os().next().unwrap_or_else(|| "weft".into());
                let weft = shell_word(&weft.to_string_lossy());
                let caveat = if IS_OPTIMISED { "" } else { UNOPTIMISED };
                format!(
                    "{} peers are running under load. Open the dashboard:\n\n  {url}\n\n\
                     The link signs one browser in, within 60 s. For another link, run:\n\n  \
                     {weft} dashboard --agent {agent}\n\n\
                     The commands `top` and `doctor` take the same --agent. To use the Redis \
                     server:\n\n  redis-cli -u {redis}\n\n\
                     {caveat}Press Ctrl-C to stop.\n",
                    pids.len() + 1
                )
            }
            Self::Killed { peer, pid, restart_in_ms } => format!(
                "killed {peer} (pid {pid}) with SIGKILL; it restarts in {} s",
                *restart_in_ms as f64 / 1_000.0
            ),
            Self::Restarted { peer, pid } => {
                format!("restarted {peer} (pid {pid}) with empty caches")
            }
        }
    }
}
