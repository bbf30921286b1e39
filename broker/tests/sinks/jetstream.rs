//! Tests of `JetStreamSink` against nats-server.

use std::fs;

use async_nats::header::NATS_MESSAGE_ID;
use async_nats::jetstream::Context;
use async_nats::jetstream::context::ContextBuilder;
use async_nats::jetstream::stream::Config;
use weft_broker::sink::{Batch, DynSink, Event};
use weft_test_support::certificates::Certificates;
use weft_test_support::servers::Server;

use crate::direct::{
    HOSTILE_KEYS, PASSWORD, apply, assert_fails, assert_unavailable, events, open, tls_options,
};
use crate::suite::{EventFixture, TIMEOUT, event_suite, numbered};

/// The subjects that docs/guide/sinks.md documents.
const PERMISSIONS: &str = r#"{
    publish: ["weft-events.changes", "$JS.API.STREAM.INFO.changes", "$JS.API.STREAM.CREATE.changes"]
    subscribe: ["_INBOX.>"]
}"#;

fn start(arguments: &[&str]) -> Server {
    Server::nats(&[&["--jetstream", "--store_dir", "."], arguments].concat())
}

fn url(server: &Server) -> String {
    format!("nats://{}?stream=changes", server.addr())
}

async fn context(server: &Server) -> Context {
    let options = async_nats::ConnectOptions::new().connection_timeout(TIMEOUT);
    let client = options.connect(server.addr().to_string()).await.expect("the server runs");
    ContextBuilder::new().timeout(TIMEOUT).build(client)
}

/// Returns the subject, identifier and payload of each message in the stream.
async fn messages(server: &Server) -> Vec<[String; 3]> {
    let Ok(stream) = context(server).await.get_stream("changes").await else { return Vec::new() };
    let state = &stream.cached_info().state;
    let mut messages = Vec::new();
    for sequence in state.first_sequence.max(1)..=state.last_sequence {
        let message = stream.get_raw_message(sequence).await.expect("a stored message");
        let id = message.headers.get(NATS_MESSAGE_ID).expect("an identifier").to_string();
        let payload = String::from_utf8(message.payload.to_vec()).expect("JSON");
        messages.push([message.subject.to_string(), id, payload]);
    }
    messages
}

fn messages_of<'a>(subject: &'a str, events: &'a [Event]) -> Vec<[&'a str; 3]> {
    events.iter().map(|event| [subject, event.id(), event.json()]).collect()
}

struct JetStream(Server);

impl EventFixture for JetStream {
    async fn start() -> Self {
        Self(start(&[]))
    }

    fn sink(&self) -> DynSink {
        open(&url(&self.0), "")
    }

    async fn events(&self) -> Vec<String> {
        messages(&self.0).await.into_iter().map(|[_, _, payload]| payload).collect()
    }
}

event_suite!(JetStream);

#[tokio::test]
async fn stream_is_created_ordered_deduplicated_and_bounded() {
    let server = start(&[]);
    let mut sink = open(&(url(&server) + "&maxlen=50"), "");
    let mut names = HOSTILE_KEYS.map(<[u8]>::to_vec).to_vec();
    names.push(vec![0xff; 60_000]);
    names.extend(numbered("key-", 400));
    let events = events(&names).await;
    let (first, rest) = events.split_at(HOSTILE_KEYS.len() + 1);
    for _ in 0..2 {
        assert!(apply(&mut sink, &Batch::Events(first.to_vec())).await.is_empty());
        assert!(messages(&server).await == messages_of("weft-events.changes", first));
    }
    apply(&mut sink, &Batch::Events(rest.to_vec())).await;
    let newest = &events[events.len() - 50..];
    assert_eq!(messages(&server).await, messages_of("weft-events.changes", newest));
}

#[tokio::test]
async fn sink_recovers_from_a_stall_a_restart_and_a_deleted_stream() {
    let mut server = start(&[]);
    let (mut sink, events) = (open(&url(&server), ""), events(&["a", "b", "c"]).await);
    apply(&mut sink, &Batch::Events(events[..1].to_vec())).await;
    server.pause();
    let batch = Batch::Events(events[..2].to_vec());
    assert_unavailable(&mut sink, &batch).await;
    server.restart();
    apply(&mut sink, &batch).await;
    assert_eq!(messages(&server).await, messages_of("weft-events.changes", &events[..2]));

    context(&server).await.delete_stream("changes").await.unwrap();
    apply(&mut sink, &Batch::Events(events[2..].to_vec())).await;
    assert_eq!(messages(&server).await, messages_of("weft-events.changes", &events[2..]));
}

#[tokio::test]
async fn existing_stream_keeps_its_settings_and_large_events_are_refused() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("nats.conf");
    fs::write(&file, "max_payload: 8192").unwrap();
    let server = start(&["--config", file.to_str().unwrap()]);
    let config = |name: &str, subject: &str| Config {
        name: name.to_owned(),
        subjects: vec![subject.to_owned()],
        max_message_size: 1_024,
        ..Config::default()
    };
    let context = context(&server).await;
    context.create_stream(config("changes", "shop.>")).await.unwrap();
    context.create_stream(config("other", "blog.>")).await.unwrap();
    let events = events(&["k".repeat(2_000), "a".into(), "k".repeat(10_000), "b".into()]).await;
    let batch = Batch::Events(events.clone());
    let mut sink = open(&(url(&server) + "&subject=shop.pages&maxlen=1"), "");
    assert_eq!(apply(&mut sink, &batch).await, [0, 2]);
    let small = [events[1].clone(), events[3].clone()];
    assert_eq!(messages(&server).await, messages_of("shop.pages", &small));

    assert_fails(&url(&server), &batch, "has the subject weft-events.changes").await;
    assert_fails(&(url(&server) + "&subject=blog.a"), &batch, "has the subject blog.a").await;
    assert_fails(&(url(&server) + "2&subject=blog.a"), &batch, "no other stream").await;
}

#[tokio::test]
async fn sink_explains_wrong_credentials_certificates_and_permissions() {
    let (ours, other) = (Certificates::generate(), Certificates::generate());
    let Certificates { ca, cert, key, .. } = &ours;
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("nats.conf");
    let config = format!(
        "tls {{ cert_file: {cert:?}, key_file: {key:?}, ca_file: {ca:?}, verify: true, timeout: 60 }}
         authorization {{
             timeout: 60
             users: [{{ user: weft, password: {PASSWORD}, permissions: {PERMISSIONS} }}]
         }}"
    );
    fs::write(&file, config).unwrap();
    let server = start(&["--config", file.to_str().unwrap()]);
    let batch = Batch::Events(events(&["a"]).await);
    let secure = |password: &str, options: &str| {
        format!("nats+tls://weft:{password}@{}?{options}&stream=changes", server.addr())
    };
    let options = tls_options(&ours);
    assert_fails(&secure("hunter22", &options), &batch, "rejected the credentials").await;
    assert_fails(&secure(PASSWORD, &tls_options(&other)), &batch, "`ca_file`").await;
    assert_fails(&(secure(PASSWORD, &options) + "2"), &batch, "denied access").await;
    assert!(apply(&mut open(&secure(PASSWORD, &options), ""), &batch).await.is_empty());
    assert_fails(&url(&Server::nats(&[])), &batch, "enable JetStream").await;
}
