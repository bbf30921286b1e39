//! The agent's replicated namespaces: startup, periodic snapshots and the `/v1/values` routes.
//!
//! Keys and values are raw bytes. Those that are not valid UTF-8 use the `*_hex` fields.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use axum::body::Body;
use axum::extract::rejection::{JsonRejection, QueryRejection};
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse as _, Response};
use axum::{Extension, Json};
use serde::Deserialize;
use tokio::sync::{Notify, Semaphore, SemaphorePermit};
use tokio::time::error::Elapsed;
use tokio::time::{Instant, timeout_at};
use tracing::{error, info};
use weft::{Mesh, PublishError, Raw, Replicated, ReplicatedError, ReplicatedWrite};

use super::error::ApiError;
use super::guard::Known;
use super::hex::{from_hex, to_hex};
use super::limits::{INVALIDATE_KEYS_MAX, PUBLISH_TIMEOUT, WATCH_CHUNK_BYTES};
use super::router::Admin;
use super::stream::{ChunkBody, Chunks};
use super::types::{
    DeleteRequest, Gate, SCHEMA, SetRequest, ValueAnswer, ValueLine, WrittenAnswer,
};

/// How often what is held is written to the directory for it, and how long the last time may take.
const SAVE_EVERY: Duration = Duration::from_secs(60);
const LAST_SAVE: Duration = Duration::from_secs(5);
/// How long others are waited for: the answer comes before the request ends.
const ACKED_TIMEOUT: Duration = PUBLISH_TIMEOUT.checked_sub(Duration::from_secs(1)).unwrap();
/// Writes under way; connections are fewer.
const WRITES_MAX: u32 = 65_536;

/// A namespace, or why it can't be held, once that is known.
type Outcome = OnceLock<Result<Replicated<Vec<u8>>, String>>;

/// The namespaces that the agent was told to hold, and those of them that it holds already.
#[derive(Clone, Debug)]
pub(crate) struct Namespaces {
    all: Arc<BTreeMap<String, Outcome>>,
    /// Told of each that it holds.
    news: Arc<Notify>,
    /// What of each namespace is in its file, as a print.
    saved: Arc<Mutex<BTreeMap<String, u64>>>,
    /// One for each write under way; none are left when what is held is written down for the last time.
    writes: Arc<Semaphore>,
    dir: Option<Arc<Path>>,
}

/// The file of a namespace: its name, with all that file systems may not like as digits.
fn file_of(dir: &Path, name: &str) -> PathBuf {
    let mut file = String::new();
    for byte in name.bytes() {
        if byte.is_ascii_alphanumeric() || b"-_".contains(&byte) {
            file.push(byte.into());
        } else {
            file += &format!("%{byte:02x}");
        }
    }
    dir.join(file + ".held")
}

impl Namespaces {
    /// Whether this agent is to hold a namespace.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.all.contains_key(name)
    }

    /// Begins to hold these, up to `limit` bytes of each, from what `dir` has of them. To be called within a
    /// runtime, where it goes on until they are whole, and saves them.
    pub(crate) fn open(mesh: &Mesh, names: &[String], limit: usize, dir: Option<&Path>) -> Self {
        let all = names.iter().map(|name| (name.clone(), OnceLock::new())).collect();
        let writes = Arc::new(Semaphore::new(WRITES_MAX as usize));
        let (news, saved, dir) = (Arc::default(), Arc::default(), dir.map(Arc::from));
        let all = Self { all: Arc::new(all), news, saved, writes, dir };
        for name in all.all.keys() {
            let (all, mesh, name) = (all.clone(), mesh.clone(), name.clone());
            tokio::spawn(async move {
                let mut held = mesh.replicated(&name, Raw).limit_bytes(limit);
                if let Some(dir) = &all.dir {
                    held = held.restore(file_of(dir, &name));
                }
                match held.open().await {
                    Ok(held) => {
                        let (entries, holders) = (held.len(), held.state().holders);
                        info!(namespace = name, entries, holders, "replica synchronised");
                        let _ = all.all[&name].set(Ok(held));
                        all.news.notify_waiters();
                    }
                    Err(problem) => {
                        error!(namespace = name, %problem, "cannot open replicated namespace");
                        let _ = all.all[&name].set(Err(format!(
                            "cannot open replicated namespace {name}: {problem}"
                        )));
                    }
                }
            });
        }
        if all.dir.is_some() {
            let all = all.clone();
            tokio::spawn(async move {
                loop {
                    tokio::time::sleep(SAVE_EVERY).await;
                    all.save().await;
                }
            });
        }
        all
    }

    /// Writes what is held to the directory for it, if there is one, unless it is there already.
    async fn save(&self) {
        let Some(dir) = &self.dir else { return };
        let held =
            self.all.iter().filter_map(|(name, held)| Some((name, held.get()?.as_ref().ok()?)));
        for (name, held) in held {
            let (file, snapshot) = (file_of(dir, name), held.snapshot().await);
            let Ok(snapshot) = snapshot else { return };
            let print = snapshot.print();
            if self.saved().get(name) == Some(&print) && file.exists() {
                continue;
            }
            match tokio::task::spawn_blocking(move || snapshot.write_to(file)).await {
                Ok(Ok(_)) => drop(self.saved().insert(name.clone(), print)),
                Ok(Err(problem)) => {
                    let dir = dir.display();
                    error!(namespace = name, %problem, %dir, "cannot save replica snapshot");
                }
                Err(_) => {}
            }
        }
    }

    fn saved(&self) -> MutexGuard<'_, BTreeMap<String, u64>> {
        self.saved.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The same for the last time, before the mesh is left. Nothing is written through this agent from then on.
    pub(crate) async fn save_at_end(&self) {
        if self.dir.is_none() {
            return;
        }
        let save = async {
            if let Ok(all) = self.writes.acquire_many(WRITES_MAX).await {
                all.forget();
            }
            self.save().await;
        };
        if tokio::time::timeout(LAST_SAVE, save).await.is_err() {
            error!(
                "timed out saving replica snapshots at shutdown; changes since the last periodic \
                 snapshot may not be on disk"
            );
        }
    }

    /// Why it does not hold all; nothing if it does.
    fn missing(&self) -> Option<String> {
        let missing = |(name, held): (&String, &Outcome)| match held.get() {
            None => Some(format!("the replica of {name} is not synchronised yet")),
            Some(Err(problem)) => Some(problem.clone()),
            Some(Ok(_)) => None,
        };
        let missing: Vec<String> = self.all.iter().filter_map(missing).collect();
        (!missing.is_empty()).then(|| missing.join("; "))
    }

    /// Waits until it holds all that it was told to.
    pub(crate) async fn whole(&self) {
        loop {
            let news = self.news.notified();
            if self.missing().is_none() {
                return;
            }
            news.await;
        }
    }

    /// A condition of readiness, if there is anything to hold.
    pub(super) fn gate(&self) -> Option<Gate> {
        let missing = self.missing();
        let reason = missing.as_deref().unwrap_or_default();
        (!self.all.is_empty()).then(|| Gate::new("holding", missing.is_none(), reason))
    }

    /// A namespace for a write, which is under way for as long as the permit is kept.
    fn for_write(
        &self,
        name: &str,
    ) -> Result<(&Replicated<Vec<u8>>, SemaphorePermit<'_>), ApiError> {
        let held = self.get(name)?;
        let refused =
            |_| ApiError::unavailable("the agent is shutting down; write to another replica");
        Ok((held, self.writes.try_acquire().map_err(refused)?))
    }

    fn get(&self, name: &str) -> Result<&Replicated<Vec<u8>>, ApiError> {
        let held = self.all.get(name).ok_or_else(|| {
            let message = format!(
                "this agent does not replicate {name:?}: start it with --replicated {name}"
            );
            ApiError::new(StatusCode::NOT_FOUND, message)
        })?;
        let held = held.get().ok_or_else(|| {
            ApiError::unavailable(
                "the replica is not synchronised yet; retry when the agent is ready",
            )
        })?;
        held.as_ref().map_err(ApiError::unavailable)
    }
}

fn refusal(error: &ReplicatedError) -> ApiError {
    match error {
        ReplicatedError::TooLong { .. }
        | ReplicatedError::KeyLength { .. }
        | ReplicatedError::Ttl { .. }
        | ReplicatedError::Publish(
            PublishError::TagLength { .. } | PublishError::TooManyTags { .. },
        ) => ApiError::bad_request(error.to_string()),
        ReplicatedError::Full { .. } => {
            ApiError::new(StatusCode::INSUFFICIENT_STORAGE, error.to_string())
        }
        _ => ApiError::unavailable(error.to_string()),
    }
}

/// A text, or bytes as digits.
fn bytes(what: &str, text: Option<String>, hex: Option<String>) -> Result<Vec<u8>, ApiError> {
    match (text, hex) {
        (Some(text), None) => Ok(text.into_bytes()),
        (None, Some(hex)) => from_hex(&hex).ok_or_else(|| {
            ApiError::bad_request(format!("{what}_hex must contain pairs of hexadecimal digits"))
        }),
        _ => {
            Err(ApiError::bad_request(format!("exactly one of {what} and {what}_hex is required")))
        }
    }
}

/// As text where it is some, else as digits.
fn shown(bytes: Vec<u8>) -> (Option<String>, Option<String>) {
    match String::from_utf8(bytes) {
        Ok(text) => (Some(text), None),
        Err(error) => (None, Some(to_hex(error.as_bytes()))),
    }
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct GetQuery {
    namespace: String,
    key: Option<String>,
    key_hex: Option<String>,
}

pub(super) async fn get(
    State(admin): State<Admin>,
    query: Result<Query<GetQuery>, QueryRejection>,
) -> Result<Json<ValueAnswer>, ApiError> {
    let Query(GetQuery { namespace, key, key_hex }) =
        query.map_err(|error| ApiError::bad_request(error.body_text()))?;
    let held = admin.held.get(&namespace)?;
    let found = held.get(bytes("key", key, key_hex)?).map_err(|error| refusal(&error))?;
    let is_there = found.is_some();
    let (value, value_hex) = found.map_or((None, None), shown);
    Ok(Json(ValueAnswer { schema: SCHEMA, found: is_there, value, value_hex }))
}

pub(super) async fn set(
    State(admin): State<Admin>,
    request: Result<Json<SetRequest>, JsonRejection>,
) -> Result<Json<WrittenAnswer>, ApiError> {
    let Json(request) = request?;
    let SetRequest { namespace, key, key_hex, value, value_hex, ttl_ms, tags, acked, timeout_ms } =
        request;
    let (held, _writes) = admin.held.for_write(&namespace)?;
    let (key, value) = (bytes("key", key, key_hex)?, bytes("value", value, value_hex)?);
    let mut write = held.set(key, &value);
    match ttl_ms {
        Some(0) => return Err(ApiError::bad_request("ttl_ms must be at least 1")),
        Some(millis) => write = write.ttl(Duration::from_millis(millis)),
        None => {}
    }
    write = tags.iter().fold(write, ReplicatedWrite::tag);
    let timeout = timeout_ms.map_or(ACKED_TIMEOUT, Duration::from_millis).min(ACKED_TIMEOUT);
    write = write.acked(acked.unwrap_or_default()).timeout(timeout);
    let done = timeout_at(Instant::now() + PUBLISH_TIMEOUT, write.into_future()).await;
    let acked_only = match done {
        Ok(Err(ReplicatedError::Uncopied { holders, .. })) => Some(holders),
        done => written(done).map(|()| None)?,
    };
    Ok(Json(WrittenAnswer { schema: SCHEMA, written: 1, acked_only }))
}

pub(super) async fn delete(
    State(admin): State<Admin>,
    request: Result<Json<DeleteRequest>, JsonRejection>,
) -> Result<Json<WrittenAnswer>, ApiError> {
    let Json(DeleteRequest { namespace, keys, keys_hex, all, tag }) = request?;
    let (held, _writes) = admin.held.for_write(&namespace)?;
    let count = keys.len() + keys_hex.len();
    if usize::from(all) + usize::from(count > 0) + usize::from(tag.is_some()) != 1 {
        return Err(ApiError::bad_request(
            "exactly one of keys, tag and \"all\": true is required",
        ));
    }
    if count > INVALIDATE_KEYS_MAX {
        let message = format!("too many keys: {count}, at most {INVALIDATE_KEYS_MAX} per request");
        return Err(ApiError::bad_request(message));
    }
    let keys = keys.into_iter().map(|key| bytes("key", Some(key), None));
    let keys = keys.chain(keys_hex.into_iter().map(|key| bytes("key", None, Some(key))));
    let keys: Vec<Vec<u8>> = keys.collect::<Result<_, _>>()?;
    let deadline = Instant::now() + PUBLISH_TIMEOUT;
    if let Some(tag) = tag {
        let deletes = timeout_at(deadline, held.delete_tag(tag)).await;
        let mut count = 0;
        written(deletes.map(|deleted| deleted.map(|deleted| count = deleted)))?;
        return Ok(Json(WrittenAnswer { schema: SCHEMA, written: count, acked_only: None }));
    }
    if all {
        written(timeout_at(deadline, held.clear().into_future()).await)?;
    }
    for (done, key) in keys.iter().enumerate() {
        let deleted = written(timeout_at(deadline, held.delete(key).into_future()).await);
        deleted.map_err(|error| error.after_publishing(done))?;
    }
    let written = count.max(usize::from(all));
    Ok(Json(WrittenAnswer { schema: SCHEMA, written, acked_only: None }))
}

fn written(done: Result<Result<(), ReplicatedError>, Elapsed>) -> Result<(), ApiError> {
    let late = "timed out because the publish queue is full; the write may still take effect";
    let done = done.map_err(|_| ApiError::unavailable(late))?;
    done.map_err(|error| refusal(&error))
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct DumpQuery {
    namespace: String,
    #[serde(default)]
    prefix: String,
}

pub(super) async fn dump(
    State(admin): State<Admin>,
    Extension(known): Extension<Arc<Known>>,
    query: Result<Query<DumpQuery>, QueryRejection>,
) -> Result<Response, ApiError> {
    let Query(DumpQuery { namespace, prefix }) =
        query.map_err(|error| ApiError::bad_request(error.body_text()))?;
    let held = admin.held.get(&namespace)?.clone();
    let body = Body::new(ChunkBody::new(Dump { pages: held.pages(prefix), _known: known }));
    Ok(([(CONTENT_TYPE, "application/x-ndjson")], body).into_response())
}

/// All values, some at a time.
struct Dump {
    /// Its connection is busy until the end.
    _known: Arc<Known>,
    pages: weft::Pages<Vec<u8>>,
}

impl Chunks for Dump {
    async fn next_chunk(&mut self) -> Option<Vec<u8>> {
        let mut chunk = Vec::new();
        while chunk.len() < WATCH_CHUNK_BYTES {
            let Some(page) = self.pages.next() else { break };
            for (key, value) in page {
                let ((key, key_hex), (value, value_hex)) =
                    (shown(key), shown(value.unwrap_or_default()));
                let line = ValueLine { key, key_hex, value, value_hex };
                serde_json::to_writer(&mut chunk, &line).ok()?;
                chunk.push(b'\n');
            }
        }
        (!chunk.is_empty()).then_some(chunk)
    }
}
