//! Runs one watch, and resumes it with back-off after errors.

use std::sync::Arc;
use std::time::Duration;

use coracle_util::backoff::Backoff;
use futures::StreamExt as _;
use kube::Api;
use kube::api::ApiResource;
use kube::runtime::watcher;
use tokio_util::sync::CancellationToken;

use super::Selection;
use super::raw::RawObject;
use super::store::Store;

/// Back-off after a watch's first failure; doubles with each consecutive one.
const WATCH_RETRY_MIN: Duration = Duration::from_millis(50);
/// Maximum back-off of a failing watch, as in client-go.
const WATCH_RETRY_MAX: Duration = Duration::from_secs(30);
/// Maximum back-off while watches are rejected with 503, as by a server without a quorum, or with 404. A
/// rejection is cheap, and components act on outdated caches until their watches resume.
pub(super) const UNAVAILABLE_RETRY_MAX: Duration = Duration::from_secs(2);

/// Applies an event. Fails if the object cannot be decoded.
type EventHandler = Box<dyn FnMut(watcher::Event<RawObject>) -> Result<(), serde_json::Error> + Send>;

/// Where watches connect, and for how long.
#[derive(Clone)]
pub(super) struct Source {
    pub(super) client: kube::Client,
    pub(super) shutdown: CancellationToken,
    /// The duration of one request; about five minutes by default.
    pub(super) timeout_s: Option<u32>,
}

impl Source {
    /// Passes the events of a selection to `handle_event` until shutdown.
    pub(super) async fn reflect(
        self,
        selection: Selection,
        resource: Arc<ApiResource>,
        mut handle_event: EventHandler,
    ) {
        let Self { client, shutdown, timeout_s } = self;
        let mut config = watcher::Config::default().streaming_lists();
        config.label_selector = selection.labels;
        config.field_selector = selection.fields;
        config.timeout = timeout_s;
        let api: Api<RawObject> = match &selection.namespace {
            Some(namespace) => Api::namespaced_with(client, namespace, &*resource),
            None => Api::all_with(client, &*resource),
        };
        let plural = &resource.plural;
        // A missing CRD can be installed at any time. Quiet watches save traffic instead.
        let awaits_crd = timeout_s.is_none();
        let mut events = std::pin::pin!(watcher(api.clone(), config.clone()));
        let mut backoff = Backoff::new(WATCH_RETRY_MIN, WATCH_RETRY_MAX);
        loop {
            let event = tokio::select! {
                () = shutdown.cancelled() => break,
                event = events.next() => event,
            };
            match event {
                Some(Ok(event)) => {
                    // A partial list does not reset the back-off: if it keeps failing, each retry costs the
                    // server a full list.
                    if !matches!(event, watcher::Event::Init | watcher::Event::InitApply(_)) {
                        backoff.reset();
                    }
                    if let Err(error) = handle_event(event) {
                        tracing::warn!(%plural, %error, "failed to decode object, skipping it");
                    }
                }
                Some(Err(error)) => {
                    let status = api_status(&error);
                    let mut pause = backoff.next_delay();
                    if status.is_some_and(|status| status.code == 503 || (awaits_crd && status.code == 404)) {
                        pause = pause.min(UNAVAILABLE_RETRY_MAX);
                    }
                    tracing::debug!(%plural, %error, ?pause, "watch failed, retrying");
                    if status.is_some_and(is_ahead_of_server) {
                        events.set(watcher(api.clone(), config.clone()));
                    }
                    tokio::select! {
                        () = shutdown.cancelled() => break,
                        () = tokio::time::sleep(pause) => {}
                    }
                }
                None => break,
            }
        }
    }
}

/// Starts the watch that keeps `store` up to date until shutdown.
pub(super) fn spawn_reflector(
    source: Source,
    selection: Selection,
    store: Arc<Store>,
    resource: Arc<ApiResource>,
) {
    let fed = Arc::clone(&store);
    let handle_event: EventHandler = Box::new(move |event| fed.handle_event(event));
    tokio::spawn(async move {
        source.reflect(selection, resource, handle_event).await;
        store.close();
    });
}

/// Whether the watch resumed from a version that the server has not reached, as after a restore. Like client-go,
/// the informer then lists again.
fn is_ahead_of_server(status: &kube::core::Status) -> bool {
    status.code == 504 && status.message.contains("Too large resource version")
}

/// The server's response, unless the watch failed for another reason.
fn api_status(error: &watcher::Error) -> Option<&kube::core::Status> {
    use watcher::Error::{WatchError, WatchFailed, WatchStartFailed};
    let (WatchError(status)
    | WatchFailed(kube::Error::Api(status))
    | WatchStartFailed(kube::Error::Api(status))) = error
    else {
        return None;
    };
    Some(status.as_ref())
}
