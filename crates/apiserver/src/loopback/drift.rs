//! Tells when objects that this server keeps in order have drifted: somebody made, changed or deleted one.
//!
//! Whoever keeps them arms the watch, puts everything right, and then waits: what happens in between is
//! not missed.

use std::time::Duration;

use coracle_api::status::Status;
use futures::future::try_join_all;
use futures::stream::{self, BoxStream, StreamExt};
use tokio::time::Instant;

use crate::loopback::{self, ResourcePath};
use crate::registry::{Frames, Registry};

/// Drift is told of this often at most, so that servers of different versions that disagree about an
/// object write it once a second each, not without end.
const INTERVAL_MIN: Duration = Duration::from_secs(1);

/// Watches of some objects or collections.
pub(crate) struct DriftWatch {
    watched: Vec<ResourcePath<'static>>,
    drifts: Option<BoxStream<'static, ()>>,
    not_before: Instant,
}

impl DriftWatch {
    /// Of these; it hears nothing before it is armed.
    pub(crate) fn new(watched: Vec<ResourcePath<'static>>) -> Self {
        Self { watched, drifts: None, not_before: Instant::now() }
    }

    /// Watches from now on, unless it does already.
    ///
    /// # Errors
    /// The registry's; arm it again later.
    pub(crate) async fn arm(&mut self, registry: &Registry) -> Result<(), Status> {
        if self.drifts.is_none() {
            let watches = self.watched.iter().map(|path| loopback::watch_from_now(registry, *path));
            self.drifts = Some(drifts(try_join_all(watches).await?));
        }
        Ok(())
    }

    /// Waits for a drift since it was armed, or for the end of a watch, after which it has to be armed again.
    /// Never returns where it is not armed.
    pub(crate) async fn drifted(&mut self) {
        let Some(drifts) = &mut self.drifts else { return std::future::pending().await };
        tokio::time::sleep_until(self.not_before).await;
        if drifts.next().await.is_none() {
            self.drifts = None;
        }
        self.not_before = Instant::now() + INTERVAL_MIN;
    }
}

/// An item for each frame; ends with the first watch that does.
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
    async fn the_end_of_one_watch_is_the_end_of_all() {
        let silent: Frames = Box::pin(stream::pending());
        let brief: Frames = Box::pin(stream::iter([Bytes::from_static(b"{}")]));
        let mut drifts = drifts(vec![silent, brief]);
        assert_eq!((drifts.next().await, drifts.next().await), (Some(()), None));
    }
}
