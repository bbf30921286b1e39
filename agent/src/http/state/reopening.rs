//! Decides when to try again to open a replicated namespace.
//!
//! Opening alone could found the namespace with wrong settings while the healthy replicas restart,
//! or empty while the operator replaces its file. An attempt therefore needs another replica that
//! has been running for a while, or a new file.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use weft::Mesh;

use crate::http::replicas::live_replicas;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The wait doubles between these, because each attempt reads the whole file.
const BACKOFF_MIN: Duration = Duration::from_secs(5);
const BACKOFF_MAX: Duration = Duration::from_secs(60);

/// A file's inode and the time of its last change, which includes one of permissions.
type FileState = Option<(u64, i64, i64)>;

pub(super) struct Reopening<'a> {
    file: Option<&'a Path>,
    /// The file as it was before the last attempt.
    tried: FileState,
    backoff: Duration,
}

impl<'a> Reopening<'a> {
    /// Call this before the first attempt.
    pub(super) async fn new(file: Option<&'a Path>) -> Self {
        Self { file, tried: state_of(file).await, backoff: BACKOFF_MIN }
    }

    /// Waits until the next attempt is due.
    pub(super) async fn wait(&mut self, mesh: &Mesh, namespace: &str) {
        let (mut file, mut replicas) = (self.tried, Vec::<(u64, Instant)>::new());
        loop {
            sleep(POLL_INTERVAL).await;
            let previous = std::mem::replace(&mut file, state_of(self.file).await);
            let others = live_replicas(mesh, namespace).filter(|member| !member.is_self);
            let known = |boot| replicas.iter().copied().find(|it| it.0 == boot);
            replicas = others
                .map(|it| known(it.boot).unwrap_or_else(|| (it.boot, Instant::now())))
                .collect();
            let has_new_file = file.is_some() && file != self.tried;
            let has_source = replicas.iter().any(|(_, since)| since.elapsed() >= self.backoff);
            // A file that is still being copied could pass for an earlier save.
            if file == previous && (has_new_file || has_source) {
                (self.tried, self.backoff) = (file, BACKOFF_MAX.min(2 * self.backoff));
                return;
            }
        }
    }
}

async fn state_of(file: Option<&Path>) -> FileState {
    let file = file?.to_owned();
    let metadata = tokio::task::spawn_blocking(|| fs::metadata(file)).await.ok()?.ok()?;
    Some((metadata.ino(), metadata.ctime(), metadata.ctime_nsec()))
}
