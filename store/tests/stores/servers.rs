//! Database servers for tests. Each has its own loopback port and temporary data directory.
//!
//! `MYSQLD` names the MySQL server's program. The default is `mysql-8.4`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use sqlx::{Connection as _, MySqlConnection, PgConnection};
use weft_test_support::{postgres, servers};

/// How long a server may take to start accepting connections.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Creates an application's database and user, with the server's default authentication.
const MYSQL_SETUP: &str = "CREATE DATABASE IF NOT EXISTS shop;
    CREATE USER IF NOT EXISTS app IDENTIFIED BY 'secret', root@'127.0.0.1';
    GRANT ALL ON shop.* TO app;
    GRANT ALL ON *.* TO root@'127.0.0.1' WITH GRANT OPTION;
";

/// These save time, memory, disk and a port. The files still survive a killed server.
const MYSQL_SAVINGS: [&str; 6] = [
    "--innodb-doublewrite=OFF",
    "--innodb-flush-method=nosync",
    "--innodb-redo-log-capacity=32M",
    "--mysqlx=OFF",
    "--performance-schema=OFF",
    "--sync-binlog=0",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Postgres,
    MariaDb,
    MySql,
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

    /// Returns the URL for a direct connection with all privileges.
    pub(crate) fn admin_url(&self) -> String {
        self.url().replace("app:secret@", "root@")
    }

    /// Returns the URL for a connection through another loopback port, such as a proxy's.
    pub(crate) fn url_at(&self, port: u16) -> String {
        match self.kind {
            Kind::Postgres => format!("postgres://weft@127.0.0.1:{port}/postgres"),
            Kind::MariaDb | Kind::MySql => format!("mysql://app:secret@127.0.0.1:{port}/shop"),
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
        // MySQL authenticates a user's first login differently, so that one is left to the test.
        let url = self.admin_url();
        let is_ready = async || match self.kind {
            Kind::Postgres => PgConnection::connect(&url).await.is_ok(),
            Kind::MariaDb | Kind::MySql => MySqlConnection::connect(&url).await.is_ok(),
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
    let initialize = |command: &mut Command| {
        let prepared = command.current_dir(folder).output().expect("the program is installed");
        let output = [prepared.stdout, prepared.stderr].concat();
        let output = String::from_utf8_lossy(&output);
        assert!(prepared.status.success(), "failed to initialize {kind:?}: {output}");
    };
    match kind {
        Kind::Postgres => postgres::prepare_primary(folder, port),
        Kind::MariaDb => {
            let command = |name| mysql_command(&program(name, "mariadb-server-core"), folder);
            let options = ["--auth-root-authentication-method=normal", "--skip-test-db"];
            initialize(command("mariadb-install-db").args(options));
            serve_mysql(command("mariadbd"), folder, port)
        }
        Kind::MySql => {
            let name = std::env::var("MYSQLD").unwrap_or_else(|_| "mysql-8.4".to_owned());
            let mysqld = program(&name, "mysql-server");
            let command = |folder: &Path| {
                let mut command = mysql_command(&mysqld, folder);
                command.args(MYSQL_SAVINGS);
                command
            };
            // Initialization takes longer than most tests, so they all copy the result of one.
            let shared = Path::new(env!("CARGO_TARGET_TMPDIR"));
            let template = shared.join(name.replace('/', "-"));
            if !template.exists() {
                let new = tempfile::tempdir_in(shared).expect("a temporary directory");
                initialize(command(new.path()).arg("--initialize-insecure"));
                // This fails if another test has finished first.
                let _ = fs::rename(new.path().join("data"), &template);
            }
            initialize(Command::new("cp").arg("-R").arg(template).arg("data"));
            serve_mysql(command(folder), folder, port)
        }
        Kind::Redis => {
            let mut redis = Command::new(program("redis-server", "redis-server"));
            redis.args(["--port", &port.to_string(), "--bind", "127.0.0.1", "--save", ""]);
            redis
        }
    }
}

/// Returns a command for a program of MySQL or MariaDB that keeps its files in `folder`.
fn mysql_command(program: &Path, folder: &Path) -> Command {
    let mut command = Command::new(program);
    command.args(["--no-defaults", "--skip-name-resolve"]);
    command.arg(format!("--datadir={}", folder.join("data").display()));
    // A starting server deletes the temporary tables of others in a shared directory.
    command.env("TMPDIR", folder);
    // Both refuse to run as root by default.
    if rustix::process::geteuid().is_root() {
        command.arg("--user=root");
    }
    command
}

fn serve_mysql(mut server: Command, folder: &Path, port: u16) -> Command {
    let setup = folder.join("setup.sql");
    fs::write(&setup, MYSQL_SETUP).expect("a writable directory");
    server.arg(format!("--init-file={}", setup.display()));
    server.args(["--bind-address=127.0.0.1", &format!("--port={port}")]);
    server.arg(format!("--socket={}", folder.join("socket").display()));
    server
}

/// Finds a program, or panics with the name of the package that provides it.
fn program(name: &str, package: &str) -> PathBuf {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let folders = std::env::split_paths(&path).chain([PathBuf::from("/usr/sbin")]);
    let found = folders.map(|folder| folder.join(name)).find(|path| path.exists());
    found.unwrap_or_else(|| panic!("{name} is missing: install the package {package}"))
}
