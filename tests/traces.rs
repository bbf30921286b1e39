//! Trace context propagation: a record published within a span is applied within the same trace, as
//! seen by an OTLP collector.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::routing::post;
use axum::{Json, Router};
use bytes::Bytes;
use opentelemetry::trace::{TraceContextExt as _, Tracer as _};
use opentelemetry::{Context, global};
use opentelemetry_http::{HttpClient, HttpError};
use opentelemetry_otlp::{Protocol, SpanExporter, WithExportConfig as _, WithHttpConfig as _};
use opentelemetry_sdk::trace::SdkTracerProvider;
use serde_json::Value;
use tokio::sync::mpsc;
use weft::Mesh;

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

#[tokio::test(flavor = "multi_thread")]
async fn trace_continues_on_the_applying_peer() {
    let (url, mut collected) = collector().await;
    let exporter = SpanExporter::builder().with_http().with_http_client(Client);
    let exporter = exporter.with_protocol(Protocol::HttpJson).with_endpoint(url).build();
    let exporter = exporter.expect("a valid address");
    let provider = SdkTracerProvider::builder().with_batch_exporter(exporter).build();
    global::set_tracer_provider(provider.clone());

    let any_port = "127.0.0.1:0".parse().expect("an address");
    let one =
        Mesh::builder("traces").name("one").bind(any_port).start().await.expect("a free port");
    let seed = one.status().addr.to_string();
    let other = Mesh::builder("traces").name("other").bind(any_port).seed(&seed);
    let other = other.start().await.expect("a free port");
    for mesh in [&one, &other] {
        mesh.wait_for(|status| status.joined && status.members_alive == 2).await;
    }
    let caches = [&one, &other].map(|mesh| mesh.cache::<u32>("users").expect("a valid name"));

    let span = global::tracer("shop").start("save user");
    let context = Context::current_with_span(span);
    let save_span = context.span().span_context().clone();
    {
        let _guard = context.clone().attach();
        caches[0].invalidate("ann").try_now().expect("queue has capacity");
        caches[0].begin_write("bob").try_now().expect("queue has capacity").insert(7);
    }
    context.span().end();
    drop(context);
    // Published outside any span.
    caches[0].invalidate("eve").acked(1).await.expect("the other peer acknowledges");

    let provider = Arc::new(provider);
    let mut applied = Vec::new();
    let waiting = async {
        while applied.is_empty() {
            // The apply span is exported shortly after the record is applied.
            let _ = provider.force_flush();
            while let Ok(span) = collected.try_recv() {
                if span["name"] == "weft apply" {
                    applied.push(span);
                }
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), waiting)
        .await
        .expect("the collector receives a span");
    for span in &applied {
        assert_eq!(span["traceId"], save_span.trace_id().to_string(), "{span}");
        assert_eq!(span["parentSpanId"], save_span.span_id().to_string(), "{span}");
    }
    // Records that are applied together share one span.
    assert!(applied.len() <= 2, "{applied:#?}");
    one.leave().await;
    other.leave().await;
}
