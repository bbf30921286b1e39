//! A SeaweedFS server with an S3 bucket, and a client for it that is independent of the sink.

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::time::Duration;

use rusty_s3::actions::ListObjectsV2;
use rusty_s3::{Bucket, Credentials, S3Action as _, UrlStyle};
use serde_json::json;
use tempfile::TempDir;
use ureq::Agent;
use weft_test_support::certificates::Certificates;
use weft_test_support::servers::Server;
use weft_test_support::{ports, wait_until};

use crate::direct::PASSWORD;
use crate::suite::TIMEOUT;

const SIGNATURE_LIFETIME: Duration = Duration::from_secs(3_600);

/// The access key `admin` may do everything, and `reader` may not write. Both have [`PASSWORD`].
pub(crate) struct Seaweed {
    pub(crate) server: Server,
    /// The address of the HTTPS listener.
    pub(crate) secure: SocketAddr,
    pub(crate) certificates: Certificates,
    agent: Agent,
    credentials: Credentials,
    /// The Unix sockets that the server creates, with no option for their location.
    sockets: Vec<String>,
    _directory: TempDir,
}

impl Seaweed {
    /// Starts a server with the bucket `pages`.
    pub(crate) fn start() -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let users = directory.path().join("users.json");
        let user = |name: &str, actions: &[&str]| {
            let credentials = json!([{ "accessKey": name, "secretKey": PASSWORD }]);
            json!({ "name": name, "credentials": credentials, "actions": actions })
        };
        let identities = [user("admin", &["Admin"]), user("reader", &["Read", "List"])];
        fs::write(&users, json!({ "identities": identities }).to_string()).expect("a new file");
        let (certificates, secure) = (Certificates::generate(), ports::reserve());
        let mut line = format!(
            "server -dir=. -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false \
             -master.volumeSizeLimitMB=16 -volume.minFreeSpace=0 -filer.localSocket=filer.sock \
             -s3 -s3.port={{port}} -s3.port.iceberg=0 -s3.localSocket=s3.sock -s3.config={} \
             -s3.port.https={} -s3.cert.file={} -s3.key.file={}",
            users.display(),
            secure.port(),
            certificates.cert,
            certificates.key,
        );
        let mut sockets = Vec::new();
        for service in ["master", "volume", "filer", "s3"] {
            let grpc = ports::reserve().port();
            line += &format!(" -{service}.port.grpc={grpc}");
            sockets.push(format!("/tmp/seaweedfs-{service}-grpc-{grpc}.sock"));
            if service != "s3" {
                line += &format!(" -{service}.port={}", ports::reserve().port());
            }
        }
        let server = Server::start("weed", &line.split(' ').collect::<Vec<_>>());
        let config = Agent::config_builder().proxy(None).max_idle_connections(0);
        let agent = config.timeout_global(Some(TIMEOUT)).build().new_agent();
        let credentials = Credentials::new("admin", PASSWORD);
        let seaweed = Self {
            server,
            secure,
            certificates,
            agent,
            credentials,
            sockets,
            _directory: directory,
        };
        seaweed.create_bucket("pages");
        seaweed
    }

    pub(crate) fn url(&self) -> String {
        format!("s3://admin:{PASSWORD}@{}/pages?region=us-east-1", self.server.addr())
    }

    fn bucket(&self, name: &str) -> Bucket {
        let endpoint = format!("http://{}", self.server.addr()).parse().expect("a valid URL");
        Bucket::new(endpoint, UrlStyle::Path, name.to_owned(), "us-east-1").expect("a valid bucket")
    }

    pub(crate) fn create_bucket(&self, name: &str) {
        let url = self.bucket(name).create_bucket(&self.credentials).sign(SIGNATURE_LIFETIME);
        let create = || self.agent.put(url.as_str()).send_empty().is_ok();
        wait_until("the bucket is created", TIMEOUT, create);
    }

    /// Stores empty objects, which need no volume.
    pub(crate) fn put(&self, bucket: &str, names: &[impl AsRef<str>]) {
        let bucket = self.bucket(bucket);
        for name in names.iter().map(AsRef::as_ref) {
            let url = bucket.put_object(Some(&self.credentials), name).sign(SIGNATURE_LIFETIME);
            self.agent.put(url.as_str()).send_empty().expect(name);
        }
    }

    pub(crate) fn list(&self, bucket: &str) -> BTreeSet<String> {
        let (bucket, mut names) = (self.bucket(bucket), BTreeSet::new());
        let mut action = bucket.list_objects_v2(Some(&self.credentials));
        loop {
            let response = self.agent.get(action.sign(SIGNATURE_LIFETIME).as_str()).call();
            let body = response.expect("a listing").body_mut().read_to_string().expect("text");
            let page = ListObjectsV2::parse_response(&body).expect("valid XML");
            names.extend(page.contents.into_iter().map(|object| object.key));
            let Some(token) = page.next_continuation_token else { return names };
            action.with_continuation_token(token);
        }
    }
}

impl Drop for Seaweed {
    fn drop(&mut self) {
        self.server.kill();
        for socket in &self.sockets {
            // Other versions of the server do not create them.
            let _ = fs::remove_file(socket);
        }
    }
}
