//! Handles the events of Runs. A job can have a thousand runs per second, so its App is planned at most once per
//! [`BATCH_TIME`] for them, and never reads all of its finished runs.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use coracle_apps_types::{App, Run, RunKind};
use coracle_client::driver::Queue;
use coracle_client::{Delta, ObjectKey};
use parking_lot::Mutex;

use crate::{caches, plan};

/// How long the status of an App may lag behind the runs that clients request.
const BATCH_TIME: Duration = Duration::from_secs(1);

/// The most recently requested run of each job, even if it has expired. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct LatestRuns(Arc<Mutex<HashMap<ObjectKey, Arc<Run>>>>);

/// Records a change, and enqueues the Run's App.
pub(crate) fn on_run(latest: &LatestRuns, change: &Delta<Run>, queue: &Queue<ObjectKey>) {
    let run = change.object();
    let is_on_request = run.spec.kind == RunKind::Job && !plan::is_scheduled(run);
    let is_deleted = matches!(change, Delta::Deleted(_));
    if is_on_request && is_deleted && run.is_finished() {
        return;
    }
    let Some(app) = caches::app_of_run(run) else { return };

    latest.record(&app, change);
    if is_on_request {
        queue.add_batched(app, BATCH_TIME);
    } else {
        queue.add(app);
    }
}

/// Whether an update only reports another run. Planning again would find a still later one, and so never pause.
pub(crate) fn changes_only_last_run(change: &Delta<App>) -> bool {
    let Delta::Updated { old, new } = change else { return false };
    if old.status.last_run == new.status.last_run {
        return false;
    }

    let mut reverted = App::clone(new);
    reverted.status.last_run.clone_from(&old.status.last_run);
    reverted.metadata.resource_version.clone_from(&old.metadata.resource_version);
    reverted == **old
}

impl LatestRuns {
    pub(crate) fn get(&self, app: &ObjectKey) -> Option<Arc<Run>> {
        self.0.lock().get(app).cloned()
    }

    pub(crate) fn remove(&self, app: &ObjectKey) {
        self.0.lock().remove(app);
    }

    fn record(&self, app: &ObjectKey, change: &Delta<Run>) {
        let run = change.object();
        if run.spec.kind != RunKind::Job || run.spec.release.is_none() || run.spec.private {
            return;
        }

        let mut runs = self.0.lock();
        let known = runs.get(app);
        let is_same = known.is_some_and(|known| known.metadata.uid == run.metadata.uid);
        let is_later = known.is_none_or(|known| known.spec.requested_at < run.spec.requested_at);
        if matches!(change, Delta::Deleted(_)) {
            // It will never have a result.
            if is_same && !run.is_finished() {
                runs.remove(app);
            }
        } else if is_same || is_later {
            runs.insert(app.clone(), Arc::clone(run));
        }
    }
}

#[cfg(test)]
mod tests {
    use coracle_apps_types::{RunState, RunSummary};
    use jiff::Timestamp;

    use super::*;

    fn run(uid: &str, millisecond: i64, state: RunState) -> Arc<Run> {
        let mut run = Run::default();
        run.metadata.uid = Some(uid.to_owned());
        run.spec.release = Some(1);
        run.spec.requested_at = Timestamp::from_millisecond(millisecond).unwrap();
        run.status.state = state;
        Arc::new(run)
    }

    // Threat model: Runs
    #[test]
    fn latest_run_is_the_last_one_requested_that_is_not_private() {
        let app = ObjectKey::new("default", "report");
        let second = run("a", 2, RunState::Succeeded);
        let third = run("b", 3, RunState::Running);
        let mut private = Run::clone(&third);
        private.spec.private = true;

        let latest = LatestRuns::default();
        for (change, expected) in [
            (Delta::Added(Arc::clone(&second)), Some(&second)),
            (Delta::Added(run("z", 1, RunState::Failed)), Some(&second)),
            (Delta::Added(Arc::new(private)), Some(&second)),
            (Delta::Deleted(Arc::clone(&second)), Some(&second)),
            (Delta::Added(Arc::clone(&third)), Some(&third)),
            (Delta::Deleted(Arc::clone(&third)), None),
        ] {
            latest.record(&app, &change);
            assert_eq!(latest.get(&app).as_ref(), expected);
        }
    }

    #[test]
    fn reporting_a_run_does_not_plan_the_app_again() {
        for (is_suspended, expected) in [(false, true), (true, false)] {
            let mut app = App::default();
            app.metadata.resource_version = Some("2".to_owned());
            app.spec.suspend = is_suspended;
            app.status.last_run = Some(RunSummary::default());
            let change = Delta::Updated { old: Arc::default(), new: Arc::new(app) };
            assert_eq!(changes_only_last_run(&change), expected);
        }
    }
}
