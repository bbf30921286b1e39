//! Finds the password in `password_file`, the URL, `PGPASSWORD` or `.pgpass`, in this order.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::{env, mem};

use weft::file::read_text;

use super::address::Host;
use super::{Address, Error};

/// Enough for the signed tokens that some services use as passwords.
const PASSWORD_BYTES_MAX: u64 = 16 << 10;
/// Enough for thousands of lines.
const PGPASS_BYTES_MAX: u64 = 1 << 20;

impl Address {
    pub(in crate::follow::source) fn check_password_file(&self) -> Result<(), String> {
        let password = self.get("password_file").map(read_password).transpose();
        password.map(drop).map_err(|error| error.to_string())
    }

    pub(super) fn password(&self, host: &Host) -> Result<Option<String>, Error> {
        if let Some(path) = self.get("password_file") {
            return read_password(path).map(Some);
        }
        let alias = if host.socket().is_some() { "localhost" } else { host.bare_name() };
        let port = host.port.to_string();
        let [database, user] = ["dbname", "user"].map(|it| self.get(it).unwrap_or_default());
        let default = env::home_dir().map(|home| home.join(".pgpass"));
        let mut files = self.get("passfile").map(PathBuf::from).into_iter().chain(default);
        let search = |path: PathBuf| {
            // libpq also ignores a file that others can access.
            let is_shared = path.metadata().ok()?.permissions().mode() & 0o77 != 0;
            let text = read_text(&path, PGPASS_BYTES_MAX).ok().filter(|_| !is_shared)?;
            look_up(&text, [&[&host.name, alias], &[&port], &[database], &[user]])
        };
        Ok(self.get("password").map(str::to_owned).or_else(|| files.find_map(search)))
    }
}

fn read_password(path: &str) -> Result<String, Error> {
    let text = read_text(Path::new(path), PASSWORD_BYTES_MAX).map_err(|error| {
        let remedy = "check the path and its permissions";
        Error::new(format_args!("cannot read `password_file`: {error}"), remedy)
    })?;
    if text.trim().lines().count() != 1 {
        let remedy = "put only the password in it";
        return Err(Error::new("`password_file` is empty or has several lines", remedy));
    }
    Ok(text.trim().to_owned())
}

/// Returns the password of the first line whose host, port, database and user are among `wanted`.
pub(super) fn look_up(pgpass: &str, wanted: [&[&str]; 4]) -> Option<String> {
    pgpass.lines().filter(|line| !line.starts_with('#')).find_map(|line| {
        let (mut fields, mut field, mut chars) = (Vec::new(), String::new(), line.chars());
        while let Some(next) = chars.next() {
            match next {
                '\\' => field.extend(chars.next()),
                ':' if fields.len() < wanted.len() => fields.push(mem::take(&mut field)),
                _ => field.push(next),
            }
        }
        let hits =
            fields.iter().zip(wanted).filter(|(it, any)| *it == "*" || any.contains(&&***it));
        (hits.count() == wanted.len()).then_some(field)
    })
}
