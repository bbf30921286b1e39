//! A failover that loses a lock, while the old primary keeps renewing it.

use std::time::Duration;

use futures_util::future::join;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};
use weft::broker::BrokerError;

use super::super::{Claim, Client, Clock, Request, Server, Timing};

const TTL: Duration = Duration::from_secs(60);
const FAILOVER: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq)]
enum Bug {
    KeepsItsConnection,
    OverlooksTheNewPrimary,
}

struct Primary {
    is_old: bool,
    address: Option<(String, u16)>,
}

impl Server for Primary {
    async fn acquire(&self, _: &Claim) -> Result<Option<u64>, BrokerError> {
        Ok(Some(1))
    }

    async fn renew(&self, _: &Claim) -> Result<bool, BrokerError> {
        Ok(self.is_old)
    }

    async fn release(&self, _: &Claim) -> Result<(), BrokerError> {
        Ok(())
    }

    fn primary(&self) -> Option<&(String, u16)> {
        self.address.as_ref()
    }
}

/// Returns the second in which the guard reports the loss, if it does.
async fn lost_at(bug: Option<Bug>) -> Option<u64> {
    let start = Instant::now();
    let connect = move || async move {
        let is_old = start.elapsed() < FAILOVER;
        let address = ("redis".to_owned(), u16::from(is_old));
        Ok(Primary {
            is_old,
            address: (bug != Some(Bug::OverlooksTheNewPrimary)).then_some(address),
        })
    };
    let (clock, rng) = (Clock::new(move || start.elapsed()), fastrand::Rng::with_seed(1));
    let client = Client::new(String::new(), connect, Timing::new(TTL), clock, rng);
    let (reply, outcome) = oneshot::channel();
    let claim = Claim { name: b"backup".to_vec(), owner: "ann".to_owned() };
    let request = Request { claim, waits: false, timeout: TTL, reply };
    let holding = async {
        let guard = outcome.await.ok()?.ok()??;
        timeout(2 * TTL, guard.lost()).await.ok().map(|()| start.elapsed().as_secs())
    };
    let both = join(holding, client.serve(request));
    if bug == Some(Bug::KeepsItsConnection) { both.await.0 } else { client.following(both).await.0 }
}

#[tokio::test(start_paused = true)]
async fn holder_finds_out_with_its_next_connection() {
    assert_eq!(lost_at(None).await, Some(5));
    assert_eq!(lost_at(Some(Bug::OverlooksTheNewPrimary)).await, Some(15));
    assert_eq!(lost_at(Some(Bug::KeepsItsConnection)).await, None);
}
