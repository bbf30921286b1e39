//! The values in `/metrics`, and the Prometheus rules and Grafana dashboard in `packaging/`.

mod alerts;
mod dashboard;
mod exact_values;
mod fleet;
mod namespace_cap;
mod prometheus;

use std::collections::BTreeMap;
use std::net::SocketAddr;

use saphyr::{LoadableYamlNode as _, Yaml};
use serde_json::Value;
use weft::Mesh;
use weft_agent::admin::AdminInterface;

use crate::support::TIMEOUT;

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
const TOKEN: &str = "0123456789abcdef";

/// The samples of one scrape, by name and labels as they are written.
type Scrape = BTreeMap<String, f64>;

/// Serves the admin interface of `mesh` on a free loopback port.
async fn serve(mesh: &Mesh) -> SocketAddr {
    let admin = AdminInterface::bind(mesh, ([127, 0, 0, 1], 0), Some(TOKEN)).await;
    let admin = admin.expect("a free port");
    let addr = admin.addr();
    tokio::spawn(admin.serve());
    addr
}

/// Returns the body of a response with any status. It blocks, so an embedded admin interface needs
/// a multi-threaded runtime.
fn get(addr: SocketAddr, path: &str, query: &[(&str, &str)]) -> Result<String, ureq::Error> {
    let config = ureq::Agent::config_builder().proxy(None).http_status_as_error(false);
    let client = config.timeout_global(Some(TIMEOUT)).build().new_agent();
    let request = client.get(format!("http://{addr}{path}")).query_pairs(query.iter().copied());
    request.header("Authorization", format!("Bearer {TOKEN}")).call()?.body_mut().read_to_string()
}

fn scrape(addr: SocketAddr) -> Scrape {
    let text = get(addr, "/metrics", &[]).expect("fetch the metrics");
    let mut samples = Scrape::new();
    for line in text.lines().filter(|line| !line.starts_with('#')) {
        let (series, value) = line.rsplit_once(' ').expect("a series and a value");
        let earlier = samples.insert(series.to_owned(), value.parse().expect("a number"));
        assert_eq!(earlier, None, "{series} is exported twice");
    }
    samples
}

/// Returns the sample `name{namespace="…"}`.
#[track_caller]
fn of_namespace(scrape: &Scrape, name: &str, namespace: &str) -> f64 {
    let series = format!("{name}{{namespace=\"{namespace}\"}}");
    let Some(&value) = scrape.get(&series) else { panic!("{series} is not exported") };
    value
}

fn read(path: &str) -> String {
    std::fs::read_to_string(format!("{ROOT}/{path}")).unwrap_or_else(|e| panic!("{path}: {e}"))
}

/// Reads a file of `packaging/prometheus` as JSON, which Prometheus also accepts.
fn read_yaml(name: &str) -> Value {
    fn convert(yaml: &Yaml<'_>) -> Value {
        if let Some(mapping) = yaml.as_mapping() {
            let entry = |(key, value): (&Yaml<'_>, &Yaml<'_>)| {
                (key.as_str().expect("a string key").to_owned(), convert(value))
            };
            return Value::Object(mapping.iter().map(entry).collect());
        }
        let list = yaml.as_sequence().map(|items| Value::from_iter(items.iter().map(convert)));
        let flag = yaml.as_bool().map(Value::from);
        list.or(flag).unwrap_or_else(|| yaml.as_str().into())
    }
    let text = read(&format!("packaging/prometheus/{name}"));
    convert(&Yaml::load_from_str(&text).expect("valid YAML")[0])
}

/// Returns the items of a list, or none if `value` is absent.
fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

#[track_caller]
fn text(value: &Value) -> &str {
    value.as_str().expect("a string")
}

/// Returns whether the agent has the cargo feature that exports the series of `selector`.
fn is_built(selector: &str) -> bool {
    let needs_strong = selector.starts_with("weft_strong_") || selector.contains("voter_missing");
    (cfg!(feature = "strong") || !needs_strong)
        && (cfg!(feature = "brokers") || !selector.starts_with("weft_sink_"))
}

/// Returns the selectors of Weft's metrics in a PromQL expression, with their label matchers.
fn selectors(mut expression: &str) -> Vec<&str> {
    let mut selectors = Vec::new();
    while let Some(start) =
        ["weft_", "process_", "up{"].iter().filter_map(|prefix| expression.find(prefix)).min()
    {
        let rest = &expression[start..];
        let mut end = rest.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(rest.len());
        if rest[end..].starts_with('{') {
            end = rest.find('}').expect("a closing brace") + 1;
        }
        selectors.push(&rest[..end]);
        expression = &rest[end..];
    }
    selectors
}
