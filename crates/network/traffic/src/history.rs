//! The history of one gateway: for each active route, its counts by minute and its latest failures.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

use parking_lot::Mutex;

use crate::counts::Counts;
use crate::report::{Failure, Minute, Report, Route, RouteReport, Selection};
use crate::{FAILURES_MAX, MINUTE_S, MINUTES, minute_of, window_start};

/// Maximum number of routes with requests in the last hour, each of which uses up to 10 KiB. Requests to further routes
/// are not recorded, which [`Report::has_overflowed`] shows.
const ROUTES_MAX: usize = 10_000;
/// The same for one namespace, so that it leaves space for others.
const ROUTES_PER_NAMESPACE_MAX: usize = ROUTES_MAX / 2;
/// The routes that a namespace can have even if others have reached [`ROUTES_MAX`].
const ROUTES_PER_NAMESPACE_MIN: usize = 16;
/// The routes that a report copies at a time. Requests cannot be recorded meanwhile.
const REPORT_BATCH: usize = 64;

/// The last hour of one gateway's requests.
#[derive(Debug)]
pub struct History {
    started_at: i64,
    /// Computes the keys of routes, so that a lookup allocates nothing.
    hasher: RandomState,
    state: Mutex<State>,
}

/// A completed request.
#[derive(Debug, Clone, Copy)]
pub struct Request<'a> {
    /// The route that matched it.
    pub route: Route<&'a str>,
    /// The HTTP method.
    pub method: &'a str,
    /// The path, or its beginning.
    pub path: &'a [u8],
    /// The HTTP status.
    pub status: u16,
    /// The time until the response was complete.
    pub duration: Duration,
    /// Why the gateway generated or interrupted the response, if it did.
    pub error: Option<&'a str>,
    /// Whether the response ended before its body was complete.
    pub is_interrupted: bool,
}

#[derive(Debug, Default)]
struct State {
    namespaces: HashMap<String, Namespace>,
    /// The number of routes in all namespaces.
    routes: usize,
}

#[derive(Debug, Default)]
struct Namespace {
    /// Keyed by a hash of the UID and the Service.
    routes: HashMap<u64, Box<RouteHistory>>,
    /// When a request was last dropped because of a limit.
    overflowed_at: Option<i64>,
}

#[derive(Debug)]
struct RouteHistory {
    route: Route<String>,
    minutes: VecDeque<Minute>,
    failures: VecDeque<Failure>,
}

impl History {
    /// Creates an empty history.
    #[must_use]
    pub fn new(now: i64) -> Self {
        Self { started_at: now, hasher: RandomState::new(), state: Mutex::default() }
    }

    /// Records a request. Returns true if the history was empty, after which [`Self::expire`] must be called regularly.
    pub fn record(&self, request: &Request<'_>, now: i64) -> bool {
        let key = self.hasher.hash_one((request.route.uid, request.route.service));
        let is_failure = request.status >= 500 || request.is_interrupted;
        let failure = is_failure.then(|| request.to_failure(now));

        let mut state = self.state.lock();
        let was_empty = state.namespaces.is_empty();
        if let Some(route) = state.find_or_add(key, &request.route, now) {
            route.current_minute(now).observe(request.status, request.duration);
            if let Some(failure) = failure {
                route.push_failure(failure);
            }
        }
        was_empty
    }

    /// Frees what is older than an hour. Returns whether anything remains.
    pub fn expire(&self, now: i64) -> bool {
        let mut state = self.state.lock();
        state.namespaces.retain(|_, namespace| {
            namespace.routes.retain(|_, route| route.expire(now));
            namespace.routes.shrink_to_fit();
            namespace.overflowed_at.take_if(|time| !is_recent(*time, now));
            !namespace.routes.is_empty() || namespace.overflowed_at.is_some()
        });
        state.namespaces.shrink_to_fit();
        state.routes = state.namespaces.values().map(|namespace| namespace.routes.len()).sum();
        !state.namespaces.is_empty()
    }

    /// Copies the selected part of the history.
    #[must_use]
    pub fn report(&self, selection: &Selection, now: i64) -> Report {
        let mut report = Report { time: now, started_at: self.started_at.min(now), ..Report::default() };
        let mut selected = Vec::new();
        for (name, namespace) in &self.state.lock().namespaces {
            if selection.namespace.as_ref().is_none_or(|wanted| wanted == name) {
                report.has_overflowed |= namespace.overflowed_at.is_some();
                selected.push((name.clone(), Vec::from_iter(namespace.routes.keys().copied())));
            }
        }

        for (name, keys) in selected {
            for batch in keys.chunks(REPORT_BATCH) {
                let state = self.state.lock();
                let Some(namespace) = state.namespaces.get(&name) else { break };
                let routes = batch.iter().filter_map(|key| namespace.routes.get(key));
                report.routes.extend(routes.filter_map(|route| route.report(selection, now)));
            }
        }
        report
    }
}

impl Request<'_> {
    fn to_failure(self, now: i64) -> Failure {
        let failure = Failure {
            time: now,
            method: self.method.to_owned(),
            path: String::from_utf8_lossy(self.path).into_owned(),
            status: self.status,
            duration_ms: u32::try_from(self.duration.as_millis()).unwrap_or(u32::MAX),
            message: self.error.map(str::to_owned),
        };
        failure.sanitized()
    }
}

impl State {
    /// Returns `None` if the route is new and a limit has been reached.
    fn find_or_add(&mut self, key: u64, route: &Route<&str>, now: i64) -> Option<&mut RouteHistory> {
        if !self.namespaces.contains_key(route.namespace) {
            self.namespaces.insert(route.namespace.to_owned(), Namespace::default());
        }
        let namespace = self.namespaces.get_mut(route.namespace)?;
        let limit =
            if self.routes >= ROUTES_MAX { ROUTES_PER_NAMESPACE_MIN } else { ROUTES_PER_NAMESPACE_MAX };
        let is_full = namespace.routes.len() >= limit;

        match namespace.routes.entry(key) {
            Entry::Occupied(entry) => Some(entry.into_mut()),
            Entry::Vacant(_) if is_full => {
                namespace.overflowed_at = Some(now);
                None
            }
            Entry::Vacant(entry) => {
                self.routes += 1;
                Some(entry.insert(Box::new(RouteHistory::new(route))))
            }
        }
    }
}

impl RouteHistory {
    fn new(route: &Route<&str>) -> Self {
        let route = Route {
            kind: route.kind.to_owned(),
            namespace: route.namespace.to_owned(),
            name: route.name.to_owned(),
            uid: route.uid.to_owned(),
            service: route.service.to_owned(),
        };
        Self { route, minutes: VecDeque::with_capacity(1), failures: VecDeque::new() }
    }

    fn current_minute(&mut self, now: i64) -> &mut Counts {
        let start = minute_of(now);
        if self.minutes.back().is_none_or(|last| last.start != start) {
            self.expire(now);
        }
        // Threads read the clock before they lock the history, so `now` can be in the previous minute.
        if self.minutes.back().is_none_or(|last| last.start < start) {
            self.minutes.push_back(Minute { start, counts: Counts::default() });
        }
        let last = self.minutes.len() - 1;
        &mut self.minutes[last].counts
    }

    fn push_failure(&mut self, failure: Failure) {
        if self.failures.len() >= FAILURES_MAX {
            self.failures.pop_front();
        }
        self.failures.push_back(failure);
    }

    /// Returns whether any requests remain.
    fn expire(&mut self, now: i64) -> bool {
        self.minutes.retain(|minute| is_recent(minute.start, now));
        self.failures.retain(|failure| is_recent(failure.time, now));
        !self.minutes.is_empty()
    }

    fn report(&self, selection: &Selection, now: i64) -> Option<RouteReport> {
        let failures = match &selection.uid {
            Some(uid) if *uid != self.route.uid => return None,
            Some(_) => self.failures.iter().filter(|failure| is_recent(failure.time, now)).cloned().collect(),
            None => Vec::new(),
        };
        let start = window_start(now, selection.minutes.unwrap_or(MINUTES).min(MINUTES));
        let minutes: Vec<_> = self.minutes.iter().filter(|minute| minute.start >= start).copied().collect();
        // An idle route may have been deleted, and would take up space in each of the console's samples.
        if minutes.is_empty() && selection.uid.is_none() {
            return None;
        }
        Some(RouteReport { route: self.route.clone(), minutes, failures })
    }
}

/// Whether a time is in the last hour. Times that are well in the future remain after the clock was set back.
fn is_recent(time: i64, now: i64) -> bool {
    (window_start(now, MINUTES)..=now + MINUTE_S).contains(&time)
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: i64 = 6_000_000;

    fn request<'a>(namespace: &'a str, uid: &'a str, status: u16) -> Request<'a> {
        Request {
            route: Route { kind: "Ingress", namespace, name: "web", uid, service: "web" },
            method: "GET",
            path: b"/",
            status,
            duration: Duration::from_millis(3),
            error: None,
            is_interrupted: false,
        }
    }

    fn select(history: &History, namespace: &str, uid: &str, now: i64) -> Report {
        let selection = Selection { namespace: Some(namespace.into()), uid: Some(uid.into()), minutes: None };
        history.report(&selection, now)
    }

    // Threat model: Traffic records
    #[test]
    fn retains_an_hour_and_then_frees_everything() {
        let history = History::new(START);
        assert!(history.record(&request("a", "1", 500), START));
        let end = START + 2 * 3600 - 1;
        for now in START..=end {
            assert!(!history.record(&request("a", "1", 500), now));
        }

        let route = select(&history, "a", "1", end).routes.remove(0);
        assert_eq!(route.minutes.len(), usize::from(MINUTES));
        assert!(route.minutes.iter().all(|minute| minute.counts.server_errors == 60));
        assert_eq!(route.failures.len(), FAILURES_MAX);
        assert_eq!(route.failures.last().unwrap().time, end);

        assert!(history.expire(end + 3500));
        assert!(!history.expire(end + 3600));
        assert_eq!(history.state.lock().namespaces.capacity(), 0);
    }

    // Threat model: Log and traffic privacy
    #[test]
    fn separates_namespaces_and_objects_with_the_same_name() {
        let history = History::new(START);
        history.record(&request("a", "deleted", 500), START);
        history.record(&request("a", "current", 404), START);

        let routes = select(&history, "a", "current", START).routes;
        assert_eq!(routes.len(), 1);
        assert_eq!(routes[0].minutes[0].counts.requests(), 1);
        assert_eq!(routes[0].failures, []);
        assert_eq!(select(&history, "b", "current", START).routes, []);

        let all = history.report(&Selection::default(), START).routes;
        assert!(all.len() == 2 && all.iter().all(|route| route.failures.is_empty()));
    }

    // Threat model: Traffic history; Traffic records
    #[test]
    fn namespace_cannot_displace_others() {
        let history = History::new(START);
        for uid in 0..ROUTES_MAX {
            history.record(&request("greedy", &uid.to_string(), 200), START);
            history.record(&request("accomplice", &uid.to_string(), 200), START);
        }
        history.record(&request("modest", "own", 200), START);

        assert_eq!(history.state.lock().routes, ROUTES_MAX + 1);
        assert!(select(&history, "greedy", "9999", START).has_overflowed);
        let modest = select(&history, "modest", "own", START);
        assert!(!modest.has_overflowed && modest.routes.len() == 1);
    }

    #[test]
    fn omits_routes_without_requests_in_the_selected_minutes() {
        let history = History::new(START);
        history.record(&request("a", "1", 200), START);

        let recent = Selection { minutes: Some(2), ..Selection::default() };
        assert_eq!(history.report(&recent, START + 60).routes.len(), 1);
        assert_eq!(history.report(&recent, START + 600).routes, []);
    }

    #[test]
    fn continues_after_the_clock_is_set_back() {
        let history = History::new(START);
        let earlier = START - 86_400;
        history.record(&request("a", "1", 200), START);
        history.record(&request("a", "1", 200), earlier);

        let route = select(&history, "a", "1", earlier).routes.remove(0);
        assert_eq!(Vec::from_iter(route.minutes.iter().map(|minute| minute.start)), [earlier]);
    }
}
