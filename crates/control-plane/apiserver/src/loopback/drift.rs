//! Detects drift in objects that this server reconciles: any create, update or delete.
//!
//! A reconciler arms the watch, reconciles, and then waits, so that no change in between is missed.

use std::time::Duration;

use coracle_api::status::Status;
use futures::future::try_join_all;
use futures::stream::{self, BoxStream, StreamExt};
use tokio::time::Instant;

use crate::loopback::{self, ResourcePath};
use crate::registry::{Frames, Registry};

/// Minimum interval between notifications, so that servers of different versions that disagree about an
/// object each rewrite it at most once a second.
const INTERVAL_MIN: Duration = Duration::from_secs(1);

/// Watches of some objects or collections.
pub(crate) struct DriftWatch {
    watched: Vec<ResourcePath<'static>>,
    drifts: Option<BoxStream<'static, ()>>,
    not_before: Instant,
}

impl DriftWatch {
    /// Creates an unarmed watch of these paths.
    pub(crate) fn new(watched: Vec<ResourcePath<'static>>) -> Self {
        Self { watched, drifts: None, not_before: Instant::now() }
    }

    /// Starts watching, unless already armed.
    ///
    /// # Errors
    /// The registry's error; retry later.
    pub(crate) async fn arm(&mut self, registry: &Registry) -> Result<(), Status> {
        if self.drifts.is_none() {
            let served = self.watched.iter().filter(|path| path.is_served(registry));
            let watches = served.map(|path| loopback::watch_from_now(registry, *path));
            self.drifts = Some(drifts(try_join_all(watches).await?));
        }
        Ok(())
    }

    /// Waits for a change since arming, or for a watch to end, which disarms it. Never returns if not armed.
    pub(crate) async fn drifted(&mut self) {
        let Some(drifts) = &mut self.drifts else { return std::future::pending().await };
        tokio::time::sleep_until(self.not_before).await;
        if drifts.next().await.is_none() {
            self.drifts = None;
        }
        self.not_before = Instant::now() + INTERVAL_MIN;
    }
}

/// Yields one item per frame, and ends as soon as any watch ends.
fn drifts(watches: Vec<Frames>) -> BoxStream<'static, ()> {
    let with_end_marker = |frames: Frames| frames.map(|_| true).chain(stream::iter([false])).boxed();
    let all = stream::select_all(watches.into_iter().map(with_end_marker));
    all.take_while(|is_open| std::future::ready(*is_open)).map(drop).boxed()
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    #[tokio::test]
    async fn closing_one_watch_closes_all() {
        let silent: Frames = Box::pin(stream::pending());
        let brief: Frames = Box::pin(stream::iter([Bytes::from_static(b"{}")]));
        let mut drifts = drifts(vec![silent, brief]);
        assert_eq!((drifts.next().await, drifts.next().await), (Some(()), None));
    }
}
