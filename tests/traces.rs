//! The spans of reads, loads and writes, and their continuation on another peer, as seen by an OTLP
//! collector.

use std::fmt::Debug;
use std::io;
use std::iter::successors;
use std::sync::Mutex;
use std::time::Duration;

use axum::extract::State;
use axum::routing::post;
use axum::{Json, Router};
use bytes::Bytes;
use opentelemetry::trace::{FutureExt as _, Span as _, TraceContextExt as _, Tracer as _};
use opentelemetry::{Context, global};
use opentelemetry_http::{HttpClient, HttpError};
use opentelemetry_otlp::{Protocol, SpanExporter, WithExportConfig as _, WithHttpConfig as _};
use opentelemetry_sdk::trace::SdkTracerProvider;
use serde_json::Value;
use tokio::sync::mpsc;
use tracing::field::Field;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber};
use weft::{Cache, EntryOptions, Load, LoadingCache, Mesh, Tier};
use weft_test_support::wait_until_async;

/// A blocking HTTP client. The exporter runs on its own thread, without a runtime.
#[derive(Debug)]
struct Client;

#[async_trait::async_trait]
impl HttpClient for Client {
    async fn send_bytes(
        &self,
        request: http::Request<Bytes>,
    ) -> Result<http::Response<Bytes>, HttpError> {
        let (parts, body) = request.into_parts();
        let request = http::Request::from_parts(parts, body.to_vec());
        let response = ureq::run(request)?;
        Ok(response.map(|_| Bytes::new()))
    }
}

/// Starts a mock OTLP/JSON collector. Returns its URL and the spans that it receives.
async fn collector() -> (String, mpsc::Receiver<Value>) {
    let (spans, collected) = mpsc::channel(1_000);
    let handler = async |State(spans): State<mpsc::Sender<Value>>, Json(request): Json<Value>| {
        for resource in request["resourceSpans"].as_array().into_iter().flatten() {
            for scope in resource["scopeSpans"].as_array().into_iter().flatten() {
                for span in scope["spans"].as_array().into_iter().flatten() {
                    spans.try_send(span.clone()).expect("channel has capacity");
                }
            }
        }
        Json(Value::Object(serde_json::Map::default()))
    };
    let router = Router::new().route("/v1/traces", post(handler)).with_state(spans);
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let url = format!("http://{}/v1/traces", listener.local_addr().expect("listener is bound"));
    tokio::spawn(async move { axum::serve(listener, router).await });
    (url, collected)
}

/// One line for each log event so far.
static LOG: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// A subscriber that appends events to [`LOG`].
struct Logger;

impl Subscriber for Logger {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target().starts_with("weft")
    }

    fn event(&self, event: &Event<'_>) {
        let mut line = String::new();
        event
            .record(&mut |field: &Field, value: &dyn Debug| line += &format!(" {field}={value:?}"));
        LOG.lock().expect("no logger panics").push(line);
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

async fn two_peers() -> [Mesh; 2] {
    let peer = |name| Mesh::builder("traces").name(name).bind(([127, 0, 0, 1], 0).into());
    let one = peer("one").start().await.expect("a free port");
    let other = peer("other").seed(one.status().addr.to_string());
    let meshes = [one, other.start().await.expect("a free port")];
    for mesh in &meshes {
        mesh.wait_for(|status| status.joined && status.members_alive == 2).await;
    }
    meshes
}

/// Reads, loads, invalidates and writes on one peer, as the handler of a request would.
async fn handle_request(users: &LoadingCache<u32>, untraced_reads: &Cache<u32>) {
    assert_eq!(users.fetch("ann").await.expect("the loader succeeds"), 1);
    assert_eq!((users.get("ann"), untraced_reads.get("ann")), (Some(1), None));
    let load = untraced_reads.get_or_load("ann", async || Err::<u32, _>("down"));
    load.await.expect_err("the loader fails");
    users.invalidate("ann").local().expect("a valid key");
    users.invalidate_tag("staff").reason("roles\nchanged").await.expect("the peer is running");
    let write = users.begin_write("bob").reason("renamed").await.expect("the peer is running");
    write.commit(7, &EntryOptions::new()).await.expect("the other peer acknowledges");
}

/// Returns the names of a span's ancestors and its own, then its attributes and any error.
fn outline(span: &Value, all: &[Value]) -> String {
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let parent = |span: &&Value| all.iter().find(|it| it["spanId"] == span["parentSpanId"]);
    let mut path: Vec<_> = successors(Some(span), parent).map(|it| text(&it["name"])).collect();
    path.reverse();
    let mut line = path.join(" > ");
    for attribute in span["attributes"].as_array().into_iter().flatten() {
        let value = attribute["value"].as_object().and_then(|value| value.values().next());
        if attribute["key"] != "weft.origin" {
            line += &format!(" | {}", value.map(text).unwrap_or_default());
        }
    }
    if span["status"]["code"] == 2 { line + " | error" } else { line }
}

#[tokio::test(flavor = "multi_thread")]
async fn trace_covers_a_request_on_both_peers_and_carries_its_reasons() {
    let (url, mut collected) = collector().await;
    let exporter = SpanExporter::builder().with_http().with_http_client(Client);
    let exporter = exporter.with_protocol(Protocol::HttpJson).with_endpoint(url).build();
    let exporter = exporter.expect("a valid address");
    let provider = SdkTracerProvider::builder().with_batch_exporter(exporter).build();
    global::set_tracer_provider(provider.clone());
    tracing::subscriber::set_global_default(Logger).expect("no other subscriber is set");

    let [one, other] = two_peers().await;
    let users = one.cache_builder::<u32>("users").trace_reads(true).tier(Tier::Immediate);
    let users = users.loader(async |_: Load<u32>| {
        global::tracer("shop").start("query").end();
        Ok::<_, io::Error>(1)
    });
    let (users, pages) = (users.build().expect("valid"), one.cache("pages").expect("valid"));
    // Outside a span, this emits only the loader's own span.
    handle_request(&users, &pages).await;
    let context = Context::current_with_span(global::tracer("shop").start("request"));
    handle_request(&users, &pages).with_context(context.clone()).await;
    context.span().end();

    let mut expected = [
        "query",
        "request",
        "request > weft get | users | false",
        "request > weft get | users | true",
        "request > weft load | users",
        "request > weft load > query",
        "request > weft load | pages | error",
        "request > weft publish | users | tag | roles\nchanged",
        "request > weft publish > weft apply | users | tag | roles\nchanged",
        "request > weft write | users | immediate | the cache sets this tier",
        "request > weft write > weft publish | users | key | renamed",
        "request > weft write > weft publish > weft apply | users | key | renamed",
    ];
    let mut spans = Vec::new();
    wait_until_async("the collector receives all spans", Duration::from_secs(60), async || {
        let _ = provider.force_flush();
        spans.extend(std::iter::from_fn(|| collected.try_recv().ok()));
        let applied = spans.iter().filter(|span| span["name"] == "weft apply");
        applied.count() >= 2
    })
    .await;
    let mut outlines: Vec<_> = spans.iter().map(|span| outline(span, &spans)).collect();
    outlines.sort_unstable();
    expected.sort_unstable();
    assert_eq!(outlines, expected);
    let trace_id = context.span().span_context().trace_id().to_string();
    assert_eq!(spans.iter().filter(|span| span["traceId"] == trace_id).count(), spans.len() - 1);

    // The logging thread handles a record's log event before its apply span.
    let log = LOG.lock().expect("no logger panics").join("\n");
    for event in ["publishing", "invalidated"] {
        for reason in [r#"reason="roles\nchanged""#, r#"reason="renamed""#] {
            let lines = log.lines().filter(|line| line.contains(event) && line.contains(reason));
            assert_eq!(lines.count(), 2, "{event} {reason}\n{log}");
        }
    }
    one.leave().await;
    other.leave().await;
}
