//! The `/v1/strong` routes, and the settings and faults of a voter.

mod locks;
mod values;
mod voters;

use std::io::{Read as _, Write as _};
use std::net::SocketAddr;
use std::os::unix::net::UnixStream;

use serde_json::{Value, json};
use tokio::runtime::{Builder, Runtime};
use weft::Mesh;
use weft_agent::admin::AdminInterface;

use crate::support::TIMEOUT;

/// The admin interface of a standalone mesh, which has one voter in memory.
struct Standalone {
    api: Api,
    _runtime: Runtime,
}

impl Standalone {
    fn start() -> Self {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.expect("build the runtime");
        let admin = runtime.block_on(async {
            let mesh = Mesh::standalone("test").start().await.expect("start the mesh");
            AdminInterface::bind(&mesh, ([127, 0, 0, 1], 0), None).await.expect("bind")
        });
        let api = Api(admin.addr());
        runtime.spawn(admin.serve());
        Self { api, _runtime: runtime }
    }
}

/// A trusted client of the admin interface at this address.
#[derive(Clone, Copy)]
struct Api(SocketAddr);

/// A request whose response has not been read.
struct Pending(UnixStream);

impl Api {
    /// Sends a request. `path` follows `/v1/strong/`.
    fn send(self, method: &str, path: &str, body: &str) -> Pending {
        let mut stream = weft_test_support::admin_socket::connect(self.0).expect("connect");
        stream.set_read_timeout(Some(TIMEOUT)).expect("set the timeout");
        let request = format!(
            "{method} /v1/strong/{path} HTTP/1.0\r\nHost: localhost\r\n\
             Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        stream.write_all(request.as_bytes()).expect("send the request");
        Pending(stream)
    }

    fn get(self, path: &str) -> (u16, Value) {
        self.send("GET", path, "").json()
    }

    fn post(self, path: &str, body: &Value) -> (u16, Value) {
        self.send("POST", path, &body.to_string()).json()
    }

    /// Returns the body of a `POST` that must succeed.
    #[track_caller]
    fn ok(self, path: &str, body: &Value) -> Value {
        let (status, response) = self.post(path, body);
        assert_eq!(status, 200, "{response}");
        response
    }

    /// Reads a key of the namespace `n`.
    #[track_caller]
    fn read(self, key: &str) -> Value {
        let (status, response) =
            self.get(&format!("values?namespace=n&key={key}&timeout_ms=20000"));
        assert_eq!(status, 200, "{response}");
        response
    }
}

impl Pending {
    fn bytes(mut self) -> (u16, Vec<u8>) {
        let mut response = Vec::new();
        self.0.read_to_end(&mut response).expect("read the response");
        let end = response.windows(4).position(|it| it == b"\r\n\r\n").expect("an HTTP response");
        let status = String::from_utf8_lossy(&response[9..12]).parse().expect("a status code");
        (status, response.split_off(end + 4))
    }

    fn json(self) -> (u16, Value) {
        let (status, body) = self.bytes();
        (status, serde_json::from_slice(&body).expect("a JSON body"))
    }
}

/// Returns a transaction that writes a key of the namespace `n`.
fn put(key: &str, value: &str) -> Value {
    json!({"namespace": "n", "then": [{"op": "put", "key": key, "value": value}]})
}

/// Returns `object` with the fields of `more`.
fn with(mut object: Value, more: Value) -> Value {
    let Value::Object(more) = more else { panic!("not an object: {more}") };
    object.as_object_mut().expect("an object").extend(more);
    object
}

/// Asserts the status and the code of an error, and that its message contains `words`.
#[track_caller]
fn assert_error((status, body): &(u16, Value), expected: (u16, &str), words: &str) {
    assert_eq!((*status, body["code"].as_str().unwrap_or_default()), expected, "{body}");
    assert!(body["error"].as_str().is_some_and(|text| text.contains(words)), "{body}");
}
