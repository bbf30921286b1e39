//! The readers of a drill.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::plan::{Drill, MS, PEERS_MAX, SECOND};
use super::schema::{Kind, Row};
use super::service::Service;
use crate::sim::wake_flag::lock;

/// Four teams, of which the last is never changed.
const ROWS: Range<Row> = 0..8;

/// Warms the cache up as soon as the peer is ready, and then keeps reading all rows.
pub(super) async fn read_steadily(service: Arc<Service>) {
    let (context, plan) = (&service.context, &service.context.plan);
    // In a large mesh, most peers only hold intents.
    let is_idle = (PEERS_MAX..plan.peers).contains(&service.id);
    if is_idle || !service.mesh.ready().await {
        return;
    }
    lock(&context.checker).callers[service.id].ready = Some(context.now());
    ROWS.for_each(|row| service.warm_up(row));
    let interval = if plan.drill == Some(Drill::Bypass) { 2 * SECOND } else { 350 * MS };
    while service.is_serving.load(Relaxed) {
        ROWS.for_each(|row| spawn_read(&service, row));
        service.sleep(interval).await;
    }
}

pub(super) fn spawn_read(service: &Arc<Service>, row: Row) {
    let reader = Arc::clone(service);
    service.mesh.runtime().spawn(async move {
        if reader.read(Kind::User, row).await.is_none() {
            let text =
                format!("at {:?}, service {} read row {row}", reader.context.now(), reader.id);
            lock(&reader.context.costs).findings.entry("failed reads").or_insert(text);
        }
    });
}
