//! The threads that wait for the agent, the keyboard and signals.
//!
//! They are not joined, because quitting must not wait for a blocked read.

use std::io;
use std::sync::mpsc::{Receiver, sync_channel};
use std::thread;
use std::time::Duration;

use ratatui::crossterm::event;
use tokio::signal::unix::{SignalKind, signal};

use crate::cli::client::Client;
use crate::cli::exit::Failure;
use crate::cli::fleet;
use crate::http::types::FleetDocument;

/// The pause between requests, also after a failure. The agent answers from its own copy, so this
/// does not affect how often it asks other peers.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Enough to handle a burst of keys with one redraw. A thread waits while the queue is full.
const QUEUE_EVENTS_MAX: usize = 64;

pub(super) enum Event {
    Fleet(Result<Box<FleetDocument>, Failure>),
    /// A key or a change of the window's size.
    Terminal(io::Result<event::Event>),
    /// A signal asked the process to end.
    Signal,
}

/// Installs the signal handlers and starts the threads.
pub(super) fn start(client: Client) -> io::Result<Receiver<Event>> {
    let (sender, receiver) = sync_channel(QUEUE_EVENTS_MAX);
    let spawn = |name: &str, mut next: Box<dyn FnMut() -> Event + Send>| {
        let sender = sender.clone();
        thread::Builder::new()
            .name(name.to_owned())
            .spawn(move || while sender.send(next()).is_ok() {})
    };
    spawn("top-signals", Box::new(signals()?))?;
    spawn("top-keys", Box::new(|| Event::Terminal(event::read())))?;
    let poll = move || {
        thread::sleep(POLL_INTERVAL);
        Event::Fleet(fleet::fetch(&client).and_then(|response| response.read()))
    };
    spawn("top-agent", Box::new(poll))?;
    Ok(receiver)
}

/// Returns a function that waits for the next terminating signal.
fn signals() -> io::Result<impl FnMut() -> Event + Send> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let listen = |kind| {
        let _context = runtime.enter();
        signal(kind)
    };
    let mut terminate = listen(SignalKind::terminate())?;
    let mut interrupt = listen(SignalKind::interrupt())?;
    let mut hangup = listen(SignalKind::hangup())?;
    let mut quit = listen(SignalKind::quit())?;
    Ok(move || {
        runtime.block_on(async {
            tokio::select! {
                _ = terminate.recv() => Event::Signal,
                _ = interrupt.recv() => Event::Signal,
                _ = hangup.recv() => Event::Signal,
                _ = quit.recv() => Event::Signal,
            }
        })
    })
}
