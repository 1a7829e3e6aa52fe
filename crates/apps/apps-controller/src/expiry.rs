//! Deletes the previews that have expired.
//!
//! The request goes to the applications API, because only a server can also delete their key-value data.

use std::time::Duration;

use coracle_apps_types::App;
use coracle_client::driver::Queue;
use coracle_client::{Informer, ObjectKey};
use coracle_objects::object;
use coracle_util::clock::Clock;
use http::header::IF_MATCH;

/// The longest pause between checks of one preview, in case the clock is changed, and between failed attempts.
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// Runs until it is dropped.
pub(crate) async fn run(client: kube::Client, apps: Informer<App>, clock: Clock) {
    let queue = Queue::new();
    let watch = async {
        let mut changes = apps.subscribe();
        while let Some(change) = changes.next().await {
            if change.object().spec.expires_at.is_some() {
                queue.add(ObjectKey::of(&**change.object()));
            }
        }
    };
    let work = async {
        while let Some(key) = queue.next().await {
            if let Some(app) = apps.get_key(&key)
                && let Some(pause) = delete_if_expired(&client, &key, &app, &clock).await
            {
                queue.add_after(key.clone(), pause);
            }
            queue.done(&key);
        }
    };
    tokio::join!(watch, work);
}

/// Returns when to check the App again, if at all.
async fn delete_if_expired(
    client: &kube::Client,
    key: &ObjectKey,
    app: &App,
    clock: &Clock,
) -> Option<Duration> {
    let remaining = app.spec.expires_at?.duration_since(clock.now());
    if remaining.is_positive() {
        return Some(remaining.unsigned_abs().min(PAUSE_MAX));
    }
    if object::is_deleting(&app.metadata) {
        return None;
    }

    // The condition protects a preview whose expiry has just been extended.
    let path = format!("/coracle/v1/namespaces/{}/apps/{}", key.namespace, key.name);
    let request = http::Request::delete(path).header(IF_MATCH, app.entity_tag()).body(Vec::new()).ok()?;
    match client.request_text(request).await {
        Ok(_) => None,
        Err(kube::Error::Api(status)) if matches!(status.code, 404 | 412) => None,
        Err(error) => {
            tracing::warn!(app = %key, %error, "failed to delete expired preview");
            Some(PAUSE_MAX)
        }
    }
}
