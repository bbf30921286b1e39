//! Helpers for the tests that call [`Sink::deliver`] without a runner.

use std::collections::BTreeSet;

use tokio::sync::mpsc;
use weft_broker::BrokerError;
use weft_broker::sink::{
    Accepts, Batch, DynSink, Event, Receipt, Sink, SinkInfo, SinkRunner, from_url,
};
use weft_test_support::certificates::Certificates;
use weft_test_support::wait_until_async;

use crate::suite::{NAMESPACE, TIMEOUT, start_peer, writer};

const ATTEMPTS_MAX: usize = 20;
/// Every password in these tests contains this text, and no error may.
pub(crate) const PASSWORD: &str = "hunter2";

/// Keys that are syntax in some protocol. None may affect `victim` or `p:victim`.
pub(crate) const HOSTILE_KEYS: [&[u8]; 22] = [
    b"a\r\nflush_all\r\nb",
    b"a\r\n*1\r\n$8\r\nFLUSHALL\r\n",
    b"a\r\nPUB other 0\r\n\r\n",
    b"victim\r\n",
    b"victim noreply",
    b"victim ",
    b" victim",
    b"victim\0",
    b"victim\x01\t\x7f",
    b"victim?x=1#y",
    b"vic%74im",
    b"vic+tim",
    b"*",
    b"[v]ictim",
    b"victim.>",
    b"{}{slot}",
    b"a</Key></Object><Object><Key>victim",
    b"<![CDATA[&amp;\"']]>",
    b"noreply",
    "\u{feff}vïctim\u{2028}\u{fffe}".as_bytes(),
    "vïctim 🔑".as_bytes(),
    b"victim\xff\xfe",
];

pub(crate) fn open(url: &str, prefix: &str) -> DynSink {
    from_url(url, prefix).expect("a valid URL")
}

pub(crate) fn tls_options(Certificates { ca, cert, key, .. }: &Certificates) -> String {
    format!("ca_file={ca}&cert_file={cert}&key_file={key}")
}

pub(crate) fn keys(keys: &[impl AsRef<[u8]>]) -> Batch {
    Batch::Keys(keys.iter().map(|key| key.as_ref().to_vec()).collect())
}

/// Makes one attempt, and returns the indices of the refused items.
pub(crate) async fn deliver(sink: &mut DynSink, batch: &Batch) -> Result<Vec<usize>, BrokerError> {
    let mut receipt = Receipt::default();
    let attempt = tokio::time::timeout(TIMEOUT, sink.deliver(batch, &mut receipt));
    attempt.await.expect("the sink has a timeout of its own")?;
    Ok(receipt.refused().map(|(index, _)| index).collect())
}

/// Delivers a batch with retries after transient errors, such as timeouts on a busy machine.
pub(crate) async fn apply(sink: &mut DynSink, batch: &Batch) -> Vec<usize> {
    let mut refused = None;
    wait_until_async("the target applies a batch", TIMEOUT, async || {
        match deliver(sink, batch).await {
            Ok(indices) => refused = Some(indices),
            Err(error) if error.is_transient() => eprintln!("retrying after: {error}"),
            Err(error) => panic!("{error}"),
        }
        refused.is_some()
    })
    .await;
    refused.expect("the wait has ended")
}

/// Checks that delivering to `url` fails with a message that has `expected` and no secret.
pub(crate) async fn assert_fails(url: &str, batch: &Batch, expected: &str) {
    let mut sink = open(url, "");
    let mut errors = Vec::new();
    // A busy machine can cause a timeout or a reset connection first.
    while errors.len() < ATTEMPTS_MAX && errors.iter().all(BrokerError::is_transient) {
        let error = deliver(&mut sink, batch).await.expect_err(url);
        let shown = format!("{error} {error:?} {sink:?} {:?}", sink.info());
        assert!(!shown.contains(PASSWORD) && !shown.contains("X-Amz"), "{shown}");
        if error.to_string().contains(expected) {
            return;
        }
        errors.push(error);
    }
    panic!("{url} should fail with {expected:?}, not with {:?}", errors.last());
}

/// Checks that an attempt fails with a transient error, as it must while the server is down.
pub(crate) async fn assert_unavailable(sink: &mut DynSink, batch: &Batch) {
    let error = deliver(sink, batch).await.expect_err("the server is unavailable");
    assert!(error.is_transient(), "{error}");
}

struct Recorder(mpsc::Sender<Vec<Event>>);

impl Sink for Recorder {
    fn info(&self) -> SinkInfo {
        SinkInfo::new("recorder", Accepts::Events)
    }

    async fn deliver(&mut self, batch: &Batch, _: &mut Receipt) -> Result<(), BrokerError> {
        let Batch::Events(events) = batch else { panic!("{batch:?} has no events") };
        self.0.send(events.clone()).await.map_err(BrokerError::unavailable)
    }
}

/// Returns the events that a runner produces for invalidations of `keys`.
pub(crate) async fn events(keys: &[impl AsRef<[u8]>]) -> Vec<Event> {
    let mesh = start_peer("only", None).await;
    let (sender, mut batches) = mpsc::channel(1);
    let builder = SinkRunner::builder("recorder", NAMESPACE, Recorder(sender));
    let _runner = builder.start(&mesh).await.expect("a runner starts");
    let cache = writer(&mesh);
    for key in keys {
        cache.invalidate(key.as_ref()).await.expect("the queue accepts a record");
    }
    let (mut events, mut ids) = (Vec::new(), BTreeSet::new());
    while events.len() < keys.len() {
        let batch = tokio::time::timeout(TIMEOUT, batches.recv()).await.expect("events arrive");
        let batch = batch.expect("the runner runs").into_iter();
        events.extend(batch.filter(|e| e.kind() == "key" && ids.insert(e.id().to_owned())));
    }
    events
}

#[test]
fn from_url_selects_a_sink_by_scheme() {
    use Accepts::{Events, Keys, KeysAndPrefixes};
    for (url, target, accepts) in [
        ("redis://:hunter2@127.0.0.1/2", "redis://127.0.0.1/2", KeysAndPrefixes),
        ("\u{feff} MEMCACHED://u:hunter2@127.0.0.1,[::1]\r\n", "memcached://127.0.0.1,[::1]", Keys),
        ("s3://a:hunter2/+@127.0.0.1/b/?region=r", "s3://127.0.0.1/b/", KeysAndPrefixes),
        ("http://127.0.0.1/{key}?hunter2", "http://127.0.0.1", Keys),
        ("redis+streams://127.0.0.1?stream=a:b", "redis+streams://127.0.0.1?stream=a:b", Events),
        ("nats://hunter2@127.0.0.1?stream=a&maxlen=1", "nats://127.0.0.1?stream=a", Events),
    ] {
        let prefix = if accepts == Events { "" } else { "p:" };
        let info = open(url, prefix).info();
        assert_eq!((&*info.target, info.accepts, &*info.prefix), (target, accepts, prefix));
    }
}

#[test]
fn from_url_explains_invalid_urls() {
    let long = "p".repeat(250);
    for (url, prefix, expected) in [
        ("kafka://u:hunter2@127.0.0.1", "", "unknown sink scheme `kafka`"),
        ("hunter2", "", "no scheme"),
        ("redis://:hunter2@127.0.0.1?stream=a", "", "use redis+streams://"),
        ("redis://:hunter2@127.0.0.1?db=1", "", "unknown option `db`"),
        ("redis+streams://:hunter2@127.0.0.1", "", "add ?stream=NAME"),
        ("redis+streams://127.0.0.1?stream=a&maxlen=0", "", "`maxlen`"),
        ("redis+streams://127.0.0.1?stream=a&maxlen=1,000", "", "`maxlen`"),
        ("redis+streams://127.0.0.1?stream=a", "p:", "remove the sink's prefix"),
        ("nats://127.0.0.1/a?stream=a", "", "it has a path"),
        ("nats://127.0.0.1?stream=a.b", "", "`stream`"),
        ("nats://127.0.0.1?stream=a&subject=a.>", "", "`subject`"),
        ("nats://127.0.0.1?stream=a&subject=a%0D%0Ab", "", "`subject`"),
        ("memcached://:hunter2@127.0.0.1", "", "both a user and a password"),
        ("memcached://u:hunter2%0A@127.0.0.1", "", "control character"),
        ("memcached://127.0.0.1/0", "", "without a path"),
        ("memcached://127.0.0.1", &long, "shorten the prefix"),
        ("s3://a:hunter2@bucket.invalid/key?region=r", "", "s3+tls://HOST[:PORT]/BUCKET"),
        ("s3://a:hunter2@127.0.0.1?region=r", "", "not the name of a bucket"),
        ("s3://a:hunter2@127.0.0.1/b/key?region=r", "", "not the name of a bucket"),
        ("s3://a:hunter2@127.0.0.1/..?region=r", "", "not the name of a bucket"),
        ("s3://:hunter2@127.0.0.1/b?region=r", "", "both an access key and a secret key"),
        ("s3://a:hunter2@127.0.0.1/b?region=r", "../", "change the prefix"),
    ] {
        let error = from_url(url, prefix).unwrap_err().to_string();
        assert!(error.contains(expected) && !error.contains(PASSWORD), "{url}: {error}");
    }
    // Opening a sink does not connect.
    open("s3://a:b@objects.invalid/b?region=r&insecure=true", "");
}
