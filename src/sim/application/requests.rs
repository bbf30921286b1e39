//! The requests that a service handles, and their cancellation.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Poll;
use std::time::Duration;

use super::checker::Receipt;
use super::context::Cookie;
use super::plan::{MS, SECOND};
use super::schema::{CACHES, Kind, Row, Way, team_name};
use super::service::{NAME_PREFIX, Role, Service};
use super::writes::Transaction;
use crate::sim::links::nanos;
use crate::sim::wake_flag::lock;

/// How often the writers move on by one row. A later write would repair a stale entry unnoticed.
const ROW_INTERVAL: Duration = Duration::from_millis(300);
/// The number of rows that are being written at any time.
const HOT_ROWS: usize = 2;
/// The number of rows whose records are likely to be in flight.
pub(super) const RECENT_ROWS: Row = 3;
/// The first row that crowds read. Their invalidations would repair the rows that are written.
const CROWD_ROWS: Row = 1_000_000;

/// Returns the first row that is not yet in use at `time`.
pub(super) fn rows_end(time: Duration) -> Row {
    nanos(time) / nanos(ROW_INTERVAL) + HOT_ROWS as Row
}

/// Handles requests from the moment at which the peer is ready.
pub(super) async fn serve(service: Arc<Service>) {
    let (context, runtime) = (&service.context, service.mesh.runtime());
    if !service.mesh.ready().await {
        return;
    }
    lock(&context.checker).callers[service.id].ready = Some(context.now());
    let (write_share, interval) = match service.role {
        Role::Server => (0.25, 24 * MS * context.plan.peers as u32),
        Role::Job => (0.7, 50 * MS),
        Role::Released => (0.0, 100 * MS),
    };
    if context.plan.rebuilds && service.id % 3 == 1 {
        runtime.spawn(rebuild(Arc::clone(&service)));
    }
    let mut is_first = service.id >= context.plan.peers;
    if is_first && context.chance(0.5) {
        let service = Arc::clone(&service);
        runtime.spawn(async move { await_acks(&service, true).await });
    }
    while service.is_serving.load(Relaxed) {
        if is_first || context.chance(write_share) {
            runtime.spawn(write(Arc::clone(&service), std::mem::take(&mut is_first)));
        } else {
            for _ in 0..3 {
                let service = Arc::clone(&service);
                runtime.spawn(async move { cancellable(&service, read(&service)).await });
            }
        }
        service.sleep(context.time(interval / 2..4 * interval)).await;
    }
}

/// Reads the hot rows whenever records arrive, as heavy traffic would at a far higher cost.
async fn rebuild(service: Arc<Service>) {
    let (mut batches, kind) = (service.mesh.watch_batches(), service.context.plan.outermost());
    while batches.next().await.is_some() && service.is_serving.load(Relaxed) {
        while batches.try_next().is_some() {}
        let end = rows_end(service.context.now());
        for row in (end - RECENT_ROWS..end).filter(|&row| service.peek(kind, row).is_none()) {
            let reader = Arc::clone(&service);
            service.mesh.runtime().spawn(async move { reader.read(kind, row).await });
        }
    }
}

fn hot_row(service: &Service, ago: Duration) -> Row {
    let context = &service.context;
    rows_end(context.now().saturating_sub(ago)) - 1 - context.below(HOT_ROWS) as Row
}

async fn read(service: &Arc<Service>) -> Option<()> {
    let (context, plan) = (&service.context, &service.context.plan);
    let ago = [Duration::ZERO, Duration::ZERO, plan.lag, context.time(200 * MS..8 * SECOND)];
    let (kind, row) = (context.pick(plan.kinds), hot_row(service, context.pick(&ago)));
    match context.below(30) {
        0 => service.load_snapshot(row).await,
        1 | 2 => {
            let cookie = lock(&context.cookies)[service.region].clone();
            let Cookie { token, writer, row, requested } = cookie?;
            let value =
                service.cache(kind).get_at_least(kind.key(row), &token, SECOND).await.ok()?;
            let receipt = Receipt { rule: "token", covers: requested, at: context.now() };
            lock(&context.checker).confirm(writer, service.id, receipt);
            let Some(value) = value else { return service.read(kind, row).await.map(drop) };
            let read = service.hit(kind, row, value);
            lock(&context.checker).check(&read);
        }
        3..6 if plan.leases => {
            service.mesh.lease(CACHES[0], team_name(row)).grant(600 * SECOND).await.ok()?;
        }
        6 if plan.has_crowds => crowd(service, CROWD_ROWS + 2 * row).await?,
        7..18 if plan.has_plain_readers => _ = service.read_plainly(row).await,
        _ => _ = service.read(kind, row).await,
    }
    Some(())
}

/// Starts readers of one row in quick succession, and invalidates it after each few.
async fn crowd(service: &Arc<Service>, row: Row) -> Option<()> {
    let (plan, cache) = (&service.context.plan, service.cache(Kind::User));
    for _ in 0..6 {
        for reader in [(); 3].map(|()| Arc::clone(service)) {
            service.mesh.runtime().spawn(async move {
                cancellable(&reader, async { reader.read(Kind::User, row).await.map(drop) }).await
            });
        }
        service.sleep(plan.query_max / 4).await;
        if plan.tags {
            cache.invalidate_tag(team_name(row)).await.ok()?;
        } else {
            cache.invalidate(Kind::User.key(row)).await.ok()?;
        }
    }
    Some(())
}

async fn write(service: Arc<Service>, is_first: bool) -> Option<()> {
    let (service, context) = (&service, &service.context);
    let (way, row) = (context.pick(&Way::available(service)), hot_row(service, Duration::ZERO));
    let mut transaction = Box::pin(Transaction::run(service, way, row));
    let counted = poll_fn(move |task| {
        service.write_steps.fetch_add(1, Relaxed);
        transaction.as_mut().poll(task)
    });
    if way.is_guarded(service) {
        cancellable(service, counted).await?;
    } else {
        counted.await?;
    }
    match if is_first { 0 } else { context.below(5) } {
        choice @ 0..3 => cancellable(service, await_acks(service, choice < 2)).await,
        3 => {
            let (writer, requested) = (service.id, context.now());
            let token = service.mesh.token().await.ok()?;
            lock(&context.cookies)[service.region] = Some(Cookie { token, writer, row, requested });
            Some(())
        }
        _ => Some(()),
    }
}

/// Waits until one peer or all have everything that the service has published.
pub(super) async fn await_acks(service: &Service, needs_all: bool) -> Option<()> {
    let (mesh, context, covers) = (&service.mesh, &service.context, service.context.now());
    let wait = match needs_all {
        true if context.chance(0.5) => mesh.invalidate(CACHES[0], "index").acked_by_all(),
        true => mesh.acked_by_all(),
        false => mesh.acked(1),
    };
    let acks = wait.timeout(SECOND).await.ok()?;
    let receipt = Receipt { rule: "acknowledgement", covers, at: context.now() };
    let mut checker = lock(&context.checker);
    let named = Vec::from_iter(
        acks.by.iter().map(|ack| ack.peer[NAME_PREFIX.len()..].parse().expect("a number")),
    );
    named.iter().for_each(|&reader| checker.confirm(service.id, reader, receipt));
    if needs_all {
        checker.confirm_all(service.id, &named, Receipt { rule: "acked_by_all", ..receipt });
    }
    context.is_confirmed.store(true, Relaxed);
    Some(())
}

/// Sometimes drops a request: as it reaches a random await, or at a timeout.
async fn cancellable(service: &Service, request: impl Future<Output = Option<()>>) -> Option<()> {
    let context = &service.context;
    if !context.chance(context.plan.cancellation) {
        return request.await;
    }
    let (mut request, mut awaits) = (pin!(request), 0..context.below(6));
    let limited = poll_fn(|task| match request.as_mut().poll(task) {
        Poll::Pending if awaits.next().is_none() => Poll::Ready(None),
        poll => poll,
    });
    service.mesh.runtime().timeout(context.time(MS..SECOND), limited).await.ok()?
}
