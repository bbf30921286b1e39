//! Tests that a shared future makes progress when one of its waiters is cancelled.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::task::{Context, Poll, Wake, Waker};

use super::shared_future::SharedFuture;

#[derive(Default)]
struct WakeCounter(AtomicUsize);

impl Wake for WakeCounter {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::SeqCst);
    }
}

#[test]
fn contended_waiter_is_woken_when_the_poller_is_cancelled() {
    let ((enter, entered), (leave, left)) = (mpsc::sync_channel(1), mpsc::sync_channel(1));
    let mut first = true;
    let shared = SharedFuture::promised();
    shared.supply(poll_fn(move |context| {
        if !std::mem::take(&mut first) {
            return Poll::Ready(7);
        }
        context.waker().wake_by_ref();
        enter.send(()).unwrap();
        left.recv().unwrap();
        Poll::Pending
    }));
    let other = shared.downgrade().upgrade().unwrap();
    let polls_once = std::thread::spawn(move || {
        let shared = shared;
        let mut wait = pin!(shared.wait());
        assert!(wait.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    });
    entered.recv().unwrap();
    let (count, mut wait) = (Arc::new(WakeCounter::default()), Box::pin(other.wait()));
    let waker = Waker::from(Arc::clone(&count));
    assert!(wait.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
    leave.send(()).unwrap();
    polls_once.join().unwrap();
    assert!(count.0.load(Ordering::SeqCst) > 0, "the remaining waiter must be woken");
    assert!(wait.as_mut().poll(&mut Context::from_waker(&waker)).is_ready());
    drop(wait);
    assert_eq!(other.output(|taken| taken, Clone::clone), 7);
}

/// An executor that drops its task as soon as it is woken.
struct DropOnWake(Mutex<Option<Pin<Box<dyn Future<Output = ()> + Send>>>>);

impl Wake for DropOnWake {
    fn wake(self: Arc<Self>) {
        let task = self.0.lock().unwrap().take();
        drop(task);
    }
}

#[test]
fn waker_may_drop_the_task_it_wakes() {
    let source = Arc::new(Mutex::new((false, None::<Waker>)));
    let polled_source = Arc::clone(&source);
    let load = SharedFuture::promised();
    load.supply(poll_fn(move |context| {
        let mut source = polled_source.lock().unwrap();
        source.1 = Some(context.waker().clone());
        if source.0 { Poll::Ready(()) } else { Poll::Pending }
    }));
    for _ in 0..2 {
        let caller = load.downgrade().upgrade().unwrap();
        let task =
            Arc::new(DropOnWake(Mutex::new(Some(Box::pin(async move { caller.wait().await })))));
        let waker = Waker::from(Arc::clone(&task));
        let mut future = task.0.lock().unwrap();
        let future = future.as_mut().unwrap().as_mut();
        assert!(future.poll(&mut Context::from_waker(&waker)).is_pending());
    }
    let source_waker = {
        let mut source = source.lock().unwrap();
        source.0 = true;
        source.1.take().unwrap()
    };
    source_waker.wake();
    let mut wait = pin!(load.wait());
    assert!(wait.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready());
}
