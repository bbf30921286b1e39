//! Runs the guide's configurations for Varnish and nginx.

use std::fs;
use std::process::Command;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use weft_broker::sink::{HttpSink, SinkRunner};
use weft_test_support::servers::Server;
use weft_test_support::wait_until_async;

use crate::suite::{NAMESPACE, TIMEOUT, invalidate, numbered, start_peer, writer};

const GUIDE: &str = include_str!("../../../docs/guide/sinks.md");
/// Keys, with the paths that a browser requests.
const PAGES: [(&str, &str); 12] = [
    ("products/42", "/products/42"),
    ("/products/43", "/products/43"),
    ("/", "/"),
    ("user:42", "/user:42"),
    ("list?page=2&sort=a,b", "/list?page=2&sort=a,b"),
    ("@ann", "/@ann"),
    ("café au lait", "/caf%C3%A9%20au%20lait"),
    ("a%2Fb", "/a%2Fb"),
    ("o'neil?x='a'&y=`b`", "/o'neil?x=%27a%27&y=`b`"),
    ("chromium|{a}?|", "/chromium%7C%7Ba%7D?|"),
    ("standard|^", "/standard|%5E"),
    ("curl|^?'", "/curl|^?'"),
];
const OTHER_PAGES: [&str; 3] = ["/products/4", "/list", "/user"];

/// Returns the guide's block in `language`, for a new backend whose responses all differ.
async fn recipe(language: &str) -> String {
    static VERSION: AtomicU64 = AtomicU64::new(0);
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let port = listener.local_addr().expect("bound").port();
    let page = async || format!("version {}", VERSION.fetch_add(1, SeqCst));
    tokio::spawn(axum::serve(listener, axum::Router::new().fallback(page)).into_future());
    let block = GUIDE.split(&format!("```{language}\n")).nth(1).expect("the guide has a recipe");
    block.split("```").next().expect("the block ends").replace("8080", &port.to_string())
}

async fn varnish() -> Server {
    let vcl = recipe("vcl").await;
    let mut server = Server::new(|directory, port| {
        fs::write(directory.join("site.vcl"), vcl).expect("a writable directory");
        let mut command = Command::new("varnishd");
        command.args("-j none -F -T none -t 3600 -s malloc,8m -p thread_pool_min=16".split(' '));
        command.arg("-a").arg(format!("127.0.0.1:{port}"));
        command.arg("-f").arg(directory.join("site.vcl")).arg("-n").arg(directory.join("state"));
        command
    });
    server.restart();
    server
}

async fn nginx() -> Server {
    let site = recipe("nginx").await.replace("/var/cache/nginx/", "");
    let mut server = Server::new(|directory, port| {
        let listen = format!("listen 127.0.0.1:{port}; location ~ /\\. {{ deny all; }}");
        let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
        let config = format!(
            "load_module /usr/lib/nginx/modules/ngx_http_cache_purge_module.so; daemon off; \
             master_process off; pid pid; events {{}} http {{ access_log off; {} {} }}",
            paths.map(|kind| format!("{kind}_temp_path {kind};")).concat(),
            site.replace("listen 80;", &listen)
        );
        fs::write(directory.join("nginx.conf"), config).expect("a writable directory");
        let mut command = Command::new("nginx");
        command.args(["-e", "stderr", "-c", "nginx.conf", "-p"]).arg(directory);
        command
    });
    server.restart();
    server
}

async fn get(cache: &Server, path: &str) -> String {
    let mut stream = TcpStream::connect(cache.addr()).await.expect("the cache runs");
    let request = format!("GET {path} HTTP/1.0\r\nHost: shop.example\r\n\r\n");
    stream.write_all(request.as_bytes()).await.expect("the cache reads");
    let mut response = String::new();
    stream.read_to_string(&mut response).await.expect("the cache responds");
    response.split_once("\r\n\r\nversion ").expect(&response).1.to_owned()
}

fn sink(cache: &Server, placeholder: &str) -> HttpSink {
    let sink = HttpSink::new(&format!("http://{}/{placeholder}", cache.addr()));
    let sink = sink.and_then(|sink| sink.method("PURGE")?.header("Host", "shop.example"));
    sink.expect("valid settings")
}

async fn assert_purges_ordinary_urls(cache: Server) {
    let mut versions = Vec::new();
    for path in PAGES.map(|(_, path)| path).into_iter().chain(OTHER_PAGES) {
        let is_cached = async || get(&cache, path).await == get(&cache, path).await;
        wait_until_async("the page is cached", TIMEOUT, is_cached).await;
        versions.push((path, get(&cache, path).await));
    }
    let mesh = start_peer("only", None).await;
    let runner = SinkRunner::builder("site", NAMESPACE, sink(&cache, "{+key}"));
    let runner = runner.start(&mesh).await.expect("valid settings");
    let keys = PAGES.map(|(key, _)| key).into_iter().chain(["never/cached"]);
    mesh.invalidate_keys(NAMESPACE, keys).await.expect("the peer runs");
    let is_done = async || runner.status().delivered > PAGES.len() as u64;
    wait_until_async("the pages are purged", TIMEOUT, is_done).await;
    for (path, version) in versions {
        assert_eq!(get(&cache, path).await == version, OTHER_PAGES.contains(&path), "{path}");
    }
}

#[tokio::test]
async fn varnish_purges_ordinary_urls() {
    assert_purges_ordinary_urls(varnish().await).await;
}

#[tokio::test]
async fn nginx_purges_ordinary_urls() {
    assert_purges_ordinary_urls(nginx().await).await;
}

#[tokio::test]
async fn key_that_nginx_forbids_is_named_and_blocks_no_other() {
    let (cache, mesh) = (nginx().await, start_peer("only", None).await);
    let runner = SinkRunner::builder("site", NAMESPACE, sink(&cache, "{key}"));
    let runner = runner.start(&mesh).await.unwrap();
    invalidate(&writer(&mesh), &[vec![".net-jobs".into()], numbered("k", 1_000)].concat()).await;
    let is_done = async || runner.status().delivered == 1_000;
    wait_until_async("the other keys are purged", TIMEOUT, is_done).await;
    let finding = runner.findings().into_iter().find(|it| it.code == "sink_set_aside").unwrap();
    assert!(finding.message.contains("\".net-jobs\": the server responded with 403"), "{finding}");
}
