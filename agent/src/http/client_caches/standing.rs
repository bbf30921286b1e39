//! Decides whether this peer receives invalidations well enough for its clients to cache.

use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};
use weft::Mesh;

use crate::http::limits::{HORIZON_AGE_MAX, LOOP_TIMEOUT};

/// How long a verdict is reused, because each needs a new view from the event loop.
pub(super) const VERDICT_LIFETIME: Duration = Duration::from_millis(250);
/// Clients stop caching after this long without a ping.
const SILENCE_MAX: Duration = Duration::from_secs(3);

/// The peer's state, as far as clients depend on it.
#[derive(Clone)]
pub(super) struct Verdict {
    /// Why clients must not cache, with the remedy.
    pub(super) problem: Option<String>,
    /// Whether clients may publish in spite of that.
    pub(super) may_publish: bool,
}

/// The latest verdict.
#[derive(Default)]
pub(super) struct Standing(Mutex<Option<Checked>>);

struct Checked {
    verdict: Verdict,
    at: Instant,
    /// Since when verdicts have been frequent enough for clients to keep caching.
    continuous_since: Instant,
}

impl Standing {
    pub(super) async fn verdict(&self, mesh: &Mesh) -> Verdict {
        let mut last = self.0.lock().await;
        if let Some(last) = last.as_ref().filter(|last| last.at.elapsed() < VERDICT_LIFETIME) {
            return last.verdict.clone();
        }
        let is_responsive =
            timeout(LOOP_TIMEOUT, mesh.refresh()).await.is_ok() && mesh.is_running();
        let at = Instant::now();
        let recent = last.as_ref().filter(|last| at < last.at + SILENCE_MAX);
        let continuous_since = recent.map_or(at, |last| last.continuous_since);
        // After a suspension, the peer must catch up before clients use their entries again.
        let horizon_age_max = HORIZON_AGE_MAX.min(at - continuous_since + SILENCE_MAX);
        let verdict = if is_responsive {
            judge(mesh, horizon_age_max)
        } else {
            let problem = "the agent is stopping or starved of CPU time; see its log".to_owned();
            Verdict { problem: Some(problem), may_publish: false }
        };
        last.insert(Checked { verdict, at, continuous_since }).verdict.clone()
    }
}

fn judge(mesh: &Mesh, horizon_age_max: Duration) -> Verdict {
    let (lost_hosts, horizon) = (mesh.lost_hosts(), mesh.horizon());
    let mut may_publish = lost_hosts.is_none();
    let problem = if let Some(reason) = mesh.gates().into_iter().find_map(|gate| gate.reason) {
        format!("the agent is not ready: {reason}; see `weft doctor`")
    } else if let Some(cause) = mesh.probation() {
        format!("the agent is cut off: {cause}")
    } else if let Some(lost @ 1..) = lost_hosts {
        // The survivor of two hosts must keep writing. If the other runs, its clients do not cache.
        may_publish = lost == 1;
        "the agent is cut off: all other hosts are unreachable; restore the network, or run `weft \
         forget` for peers that are gone"
            .to_owned()
    } else if horizon.age.is_some_and(|age| age > horizon_age_max) {
        may_publish = true;
        let peer = horizon.held_back_by.as_deref().unwrap_or("other peers");
        format!("the agent may be missing invalidations of {peer}; see `weft doctor`")
    } else {
        return Verdict { problem: None, may_publish: true };
    };
    Verdict { problem: Some(problem), may_publish }
}
