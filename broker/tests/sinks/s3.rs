//! Tests of `S3Sink` against SeaweedFS, and against a mock for responses that it never gives.

use std::collections::BTreeSet;
use std::env;
use std::process::Command;
use std::sync::{Arc, Mutex};

use axum::Router;
use axum::http::{Method, StatusCode, Uri};
use tokio::net::TcpListener;
use weft_broker::sink::{Batch, DynSink, from_url};
use weft_test_support::certificates::Certificates;

use crate::direct::{
    HOSTILE_KEYS, PASSWORD, apply, assert_fails, assert_unavailable, deliver, keys, open,
};
use crate::seaweedfs::Seaweed;
use crate::suite::{Fixture, suite};

impl Fixture for Seaweed {
    async fn start() -> Self {
        Self::start()
    }

    fn sink(&self, prefix: &str) -> DynSink {
        open(&self.url(), prefix)
    }

    /// SeaweedFS stores objects as files. It limits and normalises their paths, and a name cannot
    /// be both a file and a directory, as `site:..` and `site:../victim` would need.
    fn supports(key: &[u8]) -> bool {
        let is_plain =
            |segment: &str| (1..=255).contains(&segment.len()) && !segment.ends_with('.');
        str::from_utf8(key)
            .is_ok_and(|name| !name.contains(['\0', '\\']) && name.split('/').all(is_plain))
    }

    async fn put(&self, keys: &[Vec<u8>]) {
        self.put("pages", &Vec::from_iter(keys.iter().map(|key| String::from_utf8_lossy(key))));
    }

    async fn existing(&self, keys: &[Vec<u8>]) -> Vec<Vec<u8>> {
        let stored = self.list("pages");
        keys.iter().filter(|key| stored.contains(&*String::from_utf8_lossy(key))).cloned().collect()
    }
}

suite!(Seaweed);

fn set(names: &[&str]) -> BTreeSet<String> {
    names.iter().copied().map(str::to_owned).collect()
}

#[tokio::test]
async fn hostile_keys_and_prefixes_delete_only_their_objects() {
    let seaweed = Seaweed::start();
    let mut sink = open(&seaweed.url(), "");
    let kept = ["victim", "dir/victim", "vic tim", "page", "pägé"];
    seaweed.create_bucket("other");
    seaweed.put("other", &["victim"]);
    seaweed.put("pages", &kept);
    // SeaweedFS cannot store a name with NUL.
    let names = HOSTILE_KEYS.iter().filter_map(|key| str::from_utf8(key).ok());
    let mut names: Vec<&str> = names.filter(|name| !name.contains('\0')).collect();
    let longest = format!("{}/", "k".repeat(203)).repeat(5) + "long";
    names.push(&longest);
    seaweed.put("pages", &names);
    assert_eq!(seaweed.list("pages"), &set(&names) | &set(&kept));

    let refused: [&[u8]; 10] = [
        b"",
        b"/",
        b"./victim",
        b"dir/../victim",
        b"\x01/../victim",
        b"../other/victim",
        b"..\\other\\victim",
        b"victim\xff",
        &[b'k'; 1_025],
        &[b'k'; 65_536],
    ];
    let valid = names.iter().map(|name| name.as_bytes());
    let batch =
        keys(&refused.into_iter().chain(valid).chain([&b"missing"[..]]).collect::<Vec<_>>());
    assert_eq!(apply(&mut sink, &batch).await, Vec::from_iter(0..refused.len()));
    assert_eq!(seaweed.list("pages"), set(&kept));

    for name in names.iter().filter(|name| name.len() < 100) {
        seaweed.put("pages", &[format!("{name}1"), format!("{name}/2")]);
        assert!(apply(&mut sink, &Batch::Prefix(name.as_bytes().to_vec())).await.is_empty());
        assert_eq!(seaweed.list("pages"), set(&kept), "{name:?}");
    }
    for (prefix, refused) in [(&b"../other/"[..], 1), (b"v\xffi", 0), (&[b'k'; 2_000], 0)] {
        assert_eq!(apply(&mut sink, &Batch::Prefix(prefix.to_vec())).await.len(), refused);
    }
    // One prefix ends within a character, and the other needs two pages.
    let pages: Vec<_> = (0..1_050).map(|index| format!("page-{index}")).collect();
    seaweed.put("pages", &pages);
    seaweed.put("pages", &["pageä"]);
    apply(&mut sink, &Batch::Prefix(b"page-".to_vec())).await;
    apply(&mut sink, &Batch::Prefix(b"page\xc3".to_vec())).await;
    assert_eq!((seaweed.list("pages"), seaweed.list("other")), (set(&kept), set(&["victim"])));
}

#[tokio::test]
async fn sink_explains_wrong_settings_times_out_and_reconnects() {
    let mut seaweed = Seaweed::start();
    seaweed.put("pages", &["a", "b\t", "c", "d"]);
    let other = Certificates::generate();
    let secure = |login: &str, bucket: &str, ca: &str| {
        format!("s3+tls://{login}@{}/{bucket}?region=us-east-1&ca_file={ca}", seaweed.secure)
    };
    let (admin, ca) = (format!("admin:{PASSWORD}"), &seaweed.certificates.ca);
    for batch in [keys(&["a"]), keys(&["b\t"]), Batch::Prefix(b"c".to_vec())] {
        for (url, expected) in [
            (secure("admin:hunter22", "pages", ca), "the secret key"),
            (secure("unknown:hunter2", "pages", ca), "the access key"),
            (secure("reader:hunter2", "pages", ca), "allow s3:DeleteObject"),
            (secure(&admin, "missing", ca), "create the bucket"),
            (secure(&admin, "pages", &other.ca), "`ca_file`"),
        ] {
            assert_fails(&url, &batch, expected).await;
        }
    }
    assert_eq!(seaweed.list("pages").len(), 4);
    let mut sink = open(&secure(&admin, "pages", ca), "");
    apply(&mut sink, &keys(&["a", "b\t"])).await;
    assert_eq!(seaweed.list("pages"), set(&["c", "d"]));

    seaweed.server.pause();
    assert_unavailable(&mut sink, &keys(&["c"])).await;
    seaweed.server.restart();
    assert_eq!(seaweed.list("pages"), set(&["c", "d"]));
    apply(&mut sink, &keys(&["c"])).await;
    assert_eq!(seaweed.list("pages"), set(&["d"]));
}

/// A server that gives one response to every request, and records the requests.
struct Mock {
    addr: String,
    requests: Arc<Mutex<Vec<(Method, Uri, String)>>>,
}

impl Mock {
    async fn start(status: StatusCode, response: String) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let addr = listener.local_addr().expect("a bound socket").to_string();
        let requests = Arc::new(Mutex::new(Vec::new()));
        let log = Arc::clone(&requests);
        let router = Router::new().fallback(async move |method: Method, uri: Uri, body: String| {
            log.lock().expect("no panic").push((method, uri, body));
            (status, response)
        });
        tokio::spawn(axum::serve(listener, router).into_future());
        Self { addr, requests }
    }

    /// Responds to `DeleteObjects` with an error code for each of the given keys.
    async fn failing(failures: &[(&str, &str)]) -> Self {
        let error = |(key, code): &(&str, &str)| {
            format!("<Error><Key>{key}</Key><Code>{code}</Code><Message>m</Message></Error>")
        };
        let errors: String = failures.iter().map(error).collect();
        let namespace = "http://s3.amazonaws.com/doc/2006-03-01/";
        let body = format!(r#"<DeleteResult xmlns="{namespace}">{errors}</DeleteResult>"#);
        Self::start(StatusCode::OK, body).await
    }

    fn url(&self) -> String {
        format!("s3://admin:{PASSWORD}@{}/pages?region=r", self.addr)
    }

    fn requests(&self) -> Vec<(Method, Uri, String)> {
        self.requests.lock().expect("no panic").clone()
    }
}

#[tokio::test]
async fn errors_inside_successful_responses_are_not_successes() {
    let batch = keys(&["a", "b&c", "d"]);
    let mock = Mock::failing(&[("b&amp;c", "KeyTooLongError"), ("d", "NoSuchKey")]).await;
    assert_eq!(apply(&mut open(&mock.url(), ""), &batch).await, [1]);
    for (mock, expected) in [
        (Mock::failing(&[("d", "InternalError")]).await, "InternalError"),
        (Mock::failing(&[("a", "AccessDenied")]).await, "allow s3:DeleteObject"),
        (Mock::failing(&[("unknown", "SlowDown")]).await, "SlowDown"),
        (Mock::start(StatusCode::OK, "<Error><Code>Busy</Code></Error>".into()).await, "Busy"),
        (Mock::start(StatusCode::OK, "<html>hunter2</html>".into()).await, "not from S3"),
        (Mock::start(StatusCode::OK, String::new()).await, "not from S3"),
        (Mock::start(StatusCode::BAD_REQUEST, "plain HTTP".into()).await, "s3+tls://"),
        (Mock::start(StatusCode::BAD_GATEWAY, PASSWORD.into()).await, "HTTP 502"),
    ] {
        assert_fails(&mock.url(), &batch, expected).await;
    }
}

#[tokio::test]
async fn requests_have_at_most_1000_keys_and_only_valid_xml() {
    let mock = Mock::failing(&[]).await;
    let mut names: Vec<_> = (0..1_001).map(|index| format!("key-{index}")).collect();
    names.extend(["a\0?b".into(), "a\u{ffff}".into()]);
    deliver(&mut open(&mock.url(), ""), &keys(&names)).await.unwrap();
    let summary = |(method, uri, body): &(Method, Uri, String)| {
        format!("{method} {} {}", uri.path(), body.matches("<Key>").count())
    };
    assert_eq!(
        mock.requests().iter().map(summary).collect::<Vec<_>>(),
        [
            "POST /pages/ 1000",
            "POST /pages/ 1",
            "DELETE /pages/a%00%3Fb 0",
            "DELETE /pages/a%EF%BF%BF 0"
        ]
    );
}

/// Runs itself in child processes, because a test cannot safely change its own environment.
#[tokio::test]
async fn credentials_and_region_come_from_the_environment() {
    if let Ok(url) = env::var("WEFT_TEST_S3_URL") {
        match from_url(&url, "") {
            Ok(mut sink) => println!("{:?}", apply(&mut sink, &keys(&["a"])).await),
            Err(error) => println!("{error}"),
        }
        return;
    }
    let mock = Mock::failing(&[]).await;
    let run = async |variables: &[(&str, &str)]| {
        let mut child = Command::new(env::current_exe().unwrap());
        child.args(["s3::credentials_and_region_come_from_the_environment", "--nocapture"]);
        child.env_clear().env("WEFT_TEST_S3_URL", format!("s3://{}/pages", mock.addr));
        child.envs(variables.iter().copied());
        let output = tokio::task::spawn_blocking(move || child.output()).await.unwrap().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let variables = [
        ("AWS_REGION", "eu-north-1"),
        ("AWS_ACCESS_KEY_ID", "access"),
        ("AWS_SECRET_ACCESS_KEY", PASSWORD),
        ("AWS_SESSION_TOKEN", "session"),
    ];
    assert!(run(&[]).await.contains("region is missing"));
    assert!(run(&variables[..2]).await.contains("credentials are missing"));
    assert_eq!(mock.requests(), []);
    run(&variables).await;
    let query = mock.requests()[0].1.to_string();
    for expected in ["Credential=access%2F", "%2Feu-north-1%2Fs3", "Security-Token=session"] {
        assert!(query.contains(expected) && !query.contains(PASSWORD), "{query}");
    }
}
