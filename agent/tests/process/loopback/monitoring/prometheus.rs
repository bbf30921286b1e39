//! A Prometheus server that runs the sample configuration against targets on loopback.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::process::{Child, Command};

use serde_json::{Value, json};
use tempfile::TempDir;
use weft_test_support::{ports, wait_until};

use super::{ROOT, TIMEOUT, TOKEN, get, items, read_yaml, text};

/// Short, so that rates have two samples soon after the server starts.
const INTERVAL: &str = "1s";

pub(super) struct Prometheus {
    child: Child,
    addr: SocketAddr,
    dir: TempDir,
}

impl Prometheus {
    /// Starts a server with one list of targets for each job of the sample.
    pub(super) fn start(targets: &[Vec<SocketAddr>]) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let path = |name: &str| dir.path().join(name);
        let mut config = read_yaml("prometheus.yml");
        config["global"] = json!({"scrape_interval": INTERVAL, "evaluation_interval": INTERVAL});
        let jobs = config["scrape_configs"].as_array_mut().expect("a list of jobs");
        assert_eq!(jobs.len(), targets.len(), "every sample address must be replaced");
        for (job, targets) in jobs.iter_mut().zip(targets) {
            job["static_configs"] = json!([{"targets": targets}]);
            job["authorization"]["credentials_file"] = json!(path("token"));
        }
        for name in items(&config["rule_files"]).map(text) {
            fs::copy(format!("{ROOT}/packaging/prometheus/{name}"), path(name)).expect("copy");
        }
        fs::write(path("token"), TOKEN).expect("write the token");
        fs::write(path("prometheus.yml"), config.to_string()).expect("write the configuration");

        let addr = ports::reserve();
        let child = Command::new("prometheus")
            .current_dir(&dir)
            .args(["--config.file=prometheus.yml", "--storage.tsdb.path=data"])
            .arg(format!("--web.listen-address={addr}"))
            .stderr(File::create(path("log")).expect("create the log"))
            .spawn()
            .expect("prometheus is required; scripts/install-tools.sh installs it");
        let server = Self { child, addr, dir };
        wait_until("Prometheus is ready", TIMEOUT, || {
            get(addr, "/-/ready", &[]).is_ok_and(|body| body.contains("is Ready"))
        });
        server
    }

    /// Returns the `data` of an API response. Panics if Prometheus reports an error.
    pub(super) fn api(&self, path: &str, query: &[(&str, &str)]) -> Value {
        let body = get(self.addr, &format!("/api/v1/{path}"), query).expect("reach Prometheus");
        let mut response: Value = serde_json::from_str(&body).expect("a JSON response");
        assert_eq!(response["status"], "success", "{query:?}: {body}");
        response["data"].take()
    }

    /// Returns the labels of each series for which `expression` now has a value other than NaN.
    pub(super) fn series(&self, expression: &str) -> Vec<Value> {
        let data = self.api("query", &[("query", expression)]);
        let numbers = items(&data["result"]).filter(|series| series["value"][1] != "NaN");
        numbers.map(|series| series["metric"].clone()).collect()
    }
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            eprintln!("{}", fs::read_to_string(self.dir.path().join("log")).unwrap_or_default());
        }
    }
}
