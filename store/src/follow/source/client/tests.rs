//! The client's parsers, and its connection to a scripted server.

use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};

use super::certificate::Certificate;
use super::connection::MESSAGE_BYTES_MAX;
use super::login::Login;
use super::password::look_up;
use super::{Address, Connection, Purpose};

const CERTIFICATE: &[u8] = include_bytes!("../../../../../fuzz/corpus/source/certificate");

fn parse(url: &str, variables: &[(&str, &str)]) -> Result<Address, String> {
    Address::parse_with(url, |name| Some(variables.iter().find(|it| it.0 == name)?.1.to_owned()))
}

fn message(tag: u8, body: &[u8]) -> Vec<u8> {
    let length = u32::try_from(body.len() + 4).expect("a short message");
    [&[tag][..], &length.to_be_bytes(), body].concat()
}

/// Returns a connection on which `messages` have arrived, and the server's end.
async fn receiving(messages: &[(u8, &[u8])]) -> (Connection, DuplexStream) {
    let (client, mut server) = duplex(4 * MESSAGE_BYTES_MAX);
    for (tag, body) in messages {
        server.write_all(&message(*tag, body)).await.expect("an open pipe");
    }
    (Connection::new(Box::new(client)), server)
}

#[test]
fn url_forms_of_services_and_frameworks_have_the_expected_names() {
    for (url, name) in [
        (
            "postgresql://u:p@ep.neon.tech/d?sslmode=require&channel_binding=require",
            "ep.neon.tech:5432/d",
        ),
        ("postgresql://u@h/d?options=endpoint%3Dep&connect_timeout=10", "h:5432/d"),
        ("postgres://postgres.ref:p@h:6543/d?sslmode=require&supa=base-pooler.x", "h:6543/d"),
        ("postgresql://u@h/d?schema=public&connection_limit=1&pgbouncer=true", "h:5432/d"),
        ("postgresql+psycopg://u@/d?host=a:1&host=b:2", "a:1,b:2/d"),
        ("postgresql+asyncpg://u@h/d?ssl=require", "h:5432/d"),
        ("postgres://u@h/d?sslrootcert=system&sslnegotiation=direct", "h:5432/d"),
        ("postgres://u@a:1,[::1],b:3/d?target_session_attrs=read-write", "a:1,[::1]:5432,b:3/d"),
        ("postgres://u@/d?host=a,b&port=7", "a:7,b:7/d"),
        ("postgres://u@/d?host=/cloudsql/project:region:1", "/cloudsql/project:region:1:5432/d"),
        ("postgres://u@%2Frun%2Fpg:1/d", "/run/pg:1/d"),
        ("postgres://u@[0:0::1]:1/a%20b", "[::1]:1/a b"),
        ("postgres://u@h:1/d?host=::1&port=2&dbname=e", "::1:2/e"),
        (" POSTGRES://u:a@b@Host?sslmode=REQUIRE&\r\n", "Host:5432/u"),
    ] {
        assert_eq!(format!("{:?}", parse(url, &[]).expect(url)), name);
    }
}

#[test]
fn url_errors_name_the_mistake() {
    for (query, expected) in [
        ("sslmod=require", "option \"sslmod\" is not supported; remove it"),
        ("sslcrl=file", "option \"sslcrl\""),
        ("sslmode=perhaps", "invalid `sslmode`; use disable,"),
        ("gssencmode=require", "invalid `gssencmode`"),
        ("sslrootcert=system&sslmode=require", "use `sslmode=verify-full`"),
        ("connect_timeout=5s", "whole seconds"),
        ("host=a,b,c&port=1,2", "one port for all"),
        ("port=65536", "invalid port"),
        ("hostaddr=name", "invalid hostaddr"),
        ("user=%00", "invalid % escape"),
    ] {
        let error = parse(&format!("postgres://u@h/d?{query}"), &[]).expect_err(query);
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn url_errors_omit_the_password() {
    for url in [
        "postgres://u:hunter2",
        "postgres://u:hunter2:1/d",
        "postgres://u:1/hunter2@h/d",
        "postgres://u:1#hunter2@h/d",
        "postgres://u:1?hunter2@h/d",
        "postgres://u:1?hunter2",
        "postgres://h/d?pasword=hunter2",
        "postgres://h/d?password=a&hunter2=b",
        "postgres://h/d&password=hunter2",
        "postgres://h;password=hunter2/d",
        "postgres://h/d?user=u?password=hunter2",
        "postgres://h/d?sslmode=require?password=hunter2",
        "postgres://u:hunter2@h/d?password_file=f",
    ] {
        assert!(!parse(url, &[]).expect_err(url).contains("hunter2"), "{url}");
    }
}

#[test]
fn variables_supply_only_the_missing_parts() {
    let variables = [
        ("PGHOST", "h"),
        ("PGPORT", "1"),
        ("PGUSER", "u"),
        ("PGSSLMODE", "no-verify"),
        ("PGOPTIONS", "-c a=1"),
    ];
    let address = parse("postgres://", &variables).unwrap();
    assert_eq!((&*address.name, address.ssl_mode()), ("h:1/u", "require"));
    let address = parse("postgres://v@i:2?sslmode=disable&options=-c+b=2", &variables).unwrap();
    assert_eq!((&*address.name, address.ssl_mode()), ("i:2/v", "disable"));
    assert_eq!(address.get("options"), Some("-c a=1 -c b=2"));
    assert_eq!(parse("postgres://h", &[("PGSSLMODE", "on")]).unwrap().ssl_mode(), "prefer");
}

#[test]
fn deadline_covers_every_host() {
    let timeout = |url| parse(url, &[]).unwrap().timeout();
    assert_eq!(timeout("postgres://a/d"), Duration::from_millis(5500));
    assert_eq!(timeout("postgres://a,b/d?connect_timeout=2"), Duration::from_millis(4500));
    assert_eq!(timeout("postgres://a/d?connect_timeout=0"), Duration::from_millis(60_500));
}

#[test]
fn pgpass_gives_the_first_matching_line() {
    let text = "#*:*:*:*:comment\nh:1:d\nh:2:*:*:port\r\n\\:\\:1:*:d:u:a\\:b\\\\\r\n*:*:*:*:last";
    let find = |host| look_up(text, [&[host], &["1"], &["d"], &["u"]]);
    assert_eq!([find("::1").unwrap(), find("h").unwrap()], ["a:b\\", "last"]);
}

#[test]
fn certificate_has_the_dates_and_name_that_openssl_prints() {
    let certificate = Certificate::parse(CERTIFICATE).unwrap();
    assert_eq!(certificate.validity, 1_799_093_168..=4_131_893_168);
    let hosts = ["db.example.com", "DB.Example.com", "example.com", "a.b.example.com"];
    assert_eq!(hosts.map(|it| certificate.has_common_name(it)), [true, true, false, false]);
}

#[test]
fn damaged_certificate_causes_no_panic() {
    for at in 0..CERTIFICATE.len() {
        assert!(Certificate::parse(&CERTIFICATE[..at]).is_none());
        for byte in [0, 0x7f, 0x83, 0xff] {
            super::fuzz(&[&CERTIFICATE[..at], &[byte], &CERTIFICATE[at + 1..]].concat());
        }
    }
}

#[tokio::test]
async fn query_survives_an_error_and_keeps_notifications() {
    let (mut connection, _server) = receiving(&[
        (b'A', b"\0\0\0\0channel\0payload\0"),
        (b'E', b"SERROR\0C42P01\0Mno table\0\0"),
        (b'Z', b"I"),
        (b'D', b"\0\x02\xff\xff\xff\xff\0\0\0\x01a"),
        (b'Z', b"I"),
    ])
    .await;
    assert_eq!(connection.query("first").await.unwrap_err().code, "42P01");
    assert_eq!(connection.query("second").await.unwrap(), [[None, Some("a".to_owned())]]);
    assert_eq!(connection.notification().await.unwrap(), ("channel".into(), "payload".into()));
}

#[tokio::test]
async fn query_ignores_the_response_to_a_cancelled_one() {
    let (mut connection, mut server) = receiving(&[]).await;
    assert!(connection.query("first").now_or_never().is_none());
    let late = [message(b'D', b"\0\0"), message(b'Z', b"I"), message(b'Z', b"I")].concat();
    server.write_all(&late).await.unwrap();
    assert_eq!(connection.query("second").await.unwrap().len(), 0);
}

#[tokio::test]
async fn stream_truncates_a_huge_message_and_continues() {
    let huge = vec![b'x'; 3 * MESSAGE_BYTES_MAX];
    let (mut connection, _server) =
        receiving(&[(b'W', b""), (b'd', &huge), (b'd', b"next"), (b'c', b"")]).await;
    connection.start_copy("start").await.unwrap();
    assert_eq!(connection.copy_data().await.unwrap().len(), MESSAGE_BYTES_MAX);
    assert_eq!(connection.copy_data().await.unwrap(), "next");
    assert!(connection.copy_data().await.is_err());
}

#[tokio::test]
async fn required_channel_binding_sends_no_password_without_it() {
    let address = parse("postgres://u@h/d?channel_binding=require", &[]).unwrap();
    for request in
        [&b"\0\0\0\0"[..], b"\0\0\0\x03", b"\0\0\0\x05salt", b"\0\0\0\x0aSCRAM-SHA-256\0\0"]
    {
        let (connection, mut server) = receiving(&[(b'R', request), (b'Z', b"I")]).await;
        let (password, binding) = (Some("hunter2"), Some(vec![0; 32]));
        let login = Login { address: &address, purpose: Purpose::Primary, password, binding };
        assert!(login.run(connection).await.is_err_and(|it| it.cause.contains("channel binding")));
        let length = server.read_u32().await.unwrap();
        let rest = server.read_to_end(&mut Vec::new()).await.unwrap();
        assert_eq!(u32::try_from(rest + 4), Ok(length), "only the startup message");
    }
}
