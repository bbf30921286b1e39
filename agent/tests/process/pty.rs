//! Runs `weft` in a pseudo-terminal, and reads its screen through a terminal emulator.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::num::NonZeroU16;
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd};
use std::os::unix::fs::OpenOptionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use rustix::process::{ioctl_tiocsctty, setsid};
use rustix::termios::{LocalModes, Winsize, tcgetattr, tcsetwinsize};
use vt100::{Parser, Screen};
use weft_test_support::wait_until;

use crate::agents::{POLL_INTERVAL, signal};
use crate::support::{TIMEOUT, WEFT};

/// A process whose controlling terminal is 80×24 at first. It is killed on drop.
pub(crate) struct Pty {
    child: Child,
    master: File,
    parser: Arc<Mutex<Parser>>,
    initial_modes: LocalModes,
}

impl Pty {
    pub(crate) fn spawn(args: &[&str], env: &[(&str, &str)]) -> Self {
        let (master, slave) = open();
        set_size(&master, 80, 24);
        let initial_modes = tcgetattr(&master).expect("read the modes").local_modes;
        let mut command = Command::new(WEFT);
        command.args(args).env_clear().env("TERM", "xterm").envs(env.iter().copied());
        let copy = || slave.try_clone().expect("duplicate the terminal");
        command.stdin(copy()).stdout(copy()).stderr(copy());
        // SAFETY: the closure makes two system calls and does not allocate.
        unsafe { command.pre_exec(move || Ok(setsid().and_then(|_| ioctl_tiocsctty(&slave))?)) };
        let child = command.spawn().expect("run the binary");

        let parser = Arc::new(Mutex::new(Parser::new(extent(24), extent(80), 0)));
        let (mut output, shared) = (master.try_clone().expect("duplicate"), Arc::clone(&parser));
        std::thread::spawn(move || {
            let mut buffer = [0; 4096];
            while let Ok(count @ 1..) = output.read(&mut buffer) {
                shared.lock().expect("lock is not poisoned").process(&buffer[..count]);
            }
        });
        Self { child, master, parser, initial_modes }
    }

    pub(crate) fn press(&self, keys: &str) {
        (&self.master).write_all(keys.as_bytes()).expect("write to the terminal");
    }

    pub(crate) fn resize(&self, columns: u16, rows: u16) {
        let (height, width) = (extent(rows), extent(columns));
        self.parser.lock().expect("lock is not poisoned").screen_mut().set_size(height, width);
        set_size(&self.master, columns, rows);
    }

    pub(crate) fn signal(&self, number: i32) {
        signal(&self.child, number);
    }

    /// Waits until the screen's lines, with runs of spaces collapsed, satisfy `condition`.
    #[track_caller]
    pub(crate) fn wait_for(&self, condition: impl Fn(&str) -> bool) -> Screen {
        let start = Instant::now();
        loop {
            let screen = self.screen();
            let collapse =
                |row: String| row.split_whitespace().collect::<Vec<_>>().join(" ") + "\n";
            let text: String = screen.rows(0, screen.size().1.get()).map(collapse).collect();
            if condition(&text) {
                return screen;
            }
            assert!(start.elapsed() < TIMEOUT, "unexpected screen:\n{text}");
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Waits until the screen shows all of `texts`.
    #[track_caller]
    pub(crate) fn shows(&self, texts: &[&str]) -> Screen {
        self.wait_for(|screen| texts.iter().all(|text| screen.contains(text)))
    }

    /// Waits for the process to exit, asserts that it restored the terminal, and returns its code.
    pub(crate) fn exit_code(mut self) -> Option<i32> {
        wait_until("the process exits", TIMEOUT, || matches!(self.child.try_wait(), Ok(Some(_))));
        wait_until("the screen and the cursor are restored", TIMEOUT, || {
            !self.screen().alternate_screen() && !self.screen().hide_cursor()
        });
        assert_eq!(
            tcgetattr(&self.master).expect("read the modes").local_modes,
            self.initial_modes
        );
        self.child.wait().expect("reap the process").code()
    }

    fn screen(&self) -> Screen {
        self.parser.lock().expect("lock is not poisoned").screen().clone()
    }
}

impl Drop for Pty {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Opens both ends. Unlike with `openpty`, the children of concurrent tests cannot inherit them.
fn open() -> (File, OwnedFd) {
    let mut options = File::options();
    let master = options.read(true).write(true).custom_flags(libc::O_NOCTTY).open("/dev/ptmx");
    let master = master.expect("open a pseudo-terminal");
    let flags = libc::O_RDWR | libc::O_NOCTTY | libc::O_CLOEXEC;
    // SAFETY: the calls take no pointers, and the second returns a descriptor with no other owner.
    let slave = unsafe {
        assert_eq!(libc::unlockpt(master.as_raw_fd()), 0, "{}", io::Error::last_os_error());
        let slave = libc::ioctl(master.as_raw_fd(), libc::TIOCGPTPEER, flags);
        assert!(slave >= 0, "{}", io::Error::last_os_error());
        OwnedFd::from_raw_fd(slave)
    };
    (master, slave)
}

fn extent(cells: u16) -> NonZeroU16 {
    NonZeroU16::new(cells).expect("a terminal is not empty")
}

fn set_size(master: &File, columns: u16, rows: u16) {
    let size = Winsize { ws_col: columns, ws_row: rows, ws_xpixel: 0, ws_ypixel: 0 };
    tcsetwinsize(master, size).expect("set the window size");
}
