//! Database servers for tests. Each has its own loopback port and temporary data directory.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use sqlx::{Connection as _, MySqlConnection, PgConnection};
use weft_test_support::{postgres, servers};

/// How long a server may take to start accepting connections.
const START_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Postgres,
    MariaDb,
    Redis,
}

/// A running server. It is killed, and its data removed, when this is dropped.
pub(crate) struct Server {
    kind: Kind,
    process: servers::Server,
}

impl Server {
    pub(crate) async fn start(kind: Kind) -> Self {
        Self::start_with(kind, &[]).await
    }

    /// Starts a server with extra command-line arguments, which also apply after a restart.
    pub(crate) async fn start_with(kind: Kind, arguments: &[&str]) -> Self {
        let process = servers::Server::new(|folder, port| {
            let mut command = prepare(kind, folder, port);
            command.args(arguments);
            command
        });
        let mut server = Self { kind, process };
        server.restart().await;
        server
    }

    pub(crate) fn port(&self) -> u16 {
        self.process.addr().port()
    }

    /// Returns the URL for a direct connection.
    pub(crate) fn url(&self) -> String {
        self.url_at(self.port())
    }

    /// Returns the URL for a connection through another loopback port, such as a proxy's.
    pub(crate) fn url_at(&self, port: u16) -> String {
        match self.kind {
            Kind::Postgres => format!("postgres://weft@127.0.0.1:{port}/postgres"),
            Kind::MariaDb => format!("mysql://root@127.0.0.1:{port}/mysql"),
            Kind::Redis => format!("redis://127.0.0.1:{port}"),
        }
    }

    /// Kills the server with SIGKILL. Does nothing if it has already been killed.
    pub(crate) fn kill(&mut self) {
        self.process.kill();
    }

    /// Kills the server if it is running, and starts it with the same port and data directory.
    pub(crate) async fn restart(&mut self) {
        self.kill();
        // A killed PostgreSQL server leaves its lock file behind.
        let _ = fs::remove_file(self.process.directory().join("data/postmaster.pid"));
        self.process.spawn();
        let url = self.url();
        let is_ready = async || match self.kind {
            Kind::Postgres => PgConnection::connect(&url).await.is_ok(),
            Kind::MariaDb => MySqlConnection::connect(&url).await.is_ok(),
            Kind::Redis => {
                let client = redis::Client::open(&url[..]).expect("a valid address");
                client.get_multiplexed_async_connection().await.is_ok()
            }
        };
        let waiting = async {
            while !is_ready().await {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        let result = tokio::time::timeout(START_TIMEOUT, waiting).await;
        assert!(result.is_ok(), "{:?} did not start: {}", self.kind, self.process.log());
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if self.kind == Kind::Postgres {
            postgres::quit(&mut self.process);
        }
    }
}

/// Creates the data directory in `folder`, and returns the command that runs the server.
fn prepare(kind: Kind, folder: &Path, port: u16) -> Command {
    let data = folder.join("data");
    let initialize = |command: &mut Command| {
        let prepared = command.current_dir(folder).output().expect("the program is installed");
        let output = [prepared.stdout, prepared.stderr].concat();
        let output = String::from_utf8_lossy(&output);
        assert!(prepared.status.success(), "failed to initialize {kind:?}: {output}");
    };
    match kind {
        Kind::Postgres => postgres::prepare_primary(folder, port),
        Kind::MariaDb => {
            let mut install = Command::new(program("mariadb-install-db", "mariadb-server-core"));
            install.args(["--no-defaults", "--auth-root-authentication-method=normal"]);
            install.args(["--skip-test-db", "--skip-name-resolve"]);
            install.arg(format!("--datadir={}", data.display()));
            // A starting server deletes the temporary tables of others in a shared directory.
            install.env("TMPDIR", folder);
            allow_root(&mut install);
            initialize(&mut install);

            let mut mariadb = Command::new(program("mariadbd", "mariadb-server-core"));
            mariadb.args(["--no-defaults", "--bind-address=127.0.0.1", "--skip-name-resolve"]);
            mariadb.arg(format!("--port={port}")).arg(format!("--datadir={}", data.display()));
            mariadb.arg(format!("--socket={}", folder.join("socket").display()));
            mariadb.env("TMPDIR", folder);
            allow_root(&mut mariadb);
            mariadb
        }
        Kind::Redis => {
            let mut redis = Command::new(program("redis-server", "redis-server"));
            redis.args(["--port", &port.to_string(), "--bind", "127.0.0.1", "--save", ""]);
            redis
        }
    }
}

/// Lets MariaDB run as root, which it refuses by default.
fn allow_root(command: &mut Command) {
    if rustix::process::geteuid().is_root() {
        command.arg("--user=root");
    }
}

/// Finds a program, or panics with the name of the package that provides it.
fn program(name: &str, package: &str) -> PathBuf {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let folders = std::env::split_paths(&path).chain([PathBuf::from("/usr/sbin")]);
    let found = folders.map(|folder| folder.join(name)).find(|path| path.exists());
    found.unwrap_or_else(|| panic!("{name} is missing: install the package {package}"))
}
