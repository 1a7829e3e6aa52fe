//! Tests candidates for one lease, with tokio's paused clock.

use std::sync::Arc;

use parking_lot::Mutex;

use coracle_test_support::fake_api::FakeApi;

use super::*;

/// An ordered log of what happened.
#[derive(Clone, Default)]
struct EventLog(Arc<Mutex<Vec<String>>>);

impl EventLog {
    fn push(&self, what: String) {
        self.0.lock().push(what);
    }

    async fn has(&self, lines: &[&str]) {
        let limit = Instant::now() + Duration::from_secs(120);
        while *self.0.lock() != lines {
            assert!(Instant::now() < limit, "{:?} is not {lines:?}", self.0.lock());
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
}

/// Starts a candidate that campaigns until the returned token is canceled.
fn spawn_candidate(api: &FakeApi, identity: &'static str, log: &EventLog) -> CancellationToken {
    let client = api.client(identity);
    let stop = CancellationToken::new();
    let log = log.clone();
    let shutdown = stop.clone();
    tokio::spawn(async move {
        let mut elector = Elector::new(client, "default", "lease", identity, Durations::default());
        let work = |stop: CancellationToken| {
            let log = log.clone();
            async move {
                log.push(format!("{identity} leads"));
                stop.cancelled().await;
                log.push(format!("{identity} ends"));
                Ok::<_, Error>(())
            }
        };
        elector.run_every_term(shutdown, work).await
    });
    stop
}

#[tokio::test(start_paused = true)]
async fn elects_one_leader_and_hands_over_on_shutdown() {
    let api = FakeApi::default();
    let log = EventLog::default();
    let first = spawn_candidate(&api, "a", &log);
    log.has(&["a leads"]).await;
    let _second = spawn_candidate(&api, "b", &log);
    // Wait longer than the lease duration: a leader that renews retains the lease.
    tokio::time::sleep(Duration::from_secs(60)).await;
    log.has(&["a leads"]).await;
    let started_at = Instant::now();
    first.cancel();
    log.has(&["a leads", "a ends", "b leads"]).await;
    assert!(started_at.elapsed() < Duration::from_secs(5), "{:?}", started_at.elapsed());
}

#[tokio::test(start_paused = true)]
async fn leader_steps_down_before_takeover_and_rejoins_election() {
    let api = FakeApi::default();
    let log = EventLog::default();
    let _first = spawn_candidate(&api, "a", &log);
    log.has(&["a leads"]).await;
    let second = spawn_candidate(&api, "b", &log);
    api.set_unavailable("a", true);
    log.has(&["a leads", "a ends", "b leads"]).await;
    api.set_unavailable("a", false);
    second.cancel();
    log.has(&["a leads", "a ends", "b leads", "b ends", "a leads"]).await;
}

#[tokio::test(start_paused = true)]
async fn candidate_rejoins_election_after_api_outage() {
    let api = FakeApi::default();
    let log = EventLog::default();
    let _only = spawn_candidate(&api, "a", &log);
    log.has(&["a leads"]).await;
    api.set_unavailable("a", true);
    log.has(&["a leads", "a ends"]).await;
    tokio::time::sleep(Duration::from_secs(300)).await;
    api.set_unavailable("a", false);
    log.has(&["a leads", "a ends", "a leads"]).await;
}

#[tokio::test(start_paused = true)]
async fn metric_is_one_only_while_leading() {
    let api = FakeApi::default();
    let registry = Registry::default();
    let mut elector = Elector::new(api.client("a"), "default", "lease", "a", Durations::default())
        .with_metrics(&registry, Component::Scheduler);
    let assert_status = async |value: u8| {
        let text = registry.scrape(None).await.unwrap();
        assert!(
            text.contains(&format!("leader_election_master_status{{name=\"lease\"}} {value}\n")),
            "{text}"
        );
    };
    assert_status(0).await;
    elector.run(CancellationToken::new(), |_| assert_status(1)).await.unwrap();
    assert_status(0).await;
}

#[tokio::test(start_paused = true)]
async fn failed_work_stops_candidate_with_its_error() {
    let api = FakeApi::default();
    let mut elector = Elector::new(api.client("a"), "default", "lease", "a", Durations::default());
    let failing = |_| async { Err(Error::Durations) };
    let ended = elector.run_every_term(CancellationToken::new(), failing).await;
    assert!(matches!(ended, Err(Error::Durations)));
}

#[tokio::test(start_paused = true)]
async fn sole_server_renews_rarely_until_another_joins() {
    let api = FakeApi::default();
    let is_sole = Arc::new(Mutex::new(true));
    let elector = |name| Elector::new(api.client(name), "default", "lease", name, Durations::default());
    let check = Arc::clone(&is_sole);
    let mut sole = elector("a").with_sole_server_check(move || *check.lock());
    let mut is_written_after = async |seconds| {
        tokio::time::advance(Duration::from_secs(seconds)).await;
        assert!(matches!(sole.try_acquire_or_renew().await, Attempt::Leading));
        sole.observed.as_ref().unwrap().since.elapsed() < Duration::from_secs(1)
    };
    assert!(is_written_after(0).await && !is_written_after(58).await && is_written_after(2).await);
    for (mut other, seconds) in [(elector("b"), 75), (elector("c").with_sole_server_check(|| false), 15)] {
        other.try_acquire_or_renew().await;
        assert_eq!(other.time_to_expiry(), Duration::from_secs(seconds));
    }
    *is_sole.lock() = false;
    assert!(is_written_after(2).await && is_written_after(2).await);
}

#[tokio::test(start_paused = true)]
async fn server_honors_the_long_lease_of_another_candidate() {
    let api = FakeApi::default();
    let usual = Durations::default();
    let elector = |name, durations| Elector::new(api.client(name), "default", "lease", name, durations);
    let lease = usual.lease + SOLE_EXTENSION;
    elector("a", Durations { lease, ..usual }).try_acquire_or_renew().await;
    let mut server = elector("b", usual).with_sole_server_check(|| true);
    server.try_acquire_or_renew().await;
    assert_eq!(server.time_to_expiry(), lease);
}
