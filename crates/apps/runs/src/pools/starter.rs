//! Adds pods to a pool for the runs that have waited too long.

use std::sync::Arc;
use std::time::Duration;

use coracle_apps_types::{RunObstacle, names, pod, runner};
use coracle_client::{Api, Delta, Subscription};
use coracle_json::FromJson as _;
use coracle_objects::object;
use k8s_openapi::api::core::v1::Pod;
use kube::api::PostParams;
use tokio::time::{Instant, sleep, timeout};

use super::plan::{self, Startup};
use super::{Obstacle, Pools, SHARES_AGE_TO_ADD, Template, Waiter};
use crate::requests::{is_rejection, to_status};

/// The pods of a pool that start at a time. While there is an obstacle, it is one, so that a long queue does not get
/// ahead of other pools.
const STARTING_MAX: usize = 8;
/// The pause before a pod that was rejected or lost is replaced, and between checks whether a pending one is still needed.
const PAUSE: Duration = Duration::from_millis(500);
/// How long the informer may take to show a new pod. One whose creation has failed may never appear.
const APPEARANCE_PATIENCE: Duration = Duration::from_secs(10);

impl Pools {
    /// Starts a pod for each run that is due, within the limit.
    pub(super) fn grow(self: &Arc<Self>, name: &str) {
        let mut pools = self.pools.lock();
        let Some(pool) = pools.get_mut(name) else { return };
        let starting_max = if pool.obstacle.borrow().is_some() { 1 } else { STARTING_MAX };
        let now = Instant::now();
        let due = pool.waiters.iter().filter(|waiter| !waiter.lease.is_closed() && waiter.due_at <= now);
        for waiter in due.take(starting_max).skip(pool.starting) {
            pool.starting += 1;
            let start = Arc::clone(self).start(Arc::clone(&waiter.template));
            tokio::spawn(self.shutdown.clone().run_until_cancelled_owned(Box::pin(start)));
        }
    }

    async fn start(self: Arc<Self>, template: Arc<Template>) {
        match self.start_pod(&template).await {
            Startup::Ready(attempt) => {
                self.report(&template, None);
                self.add(&template, attempt);
            }
            Startup::Invalid(message) => {
                self.report(&template, None);
                self.fail_waiters(&template, &message, usize::MAX);
            }
            Startup::Failed(message) => {
                self.report(&template, None);
                self.fail_waiters(&template, &message, 1);
            }
            Startup::Waiting(_) | Startup::Lost => sleep(PAUSE).await,
        }

        self.with_pool(&template.pool, &template.namespace, |pool| {
            pool.starting -= 1;
            if pool.starting == 0 && pool.waiters.iter().all(|waiter| waiter.lease.is_closed()) {
                pool.obstacle.send_replace(None);
            }
        });
        self.grow(&template.pool);
    }

    /// Unless the pod becomes ready, it is deleted.
    async fn start_pod(&self, template: &Template) -> Startup {
        let Ok(pod) = new_pod(template) else {
            return Startup::Invalid("the run has an invalid pod".to_owned());
        };
        if !self.with_shares(SHARES_AGE_TO_ADD, |shares| shares.try_add(&template.namespace, &pod)) {
            let message =
                "waiting for other runs of the namespace, which hold its share of the cluster".to_owned();
            self.report(template, Some(Obstacle { kind: RunObstacle::Unschedulable, message }));
            return Startup::Lost;
        }

        let name = object::name(&pod.metadata);
        let container =
            pod.spec.iter().flat_map(|spec| &spec.containers).next().map_or("", |first| first.name.as_str());
        let members = self.pods.clone().partition("runner", pool_of, &template.pool);
        let changes = members.subscribe();

        let api = Api::<Pod>::namespaced(self.client.clone(), &template.namespace);
        if let Err(status) = api.create(&PostParams::default(), &pod).await.map_err(to_status)
            && is_rejection(&status)
        {
            self.report(template, Some(Obstacle { kind: RunObstacle::Rejected, message: status.message }));
            return Startup::Lost;
        }

        let startup = self.watch(template, changes, name, container).await;
        if !matches!(startup, Startup::Ready(_)) {
            self.delete(&template.namespace, name);
        }
        startup
    }

    async fn watch(
        &self,
        template: &Template,
        mut changes: Subscription<Pod>,
        name: &str,
        container: &str,
    ) -> Startup {
        let created_at = Instant::now();
        let mut has_appeared = false;
        let mut is_stuck = false;
        loop {
            match timeout(PAUSE, changes.next()).await {
                Ok(Some(change)) if object::name(&change.object().metadata) != name => continue,
                Ok(None | Some(Delta::Deleted(_))) => return Startup::Lost,
                Ok(Some(change)) => {
                    has_appeared = true;
                    let obstacle = match plan::startup(change.object(), container) {
                        Startup::Waiting(obstacle) => obstacle,
                        settled => return settled,
                    };
                    if is_stuck || obstacle.is_some() {
                        is_stuck = obstacle.is_some();
                        self.report(template, obstacle);
                    }
                }
                Err(_) if !has_appeared && created_at.elapsed() > APPEARANCE_PATIENCE => {
                    return Startup::Lost;
                }
                Err(_) if is_stuck && !self.has_waiters(template) => return Startup::Lost,
                Err(_) => {}
            }
        }
    }

    fn has_waiters(&self, template: &Template) -> bool {
        self.pools.lock().get(&template.pool).is_some_and(|pool| !pool.waiters.is_empty())
    }

    fn report(&self, template: &Template, obstacle: Option<Obstacle>) {
        let Some(sender) = self.pools.lock().get(&template.pool).map(|pool| pool.obstacle.clone()) else {
            return;
        };
        // The messages of rejections differ in the pod's name, and each change is a write of every waiting Run.
        sender.send_if_modified(|current| {
            let is_new = current.as_ref().map(|old| old.kind) != obstacle.as_ref().map(|new| new.kind);
            *current = obstacle;
            is_new
        });
    }

    /// Fails up to `count` runs that need exactly this pod. Other uploaded modules may be able to start.
    fn fail_waiters(self: &Arc<Self>, template: &Template, message: &str, count: usize) {
        let failed: Vec<Waiter> = self.with_pool(&template.pool, &template.namespace, |pool| {
            let mut waiters = Vec::from(std::mem::take(&mut pool.waiters));
            let failed =
                waiters.extract_if(.., |waiter| waiter.template.pod == template.pod).take(count).collect();
            pool.waiters = waiters.into();
            failed
        });
        for waiter in failed {
            let _ = waiter.lease.send(Err(message.to_owned()));
        }
    }
}

fn pool_of(pod: &Pod) -> Option<&str> {
    object::label(&pod.metadata, runner::POOL_LABEL)
}

fn new_pod(template: &Template) -> coracle_json::Result<Pod> {
    let mut pod = Pod::from_value(&template.pod)?;
    let metadata = &mut pod.metadata;
    let prefix = format!("{:.40}", object::label(metadata, names::APP_LABEL).unwrap_or("module"));
    metadata.name = Some(format!("{}-runner-{:08x}", prefix.trim_end_matches('-'), rand::random::<u32>()));
    metadata.labels.get_or_insert_default().insert(runner::POOL_LABEL.to_owned(), template.pool.to_string());

    let (key, value) = coracle_cri::runs::ENTRY;
    pod::annotate(metadata, key, value);
    Ok(pod)
}
