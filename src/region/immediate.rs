//! Extends the wait of immediate writes to other regions.

use super::client::Regions;
use super::operation::OperationError;
use super::progress::Stage;
use crate::cache::{CacheBuilder, RegionWait, Unconfirmed};

impl<V: Clone + Send + Sync + 'static> CacheBuilder<V> {
    /// Makes [immediate](crate::Tier::Immediate) writes also wait for other regions. By default
    /// they wait only for the peers of this region.
    ///
    /// A write waits until every region in its key's [scope](crate::invalidation::Scope) has reached
    /// [`Stage::Applied`]. Without a scope it waits for all [known regions](Regions::names), and is
    /// [unconfirmed](Unconfirmed) if there are none. Await such writes within a tokio runtime.
    pub fn immediate_across(self, regions: &Regions) -> Self {
        let regions = regions.clone();
        self.with_region_waiter(Box::new(move |wait| Box::pin(confirm(regions.clone(), wait))))
    }
}

async fn confirm(regions: Regions, request: RegionWait) -> Result<(), Unconfirmed> {
    let RegionWait { namespace, scope, quorum, timeout } = request;
    let mut wait = regions.wait(Stage::Applied).namespace(namespace).timeout(timeout);
    if let Some(scope) = scope {
        let names = scope.iter().map(ToString::to_string);
        let others: Vec<_> = names.filter(|name| name != regions.local_region()).collect();
        if others.is_empty() {
            return Ok(());
        }
        wait = wait.in_regions(others);
    }
    match quorum {
        Some(0) => return Ok(()),
        Some(quorum) => wait = wait.quorum(quorum),
        None => {}
    }
    if regions.mesh.runtime().current().is_none() {
        return Err(Unconfirmed::because("waiting for other regions requires a tokio runtime"));
    }
    let Err(error) = wait.await else { return Ok(()) };
    let mut unconfirmed = Unconfirmed::because(&error);
    if let OperationError::TimedOut(operation) = error {
        let behind = operation.regions.into_iter().filter(|(_, at)| at.stage < Stage::Applied);
        unconfirmed.regions = behind.map(|(region, _)| region).collect();
    }
    Err(unconfirmed)
}
