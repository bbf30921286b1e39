//! Tests of the connection thread and its queues, with scripted adapters.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::sync::watch;
use weft_test_support::wait_until;

use super::envelope::{Content, encode};
use super::state::QUEUE_BYTES_MAX;
use super::*;
use crate::{Mesh, StartError};

const TIMEOUT: Duration = Duration::from_secs(60);
const OTHER: Mailbox = Mailbox::new([9; 8]);

/// Runs a function of the session and the number of earlier connections.
struct Scripted<F>(F, AtomicUsize);

fn scripted<F>(script: F) -> Scripted<F>
where
    F: AsyncFn(&Session, usize) -> Result<(), BrokerError> + Send + Sync + 'static,
{
    Scripted(script, AtomicUsize::new(0))
}

impl<F> Broker for Scripted<F>
where
    F: AsyncFn(&Session, usize) -> Result<(), BrokerError> + Send + Sync + 'static,
{
    fn address(&self) -> String {
        "scripted".to_owned()
    }

    async fn run(&self, session: &Session) -> Result<(), BrokerError> {
        (self.0)(session, self.1.fetch_add(1, Relaxed)).await
    }
}

/// Returns one batch to its sender.
async fn echo(session: &Session) {
    for message in session.outgoing().await {
        session.deliver(&message.channel, &message.payload);
    }
}

async fn echo_forever(session: &Session) -> Result<(), BrokerError> {
    loop {
        echo(session).await;
    }
}

fn connect(broker: impl Broker, age_max: Duration) -> Result<Endpoint, BrokerError> {
    let (broker, mailbox) = (DynBroker::new(broker), Mailbox::new([1; 8]));
    let config = EndpointConfig {
        broker,
        group: "g".to_owned(),
        mailbox,
        starts_during_outage: false,
        age_max,
        wake: Box::new(|| {}),
    };
    let (endpoint, connected) = Endpoint::start(config).expect("a thread");
    pollster::block_on(connected).map(|()| endpoint)
}

#[test]
fn first_connection_is_retried_only_after_transient_errors() {
    let fails_twice = |error: fn(&'static str) -> BrokerError| {
        scripted(async move |session, attempt| match attempt {
            0 | 1 => Err(error("no")),
            _ => echo_forever(session).await,
        })
    };
    let status = connect(fails_twice(BrokerError::unavailable), TIMEOUT).unwrap().status();
    assert_eq!((status.connected, status.error, status.reconnects), (true, None, 0));
    let error = connect(fails_twice(BrokerError::misconfigured), TIMEOUT).unwrap_err();
    assert_eq!(error, BrokerError::misconfigured("no"));
}

#[test]
fn connection_is_replaced_after_a_panic_and_after_replayed_probes() {
    let broker = scripted(async |session, attempt| {
        let channel = &session.channels()[0];
        assert_eq!(session.position(channel), attempt.checked_sub(1).map(|n| n.to_string()));
        session.set_position(channel, attempt.to_string());
        let probe = session.outgoing().await.remove(0);
        loop {
            session.deliver(&probe.channel, &probe.payload);
            tokio::time::sleep(Duration::from_millis(10)).await;
            match attempt {
                0 => panic!("panic injected by a test"),
                1 => {}
                _ => return echo_forever(session).await,
            }
        }
    });
    let endpoint = connect(broker, TIMEOUT).unwrap();
    wait_until("the third connection works", TIMEOUT, || endpoint.status().reconnects >= 2);
}

#[test]
fn queues_drop_and_count_what_exceeds_their_limits() {
    const MESSAGES: u64 = 200;
    let body = vec![0; BODY_BYTES_MAX];
    let payload = encode(OTHER, Content::Data(&body));
    let broker = scripted(async move |session, _| {
        (0..MESSAGES).for_each(|_| session.deliver(&session.channels()[1], &payload));
        session.deliver("another.channel", b"ignored");
        echo(session).await;
        std::future::pending().await
    });
    let endpoint = connect(broker, TIMEOUT).unwrap();
    let accepted = (0..MESSAGES).filter(|_| endpoint.send(Recipient::All, &body)).count() as u64;
    let status = endpoint.status();
    assert!(status.queued_bytes.sent.max(status.queued_bytes.received) <= QUEUE_BYTES_MAX as u64);
    assert!(accepted < MESSAGES && status.dropped.sent >= MESSAGES - accepted, "{status:?}");
    assert!(status.dropped.received > MESSAGES / 2 && status.foreign == 0, "{status:?}");
}

#[test]
fn message_that_waited_too_long_is_dropped() {
    let (gate, is_open) = watch::channel(false);
    let broker = scripted(async move |session, _| {
        echo(session).await;
        is_open.clone().wait_for(|is_open| *is_open).await.map_err(BrokerError::unavailable)?;
        echo_forever(session).await
    });
    let endpoint = connect(broker, Duration::ZERO).unwrap();
    endpoint.send(Recipient::All, b"late");
    let (queued_at, age_max) = (std::time::Instant::now(), 2 * endpoint.latency());
    wait_until("the message is too old", TIMEOUT, || queued_at.elapsed() > age_max);
    gate.send_replace(true);
    wait_until("the message is dropped", TIMEOUT, || endpoint.status().dropped.sent == 1);
}

#[test]
fn dropping_the_endpoint_ends_its_connection() {
    let (sender, receiver) = watch::channel(());
    let broker = scripted(async move |session, _| {
        let _receiver = &receiver;
        echo_forever(session).await
    });
    drop(connect(broker, TIMEOUT).unwrap());
    wait_until("the adapter is dropped", TIMEOUT, || sender.is_closed());
}

#[tokio::test]
async fn builder_refuses_udp_settings_and_an_unencrypted_remote_broker() {
    let builder =
        Mesh::builder("shop").broker(scripted(async |session, _| echo_forever(session).await));
    let error = builder.clone().start().await.unwrap_err();
    assert!(matches!(error, StartError::InsecureBroker(_)), "{error}");
    let (builder, addr) = (builder.insecure(true), "127.0.0.1:1".parse().unwrap());
    for (name, builder) in [
        ("bind", builder.clone().bind(addr)),
        ("advertise", builder.clone().advertise(addr)),
        ("seed", builder.clone().seed("127.0.0.1:1")),
    ] {
        let error = builder.start().await.unwrap_err();
        assert!(matches!(error, StartError::BrokerConflict(found) if found == name), "{error}");
    }
    let status = builder.start().await.unwrap().status();
    assert!(status.insecure && status.multicast.is_none(), "{status:?}");
}
