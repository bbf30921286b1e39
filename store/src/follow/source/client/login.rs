//! Starts a session, and authenticates with SCRAM, MD5 or a cleartext password.

use bytes::Buf as _;
use postgres_protocol::authentication::md5_hash;
use postgres_protocol::authentication::sasl::{
    ChannelBinding, SCRAM_SHA_256, SCRAM_SHA_256_PLUS, ScramSha256,
};
use postgres_protocol::message::frontend;

use super::error::strings;
use super::{Address, Connection, Error};

// The kinds of authentication message.
const OK: u32 = 0;
const CLEARTEXT: u32 = 3;
const MD5: u32 = 5;
const SASL: u32 = 10;
const SASL_CONTINUE: u32 = 11;
const SASL_FINAL: u32 = 12;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::follow::source) enum Purpose {
    Primary,
    /// Logical replication from the primary.
    Replication,
    Standby,
}

pub(super) struct Login<'a> {
    pub(super) address: &'a Address,
    pub(super) purpose: Purpose,
    pub(super) password: Option<&'a str>,
    /// The hash of the server's certificate.
    pub(super) binding: Option<Vec<u8>>,
}

impl Login<'_> {
    pub(super) async fn run(self, mut connection: Connection) -> Result<Connection, Error> {
        // PgBouncer refuses most other parameters.
        let mut parameters = vec![("client_encoding", "UTF8"), ("DateStyle", "ISO, MDY")];
        parameters.push(("TimeZone", "UTC"));
        let given = |name| Some((name, self.address.get(name)?));
        parameters.extend(["user", "application_name", "options"].into_iter().filter_map(given));
        parameters.extend(self.address.get("dbname").map(|name| ("database", name)));
        if self.purpose == Purpose::Replication {
            parameters.push(("replication", "database"));
        }
        frontend::startup_message(parameters, &mut connection.output)?;
        self.authenticate(&mut connection).await?;
        let mut version = None;
        loop {
            match connection.receive().await? {
                (b'E', body) => return Err(self.refusal(&body)),
                (b'S', body) if body.starts_with(b"server_version\0") => {
                    let text = strings(&body).nth(1).unwrap_or_default();
                    let major = text.split(|it: char| !it.is_ascii_digit()).next();
                    version = major.and_then(|it| it.parse().ok());
                }
                (b'Z', _) => break,
                _ => {}
            }
        }
        // A proxy that hides the version is assumed to lead to a recent server.
        connection.version = version.unwrap_or(u32::MAX);
        Ok(connection)
    }

    async fn authenticate(&self, connection: &mut Connection) -> Result<(), Error> {
        let (kind, body) = self.exchange(connection).await?;
        let offers = |mechanism| kind == SASL && strings(&body).any(|it| it == mechanism);
        let policy = self.address.get("channel_binding");
        let binding = self.binding.clone().filter(|_| policy != Some("disable"));
        let (mechanism, binding) = match binding {
            Some(hash) if offers(SCRAM_SHA_256_PLUS) => {
                (SCRAM_SHA_256_PLUS, ChannelBinding::tls_server_end_point(hash))
            }
            _ if policy == Some("require") => {
                let remedy = "use TLS and scram-sha-256 in pg_hba.conf, or remove \
                              `channel_binding=require`";
                return Err(Error::new("the server offers no channel binding", remedy));
            }
            // This lets the server detect that its offer was removed on the way.
            Some(_) => (SCRAM_SHA_256, ChannelBinding::unrequested()),
            None => (SCRAM_SHA_256, ChannelBinding::unsupported()),
        };
        let remedy = "add it to the URL, a `password_file`, or a .pgpass with mode 0600";
        let missing = || Error::new("the server asks for a password", remedy);
        let password = self.password.map(str::as_bytes).ok_or_else(missing);
        match (kind, body.first_chunk()) {
            (OK, _) => return Ok(()),
            (CLEARTEXT, _) => frontend::password_message(password?, &mut connection.output)?,
            (MD5, Some(&salt)) => {
                let user = self.address.get("user").unwrap_or_default();
                let hash = md5_hash(user.as_bytes(), password?, salt);
                frontend::password_message(hash.as_bytes(), &mut connection.output)?;
            }
            _ if offers(mechanism) => {
                let mut scram = ScramSha256::new(password?, binding);
                let output = &mut connection.output;
                frontend::sasl_initial_response(mechanism, scram.message(), output)?;
                scram.update(&self.expect(connection, SASL_CONTINUE).await?)?;
                frontend::sasl_response(scram.message(), &mut connection.output)?;
                scram.finish(&self.expect(connection, SASL_FINAL).await?)?;
            }
            _ => {
                let remedy = "choose scram-sha-256 or cert for this role in pg_hba.conf";
                return Err(Error::new("the authentication method is not supported", remedy));
            }
        }
        self.expect(connection, OK).await.map(drop)
    }

    /// Sends the pending message, and returns the kind and data of the response.
    async fn exchange(&self, connection: &mut Connection) -> Result<(u32, Vec<u8>), Error> {
        connection.flush().await?;
        loop {
            match connection.receive().await? {
                (b'R', mut body) if body.len() >= 4 => return Ok((body.get_u32(), body.to_vec())),
                (b'E', body) => return Err(self.refusal(&body)),
                (b'N', _) => {}
                _ => return Err(Error::protocol()),
            }
        }
    }

    async fn expect(&self, connection: &mut Connection, wanted: u32) -> Result<Vec<u8>, Error> {
        let (kind, data) = self.exchange(connection).await?;
        if kind == wanted { Ok(data) } else { Err(Error::protocol()) }
    }

    fn refusal(&self, body: &[u8]) -> Error {
        let error = Error::from_server(body);
        let remedy = match (&*error.code, self.purpose == Purpose::Replication) {
            ("28P01", _) => "correct the user or password in the URL, `password_file` or .pgpass",
            ("28000", _) => {
                "check that the role exists and has LOGIN, and that pg_hba.conf admits it with \
                 this `sslmode` and `sslcert`"
            }
            ("3D000", _) => "correct the database in the URL",
            ("42501", false) => "grant the role CONNECT on the database",
            ("42501", true) => "run ALTER ROLE ... REPLICATION, or on RDS GRANT rds_replication",
            ("53300", true) if error.cause.contains("max_wal_senders") => {
                "raise `max_wal_senders`, of which each follower needs one"
            }
            ("53300", _) => {
                "raise the CONNECTION LIMIT of the role or database, or `max_connections`, or \
                 close other connections"
            }
            ("08P01", true) => "log mode needs a direct connection, not one through a pooler",
            _ => "",
        };
        Error { remedy, ..error }
    }
}
