//! PostgreSQL primaries and standbys on loopback, with or without root.
//!
//! `POSTGRES_BIN` names the directory of the server's programs. The default is the newest version
//! that Debian has installed, and then the `PATH`.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use rustix::process::{Signal, geteuid};

use crate::servers::{START_TIMEOUT, Server};
use crate::wait_until;

/// PostgreSQL refuses to run as root, so root runs it as this user.
const NOBODY: u32 = 65_534;

/// A running server that does not sync its data. Dropping it stops it and removes the data.
#[derive(Debug)]
pub struct Postgres(Server);

impl Postgres {
    /// Starts a server with an empty database.
    pub fn primary() -> Self {
        Self::start(prepare_primary)
    }

    /// Starts a streaming standby of this server, which applies each commit after `delay`.
    #[must_use]
    pub fn standby(&self, delay: Duration) -> Self {
        Self::start(|directory, port| {
            let mut backup = program("pg_basebackup");
            backup.args(["--dbname", &self.url(), "--write-recovery-conf", "--checkpoint=fast"]);
            let mut command = prepare(backup, directory, port);
            command.arg(format!("--recovery_min_apply_delay={}", delay.as_millis()));
            command
        })
    }

    /// Returns the URL for a superuser's connection.
    pub fn url(&self) -> String {
        format!("postgres://weft@{}/postgres?sslmode=disable", self.0.addr())
    }

    /// Returns the address that the server listens on.
    pub const fn addr(&self) -> SocketAddr {
        self.0.addr()
    }

    /// Stops the server without a checkpoint, if it runs.
    pub fn crash(&mut self) {
        quit(&mut self.0);
    }

    /// Shuts the server down if it runs, and starts it with the same port and data.
    pub fn restart(&mut self) {
        self.0.stop(Signal::INT);
        let starts = |server: &Server| server.log().matches("system is ready to accept").count();
        let before = starts(&self.0);
        self.0.restart();
        wait_until("PostgreSQL accepts queries", START_TIMEOUT, || starts(&self.0) > before);
    }

    /// Starts PgBouncer in front of this server. It connects every client as `user`.
    pub fn pgbouncer(&self, user: &str, pool_mode: &str) -> Server {
        let mut pooler = Server::new(|directory, port| {
            let settings = format!(
                "[databases]\npostgres = host=127.0.0.1 port={} user={user}\n\
                 [pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\n\
                 auth_type = any\npool_mode = {pool_mode}\n",
                self.addr().port()
            );
            let file = directory.join("pgbouncer.ini");
            fs::write(&file, settings).expect("a writable directory");
            set_mode(directory, 0o755);
            set_mode(&file, 0o644);
            let mut command = unprivileged(Path::new("pgbouncer"));
            command.arg(file);
            command
        });
        pooler.restart();
        pooler
    }

    fn start(prepare: impl FnOnce(&Path, u16) -> Command) -> Self {
        let mut server = Self(Server::new(|directory, port| {
            let mut command = prepare(directory, port);
            command.arg("--fsync=off");
            command
        }));
        server.restart();
        server
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        self.crash();
    }
}

/// Creates a database in `directory`, and returns the command that serves it to the user `weft`.
///
/// Call [`quit`] before the server is dropped.
pub fn prepare_primary(directory: &Path, port: u16) -> Command {
    let mut initdb = program("initdb");
    initdb.args(["--username=weft", "--auth=trust", "--encoding=UTF8", "--locale=C"]);
    prepare(initdb, directory, port)
}

/// Stops a PostgreSQL server without a checkpoint, if it runs.
///
/// SIGKILL would leave its backends and its shared memory behind, and the kernel limits the number
/// of segments.
pub fn quit(server: &mut Server) {
    server.stop(Signal::QUIT);
}

/// Fills a data directory with `initialize`, and returns the command that serves it.
fn prepare(mut initialize: Command, directory: &Path, port: u16) -> Command {
    let data = directory.join("data");
    fs::create_dir(&data).expect("a writable directory");
    set_mode(directory, 0o755);
    set_mode(&data, 0o700);
    if geteuid().is_root() {
        chown(&data, Some(NOBODY), Some(NOBODY)).expect("root can change owners");
    }
    initialize.args(["--no-sync", "--pgdata"]).arg(&data).current_dir(directory);
    // Ctrl-C lets it finish, so that the caller sees the signal instead of a failure.
    let output = initialize.process_group(0).output().unwrap_or_else(|error| {
        panic!("cannot run {initialize:?}: {error}; install the package postgresql")
    });
    assert!(output.status.success(), "{initialize:?}: {}", String::from_utf8_lossy(&output.stderr));

    let mut postgres = program("postgres");
    postgres.arg("-D").arg(&data).args(["-h", "127.0.0.1", "-p", &port.to_string(), "-k", ""]);
    postgres
}

/// Returns a command for one of PostgreSQL's programs, which Debian installs outside the `PATH`.
///
/// Under root, the program runs as `nobody`.
pub fn program(name: &str) -> Command {
    if let Some(directory) = std::env::var_os("POSTGRES_BIN").filter(|value| !value.is_empty()) {
        return unprivileged(&Path::new(&directory).join(name));
    }
    let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let debian = versions.map(|version| version.path().join("bin").join(name));
    let found = debian.filter(|path| path.exists()).max();
    unprivileged(&found.unwrap_or_else(|| PathBuf::from(name)))
}

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).expect("a new file or directory");
}

fn unprivileged(program: &Path) -> Command {
    let mut command = Command::new(program);
    if geteuid().is_root() {
        command.uid(NOBODY).gid(NOBODY);
    }
    command
}
