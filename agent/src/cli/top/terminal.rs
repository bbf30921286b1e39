//! Takes over the terminal, and restores it on return and on a panic.

use std::io::{self, Stdout};
use std::mem::ManuallyDrop;

use ratatui::backend::CrosstermBackend;
use ratatui::crossterm::cursor::Show;
use ratatui::crossterm::execute;
use ratatui::crossterm::terminal::{
    EnterAlternateScreen, LeaveAlternateScreen, disable_raw_mode, enable_raw_mode,
};
use ratatui::{Frame, Terminal};

/// The exit code of a Rust program whose main thread panics.
const PANICKED: i32 = 101;

/// The terminal in raw mode, on the alternate screen.
///
/// The destructor of [`Terminal`] panics if the terminal has been closed, so it is never run.
pub(super) struct FullScreen(ManuallyDrop<Terminal<CrosstermBackend<Stdout>>>);

impl FullScreen {
    /// Enters full-screen mode. From now on, a panic on any thread ends the process.
    pub(super) fn enter() -> io::Result<Self> {
        let terminal = ManuallyDrop::new(Terminal::new(CrosstermBackend::new(io::stdout()))?);
        let report = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            // Keeps the main thread from drawing over the message.
            let _stdout = io::stdout().lock();
            restore();
            report(panic);
            std::process::exit(PANICKED);
        }));
        enable_raw_mode()?;
        let screen = Self(terminal);
        execute!(io::stdout(), EnterAlternateScreen)?;
        Ok(screen)
    }

    pub(super) fn draw(&mut self, draw: impl FnOnce(&mut Frame<'_>)) -> io::Result<()> {
        self.0.draw(draw).map(drop)
    }
}

impl Drop for FullScreen {
    fn drop(&mut self) {
        restore();
    }
}

fn restore() {
    // These fail only if the terminal is gone.
    drop(disable_raw_mode());
    drop(execute!(io::stdout(), LeaveAlternateScreen, Show));
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    /// Runs itself again, in the pseudo-terminal of `script`, to panic there.
    #[test]
    #[ignore = "needs script"]
    fn panic_on_any_thread_restores_the_terminal() {
        if std::env::var_os("PANIC_IN_FULL_SCREEN").is_some() {
            let mut screen = FullScreen::enter().unwrap();
            screen.draw(|_| {}).unwrap();
            drop(std::thread::spawn(|| panic!("injected")).join());
            return std::mem::forget(screen);
        }
        let line = "\"$TEST\" --ignored --nocapture panic_on_any_thread; echo \"exit $?\"; stty -a";
        let mut script = Command::new("script");
        script.args(["-qc", line, "/dev/null"]).env("SHELL", "/bin/sh").stdin(Stdio::null());
        script.env("TEST", std::env::current_exe().unwrap()).env("PANIC_IN_FULL_SCREEN", "1");
        let output = script.output().expect("this test needs script: apt-get install bsdutils");
        let mut parser = vt100::Parser::new(100.try_into().unwrap(), 200.try_into().unwrap(), 0);
        parser.process(&output.stdout);
        let (screen, text) = (parser.screen(), parser.screen().contents());
        assert!(!screen.alternate_screen() && !screen.hide_cursor(), "{text}");
        for expected in ["injected", "exit 101", " icanon", " echo "] {
            assert!(text.contains(expected), "no {expected:?} in {text}");
        }
    }
}
