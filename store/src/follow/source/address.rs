//! The URL of a source. No message repeats a part of it that could be a password.

use std::fmt;
use std::path::PathBuf;

use sqlx::ConnectOptions as _;
use sqlx::postgres::PgConnectOptions;
use tracing::subscriber::{NoSubscriber, with_default};
use url::Url;

use super::name;

const FORM: &str = "write postgres://USER:PASSWORD@HOST:PORT/DATABASE with one host, and escape \
                    each @ / ? # within a part as %40 %2F %3F %23";
const PASSWORD_FILE: &str = "password_file";
/// Enough for the signed tokens that some services use as passwords.
const PASSWORD_BYTES_MAX: u64 = 16 * 1024;
/// sqlx would ignore any other option, such as a misspelt `sslmode`.
const OPTIONS: [&str; 13] = [
    "application_name",
    "dbname",
    "host",
    "hostaddr",
    "options",
    "password",
    PASSWORD_FILE,
    "port",
    "sslcert",
    "sslkey",
    "sslmode",
    "sslrootcert",
    "user",
];

#[derive(Clone, PartialEq, Eq)]
pub(super) struct Address {
    url: Url,
    password_file: Option<PathBuf>,
    /// The host, port and database.
    pub(super) name: String,
}

impl Address {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let url = Url::parse(text).map_err(|error| format!("{error}; {FORM}"))?;
        // After an unescaped delimiter, the rest of a password would pass for another part.
        let is_valid = ["postgres", "postgresql"].contains(&url.scheme())
            && !url[url::Position::BeforePath..].contains(['@', '#'])
            && !url.host_str().is_some_and(|host| host.contains(','));
        if !is_valid {
            return Err(format!("not a PostgreSQL URL; {FORM}"));
        }
        if let Some(at) = url.query_pairs().position(|(name, _)| !OPTIONS.contains(&&*name)) {
            // Its name could be the part of a password after an unescaped `&`.
            return Err(format!("option number {} is unknown; use {}", at + 1, OPTIONS.join(", ")));
        }
        let option = |wanted| url.query_pairs().find(|(name, _)| name == wanted).map(|it| it.1);
        let password_file = option(PASSWORD_FILE).map(|path| PathBuf::from(&*path));
        if password_file.is_some() && (url.password().is_some() || option("password").is_some()) {
            return Err(format!("it has both a password and `{PASSWORD_FILE}`; keep one"));
        }
        let options = parse_options(&url)?;
        let database = options.get_database().unwrap_or_else(|| options.get_username());
        if name::check(database).is_err() || database.contains("password=") {
            return Err(format!("invalid database name; {FORM}"));
        }
        let socket = options.get_socket().map(|path| path.display().to_string());
        let host = socket.as_deref().unwrap_or_else(|| options.get_host());
        let name = format!("{host}:{}/{database}", options.get_port());
        Ok(Self { url, password_file, name })
    }

    /// Returns the options of a new connection. This reads files, so a new password takes effect.
    pub(super) fn options(&self) -> Result<PgConnectOptions, String> {
        // PgBouncer refuses `extra_float_digits`.
        let mut options =
            parse_options(&self.url)?.extra_float_digits(None).disable_statement_logging();
        if options.get_application_name().is_none() {
            options = options.application_name("weft");
        }
        let Some(path) = &self.password_file else { return Ok(options) };
        let text = weft::file::read_text(path, PASSWORD_BYTES_MAX).map_err(|error| {
            format!("cannot read `{PASSWORD_FILE}`: {error}; check the path and its permissions")
        })?;
        if text.trim().lines().count() != 1 {
            return Err(format!(
                "`{PASSWORD_FILE}` is empty or has several lines; put only the password in it"
            ));
        }
        Ok(options.password(text.trim()))
    }
}

impl fmt::Debug for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

fn parse_options(url: &Url) -> Result<PgConnectOptions, String> {
    // sqlx logs malformed lines of `.pgpass`, and its errors quote the URL's values.
    with_default(NoSubscriber::new(), || PgConnectOptions::from_url(url)).map_err(|_| {
        "invalid `sslmode`, `port`, `hostaddr` or % escape; `sslmode` is disable, allow, prefer, \
         require, verify-ca or verify-full"
            .to_owned()
    })
}
