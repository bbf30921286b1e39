//! The delays and queries that slow, hung and overtaken loads cause, for each way to load.

use std::sync::Mutex;

use super::*;

const MS: Duration = Duration::from_millis(1);
const HUNG: Duration = Duration::from_secs(1_000_000);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Way {
    ReadThrough,
    ReadThroughWith,
    GetOrLoad,
    WithAnswer,
    OrStale,
    Fetch,
}

const PLAIN: [Way; 5] =
    [Way::ReadThrough, Way::ReadThroughWith, Way::GetOrLoad, Way::WithAnswer, Way::OrStale];

/// A database whose queries return their own numbers.
#[derive(Clone)]
struct Database {
    /// The duration of each query. The last one repeats.
    times: Vec<Duration>,
    options: EntryOptions,
    queries: Arc<Mutex<usize>>,
}

impl Database {
    async fn query(self) -> io::Result<usize> {
        *self.queries.lock().unwrap() += 1;
        let number = *self.queries.lock().unwrap();
        sleep(self.times[number.min(self.times.len()) - 1]).await;
        Ok(number)
    }
}

impl Loader<usize> for Database {
    type Error = io::Error;
    const BATCH: usize = 100;

    async fn load(&self, _: Load<usize>) -> io::Result<Answer<usize>> {
        Ok(Answer::with_options(self.clone().query().await?, self.options.clone()))
    }

    async fn load_many(&self, loads: Vec<Load<usize>>) -> Vec<io::Result<Answer<usize>>> {
        let answer = Loader::load(self, loads[0].clone()).await.unwrap();
        loads.iter().map(|_| Ok(answer.clone())).collect()
    }
}

/// Returns the builder of a cache on tokio's paused clock.
fn builder() -> CacheBuilder<usize> {
    let start = Instant::now();
    let time = TimeSource::new(move || (SECOND + start.elapsed()).as_nanos() as u64);
    let registry = Arc::new(Registry::simulated(Horizon::alone(), time));
    let publisher = Publisher::new(None, ClusterName::new("test").unwrap().key_hasher());
    CacheBuilder::new("users", registry, publisher).stale_while_revalidate(true)
}

#[derive(Clone)]
struct Service {
    users: LoadingCache<usize>,
    database: Database,
    key: u32,
}

impl Service {
    fn new(times: &[Duration]) -> Self {
        Self::with(times, EntryOptions::new(), |builder| builder)
    }

    fn with(
        times: &[Duration],
        options: EntryOptions,
        configure: fn(CacheBuilder<usize>) -> CacheBuilder<usize>,
    ) -> Self {
        let database = Database { times: times.into(), options, queries: Arc::default() };
        let users = configure(builder()).loader(database.clone()).refresh_ahead(0.5);
        Self { users: users.build().unwrap(), database, key: 0 }
    }

    fn queries(&self) -> usize {
        *self.database.queries.lock().unwrap()
    }

    fn of(&self, key: u32) -> Self {
        Self { key, ..self.clone() }
    }

    async fn read(self, way: Way) -> Option<usize> {
        let Self { users, database, key } = self;
        let key = if key == 0 { "ann".to_owned() } else { key.to_string() };
        match way {
            Way::ReadThrough => users.read_through(key, || database.clone().query()).await.ok(),
            Way::ReadThroughWith => {
                users.read_through_with(key, |load| Loader::load(&database, load)).await.ok()
            }
            Way::GetOrLoad => users.get_or_load(key, || database.query()).await.ok(),
            Way::WithAnswer => {
                let load = async move |load| Loader::load(&database, load).await;
                users.get_or_load_with(key, load).await.ok()
            }
            Way::OrStale => {
                Some(users.get_or_load_stale(key, || database.query()).await.ok()?.value)
            }
            Way::Fetch => users.fetch(key).await.ok(),
        }
    }

    /// Starts a read with a time limit. It returns its value, if any, and how long it took.
    async fn request(&self, way: Way, limit: Duration) -> Request {
        let (read, start) = (timeout(limit, self.clone().read(way)), Instant::now());
        let request = tokio::spawn(async move { (read.await.ok().flatten(), start.elapsed()) });
        tokio::task::yield_now().await;
        request
    }

    /// Sends `count` requests at intervals. Returns the number of failures and the longest wait.
    async fn traffic(
        &self,
        way: Way,
        count: usize,
        interval: Duration,
        limit: Duration,
    ) -> (usize, Duration) {
        let mut requests = Vec::new();
        for _ in 0..count {
            requests.push(self.request(way, limit).await);
            sleep(interval).await;
        }
        let results = Vec::from_iter(join_all(requests).await.into_iter().map(Result::unwrap));
        let failures = results.iter().filter(|(value, _)| value.is_none()).count();
        (failures, results.iter().map(|&(_, time)| time).max().unwrap())
    }

    fn keep_invalidating_the_tag(&self) {
        let users = self.users.clone();
        tokio::spawn(async move {
            for _ in 0..1_000 {
                users.invalidate_tag("team").await.unwrap();
                sleep(50 * MS).await;
            }
        });
    }

    fn finding(&self) -> Option<String> {
        let registry = self.users.registry();
        registry.refusals.findings(registry.runtime.now()).pop().map(|it| it.to_string())
    }
}

type Request = tokio::task::JoinHandle<(Option<usize>, Duration)>;

#[tokio::test(start_paused = true)]
async fn hung_load_delays_a_hot_key_for_the_stated_time() {
    for (way, seconds) in PLAIN.map(|way| (way, 5)).into_iter().chain([(Way::Fetch, 30)]) {
        let service = Service::new(&[HUNG, 10 * MS]);
        let (failures, _) = service.traffic(way, 400, 100 * MS, SECOND).await;
        assert!(failures <= seconds * 10 + 1, "{way:?}: {failures}");
        assert_eq!(service.queries(), 2, "{way:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn waiters_leave_a_hung_load_without_further_callers() {
    let ways = [Way::ReadThrough, Way::GetOrLoad, Way::Fetch];
    for (first, others) in ways.into_iter().flat_map(|first| ways.map(|way| (first, way))) {
        if (first, others) == (Way::Fetch, Way::Fetch) {
            continue;
        }
        let service = Service::new(&[HUNG, 10 * MS]);
        let _hung = service.request(first, HUNG).await;
        let waited = service.traffic(others, 50, MS, TIMEOUT).await;
        assert_eq!((waited, service.queries()), ((0, 5_010 * MS), 2), "{first:?}, {others:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn hung_reload_does_not_prolong_a_stale_value() {
    let service = Service::new(&[MS, HUNG, MS]);
    assert_eq!(service.clone().read(Way::OrStale).await, Some(1));
    service.users.invalidate("ann").soft().await.unwrap();
    let _hung = service.request(Way::OrStale, HUNG).await;
    assert_eq!(service.clone().read(Way::OrStale).await, Some(1));
    sleep(5 * SECOND).await;
    assert_eq!(service.read(Way::OrStale).await, Some(3));
}

#[tokio::test(start_paused = true)]
async fn slow_load_fills_the_cache_although_every_caller_gives_up() {
    let cases: [(&[Duration], usize, usize); 5] = [
        (&[4 * SECOND], 4, 1),
        (&[12 * SECOND], 12, 2),
        (&[50 * SECOND], 50, 4),
        (&[HUNG, 12 * SECOND], 27, 3),
        (&[HUNG, 100 * SECOND], 135, 7),
    ];
    for (times, seconds, queries) in cases {
        let service = Service::new(times);
        service.traffic(Way::GetOrLoad, seconds * 2, 500 * MS, SECOND).await;
        assert!(service.users.get("ann").is_some(), "{times:?}");
        assert_eq!(service.queries(), queries, "{times:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn steadily_slow_query_runs_once_after_its_first_success() {
    for (way, seconds) in PLAIN.into_iter().flat_map(|way| [7, 20, 100].map(|it| (way, it))) {
        let service = Service::new(&[seconds * SECOND]);
        service.traffic(way, 10, MS, HUNG).await;
        sleep(10 * SECOND).await;
        let before = service.queries();
        for key in 1..=5 {
            assert_eq!(service.of(key).traffic(way, 10, MS, HUNG).await, (0, seconds * SECOND));
            assert_eq!(service.finding(), None, "{way:?}, {seconds} s");
        }
        assert_eq!(service.queries() - before, 5, "{way:?}, {seconds} s");
    }
}

#[tokio::test(start_paused = true)]
async fn hung_load_among_slow_ones_is_released_and_so_is_the_next() {
    let service = Service::new(&[20 * SECOND, HUNG, MS, HUNG, MS]);
    service.clone().read(Way::ReadThrough).await;
    for (key, seconds) in [(1, 40), (2, 5)] {
        let _hung = service.of(key).request(Way::ReadThrough, HUNG).await;
        let waited = service.of(key).traffic(Way::ReadThrough, 3, MS, HUNG).await;
        assert_eq!(waited, (0, seconds * SECOND + MS));
    }
}

#[tokio::test(start_paused = true)]
async fn stall_of_all_keys_adds_at_most_a_tenth_to_the_queries() {
    for way in PLAIN {
        let service = Service::new(&[60 * SECOND]);
        let keys = Vec::from_iter((1..=50).map(|key| service.of(key)));
        let results = join_all(keys.iter().map(|it| it.traffic(way, 20, SECOND, HUNG))).await;
        assert!(results.iter().all(|(failures, _)| *failures == 0), "{way:?}");
        assert!((51..=55).contains(&service.queries()), "{way:?}: {}", service.queries());
    }
}

#[tokio::test(start_paused = true)]
async fn loads_that_all_hang_on_lost_connections_are_restarted_together() {
    let service = Service::new(&[&[HUNG; 50][..], &[MS]].concat());
    let keys = Vec::from_iter((1..=50).map(|key| service.of(key)));
    let _hung = join_all(keys.iter().map(|it| it.request(Way::GetOrLoad, HUNG))).await;
    let results = join_all(keys.iter().map(|it| it.traffic(Way::GetOrLoad, 3, MS, HUNG))).await;
    assert!(results.iter().all(|&(failures, waited)| failures == 0 && waited < 7 * SECOND));
    assert_eq!(service.queries(), 100);
}

#[tokio::test(start_paused = true)]
async fn keys_that_always_hang_leave_a_hedge_for_another() {
    let Service { users, .. } = Service::new(&[]);
    let read = |key: &'static str, time| {
        let (users, query) = (users.clone(), move || sleep(time).map(|()| io::Result::Ok(1)));
        tokio::spawn(async move { users.read_through(key, query).await.ok() })
    };
    let _hung = ["a", "b"].map(|key| [(); 20].map(|()| read(key, HUNG)));
    sleep(100 * SECOND).await;
    let (_hung, waiter) = (read("c", HUNG), read("c", MS));
    assert_eq!(timeout(36 * SECOND, waiter).await.unwrap().unwrap(), Some(1));
}

#[tokio::test(start_paused = true)]
async fn hung_load_within_another_delays_it_only_once() {
    let service = Service::new(&[HUNG, MS]);
    let page = || {
        let service = service.clone();
        tokio::spawn(async move {
            let load = async || service.clone().read(Way::ReadThrough).await.ok_or(());
            service.users.read_through("page", load).await
        })
    };
    let (_hung, waiter) = (page(), page());
    assert_eq!(timeout(6 * SECOND, waiter).await.unwrap().unwrap(), Ok(2));
}

#[tokio::test(start_paused = true)]
async fn loads_that_keep_hanging_are_reported() {
    let service = Service::new(&[HUNG]);
    service.traffic(Way::GetOrLoad, 30, 500 * MS, SECOND).await;
    assert!(service.finding().is_some_and(|it| it.contains("users") && it.contains("5 s")));
    sleep(10 * SECOND).await;
    assert_eq!(service.finding(), None);
}

#[tokio::test(start_paused = true)]
async fn callers_wait_for_two_loads_at_most_when_nothing_can_be_stored() {
    let ways = [Way::WithAnswer, Way::Fetch];
    for options in [EntryOptions::new().tag("team"), EntryOptions::new().lease("inactive")] {
        for (first, others) in ways.into_iter().flat_map(|first| ways.map(|way| (first, way))) {
            for time in [100 * MS, 7 * SECOND] {
                let service = Service::with(&[time], options.clone(), |builder| builder);
                let _first = service.request(first, TIMEOUT).await;
                service.keep_invalidating_the_tag();
                let (failures, waited) = service.traffic(others, 90, MS, TIMEOUT).await;
                let queries = service.queries();
                let case = format!("{first:?}, {others:?}: {queries} queries, {waited:?}");
                assert!(failures == 0 && waited <= 2 * time, "{case}");
                assert!(queries <= if time < 5 * SECOND { 2 } else { 3 }, "{case}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn fetch_many_retries_overtaken_keys_in_one_batch() {
    let service = Service::with(&[100 * MS], EntryOptions::new().tag("team"), |builder| builder);
    service.keep_invalidating_the_tag();
    let fetch = async |delay| {
        sleep(delay).await;
        service.users.fetch_many((0..100).map(|key| [key])).await
    };
    let (_, second) = tokio::join!(fetch(MS), fetch(60 * MS));
    assert_eq!(Vec::from_iter(second.into_iter().flatten()), [2; 100]);
}

#[tokio::test(start_paused = true)]
async fn refresh_ahead_takes_as_many_queries_as_the_first_load() {
    let service = Service::with(&[MS], EntryOptions::new(), |it| it.time_to_live(10 * SECOND));
    for queries in [10, 20, 30] {
        let values = service.users.fetch_many((0..1_000).map(u32::to_be_bytes)).await;
        assert!(values.iter().all(Result::is_ok));
        sleep(6 * SECOND).await;
        assert_eq!(service.queries(), queries);
    }
}

#[tokio::test(start_paused = true)]
async fn newest_waiter_restarts_a_borrowed_load() {
    let service = Service::new(&[3_500 * MS, SECOND]);
    let (failures, _) = service.traffic(Way::ReadThrough, 75, 400 * MS, 3 * SECOND).await;
    assert_eq!((failures, service.queries()), (3, 2));
}

#[tokio::test(start_paused = true)]
async fn patient_waiter_runs_its_own_loader_after_two_abandoned_loads() {
    let service = Service::new(&[1_500 * MS]);
    let _first = service.request(Way::ReadThrough, SECOND).await;
    let patient = service.request(Way::ReadThrough, TIMEOUT).await;
    service.traffic(Way::ReadThrough, 100, 70 * MS, SECOND).await;
    let (value, waited) = patient.await.unwrap();
    assert!(value.is_some() && waited <= 3_500 * MS, "{waited:?}");
}

#[tokio::test(start_paused = true)]
async fn borrowed_loads_that_are_always_cancelled_are_reported() {
    let service = Service::new(&[1_500 * MS]);
    service.traffic(Way::ReadThrough, 150, 70 * MS, SECOND).await;
    assert!(service.finding().is_some_and(|it| it.contains("`get_or_load`")));
}

#[tokio::test(start_paused = true)]
async fn restart_does_not_depend_on_a_waiter_that_is_not_polled() {
    let service = Service::new(&[HUNG, MS]);
    let _first = service.request(Way::ReadThrough, SECOND).await;
    let second = service.request(Way::GetOrLoad, TIMEOUT).await;
    let mut newest = Box::pin(service.clone().read(Way::ReadThrough));
    assert_eq!(newest.as_mut().now_or_never(), None);
    assert_eq!(second.await.unwrap(), (Some(2), 1_251 * MS));
    assert_eq!(newest.await, Some(2));
}

#[tokio::test(start_paused = true)]
async fn borrowed_loader_runs_to_its_end_although_an_earlier_load_answers() {
    let service = Service::new(&[6 * SECOND]);
    let _first = service.request(Way::ReadThrough, TIMEOUT).await;
    let second = service.request(Way::ReadThrough, TIMEOUT).await;
    assert_eq!(second.await.unwrap(), (Some(2), 11 * SECOND));
}

#[tokio::test(start_paused = true)]
async fn load_timeout_ends_a_hung_load_and_spares_a_slow_one() {
    for way in PLAIN.into_iter().chain([Way::Fetch]) {
        let limited = |builder: CacheBuilder<_>| builder.load_timeout(20 * SECOND);
        let service = Service::with(&[HUNG, 19 * SECOND], EntryOptions::new(), limited);
        assert_eq!(service.traffic(way, 9, MS, HUNG).await, (9, 20 * SECOND), "{way:?}");
        assert_eq!(service.traffic(way, 9, MS, HUNG).await, (0, 19 * SECOND), "{way:?}");
        let stats = service.users.stats();
        assert_eq!((service.queries(), stats.loads, stats.loads_failed), (2, 2, 1), "{way:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn busy_key_has_one_load_in_the_queue_for_a_slot() {
    for (is_batched, has_tag) in [(false, false), (false, true), (true, false), (true, true)] {
        let options = if has_tag { EntryOptions::new().tag("team") } else { EntryOptions::new() };
        let database = Database { times: vec![400 * MS], options, queries: Arc::default() };
        let users = builder().loader(database.clone()).max_loads(1).build().unwrap();
        let mut requests = Vec::new();
        for _ in 0..30 {
            users.invalidate("ann").await.unwrap();
            users.invalidate_tag("team").await.unwrap();
            let (users, outdated) = (users.clone(), *database.queries.lock().unwrap());
            requests.push(tokio::spawn(timeout(800 * MS, async move {
                let query = if is_batched {
                    users.fetch_many(["ann"]).await.remove(0)
                } else {
                    users.fetch("ann").await
                };
                assert!(query.unwrap() > outdated);
            })));
            sleep(130 * MS).await;
        }
        let late = join_all(requests).await.into_iter().filter_map(|it| it.unwrap().err());
        assert_eq!(late.count(), 0, "batched: {is_batched}, tag: {has_tag}");
    }
}

#[tokio::test(start_paused = true)]
async fn queued_load_is_not_offered_a_value_that_was_invalidated_meanwhile() {
    let loader = async |load: Load<usize>| {
        sleep(SECOND).await;
        io::Result::Ok(load.unchanged().unwrap_or_else(|| 2.into()))
    };
    let users = builder().loader(loader).max_loads(1).build().unwrap();
    assert!(users.reserve("ann").fill(1));
    let after_a_write = async {
        sleep(MS).await;
        users.invalidate("ann").await.unwrap();
        users.fetch("ann").await.unwrap()
    };
    let (.., value) = tokio::join!(users.fetch("bob"), users.refresh("ann"), after_a_write);
    assert_eq!(value, 2);
}

#[tokio::test]
async fn fetch_error_keeps_the_causes_of_the_loader() {
    let loader = async |_| Err::<usize, _>(anyhow::anyhow!("disk full").context("no users"));
    let error = builder().loader(loader).build().unwrap().fetch("ann").await.unwrap_err();
    assert_eq!(format!("{:#}", anyhow::anyhow!(error)), "the loader failed: no users: disk full");
}
