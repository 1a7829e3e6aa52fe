//! Runs the MQTT and cron triggers of a Spin application. They also run offline.
//!
//! Each trigger handles one event at a time, in a new instance. After a stop request, it finishes the current one.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use coracle_host_interfaces::cron::CronClaims;
use coracle_host_interfaces::mqtt::{self, Broker, Message, SetAside, Subscriber};
use coracle_spin::cron::{Schedule, Step, Timer};
use coracle_spin::{EventSource, Subscription};
use coracle_util::backoff::Backoff;
use futures::FutureExt as _;
use jiff::Timestamp;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use super::failure::{Failure, Kind, truncate};
use super::instance::{Factory, Handler, Instance, classify, metered};
use crate::handler::{CronMetadata, EventError, HandlerFunction, MqttMetadata};
use crate::http::LocalService;
use crate::spin::SpinTrigger;
use crate::trigger_status::TriggerStatus;
use crate::workload::Main;

/// The range of the delay before a failed handler gets its message again.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(100);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);

/// A broker allows one connection per session, so pods that share one, as during an update, take turns.
type SessionLock = tokio::sync::Mutex<()>;
/// The locks by session name, broker and topic. A namespace's pods on one node all run in the same process.
static SESSIONS: Mutex<BTreeMap<[String; 3], Weak<SessionLock>>> = Mutex::new(BTreeMap::new());

/// Starts the container's triggers. Their settings are checked even if the pod has disabled them.
pub(super) fn start(factory: &Arc<Factory>, service: &Arc<dyn LocalService>) -> Result<(), mqtt::Error> {
    let workload = &factory.workload;
    let settings = &factory.workload.spec().triggers;
    let Main::Spin(app) = &workload.main else { return Ok(()) };
    for SpinTrigger { config, component, export, status } in &app.triggers {
        let mut handler = Handler::for_export(&component.program, export.clone());
        handler.spin = Some((Arc::clone(component), Arc::downgrade(service)));
        let trigger = Trigger {
            factory: Arc::clone(factory),
            handler,
            component: config.component.clone(),
            status: Arc::clone(status),
        };
        let task = match config.source.clone() {
            EventSource::Cron(schedule) => {
                let key = format!("{}/{}/{}", settings.container, config.component, schedule.expression());
                let claims =
                    CronClaims::new(&workload.context, settings.cron_scope, &settings.mqtt_session, key);
                trigger.run_cron(schedule, claims).boxed()
            }
            EventSource::Mqtt(Subscription { address, username, password, keep_alive, topic, qos }) => {
                let session = format!("{}/{}", settings.mqtt_session, config.component);
                let broker = Broker::new(address.clone(), username, password, keep_alive.as_secs())?;
                let subscriber = Subscriber::new(&workload.context, broker, &session, &topic, qos)?;
                trigger.run_mqtt(subscriber, session_lock([session, address, topic])).boxed()
            }
        };
        if settings.is_enabled {
            factory.spawn(task);
        }
    }
    Ok(())
}

fn session_lock(key: [String; 3]) -> Arc<SessionLock> {
    let mut sessions = SESSIONS.lock();
    sessions.retain(|_, lock| lock.strong_count() > 0);
    let lock = sessions.get(&key).and_then(Weak::upgrade).unwrap_or_default();
    sessions.insert(key, Arc::downgrade(&lock));
    lock
}

struct Trigger {
    factory: Arc<Factory>,
    handler: Handler,
    component: String,
    status: Arc<TriggerStatus>,
}

impl Trigger {
    async fn run_cron(self, schedule: Schedule, claims: CronClaims) {
        let stop = &self.factory.workload.signals().terminate;
        let mut timer = Timer::new(&schedule, Timestamp::now());
        while !stop.is_cancelled() {
            match timer.poll(Timestamp::now()) {
                // A stop request cancels neither step, since no other replica would handle a claimed run.
                Step::Run(due) => {
                    if claims.claim(due).await {
                        let _ = self.handle(None).await;
                    }
                }
                Step::Wait(time) => _ = stop.run_until_cancelled(sleep(time)).await,
            }
        }
    }

    async fn run_mqtt(self, mut subscriber: Subscriber, session: Arc<SessionLock>) {
        let stop = &self.factory.workload.signals().terminate;
        if session.try_lock().is_err() {
            self.factory
                .workload
                .log_error("waiting for another pod on this node to release the MQTT session");
        }
        let Some(_turn) = stop.run_until_cancelled(session.lock()).await else { return };
        let set_aside = SetAside::of(&self.factory.workload.context).await.inspect_err(|error| {
            self.factory.workload.log_error(&format!("MQTT messages will not be set aside: {error}"));
        });
        while let Some(message) = stop.run_until_cancelled(subscriber.receive()).await {
            let mut backoff = Backoff::new(RETRY_DELAY_MIN, RETRY_DELAY_MAX);
            let mut crashes: u32 = 0;
            while let Err(kind) = self.handle(Some(&message)).await
                && message.needs_acknowledgment()
            {
                // A handler returns an error to request a retry, and an overload is not caused by the message.
                if matches!(kind, Kind::Trapped | Kind::OutOfMemory | Kind::TimedOut) {
                    crashes = crashes.saturating_add(1);
                }
                if let Ok(set_aside) = &set_aside
                    && set_aside.is_due(crashes)
                {
                    match set_aside.add(&message).await {
                        Ok(()) => break,
                        Err(error) => self.factory.workload.log_error(&error.to_string()),
                    }
                }
                if stop.run_until_cancelled(backoff.sleep()).await.is_none() {
                    return;
                }
            }
            message.acknowledge().await;
        }
    }

    /// Handles a message, or else a cron event. Logs the reason of a failure. One that precedes the call of the
    /// handler, such as a lack of memory for an instance, is returned as an overload.
    async fn handle(&self, message: Option<&Message>) -> Result<(), Kind> {
        let limit = self.factory.settings.timeout.unwrap_or(Duration::MAX);
        let mut was_called = false;
        let Failure { kind, reason } =
            match timeout(limit, self.factory.run(self.call(message, &mut was_called).boxed())).await {
                Ok(Ok(())) => {
                    self.status.record(Ok(()));
                    return Ok(());
                }
                Ok(Err(failure)) => failure,
                Err(_) => Kind::TimedOut.because(format!("timed out after {}s", limit.as_secs())),
            };
        let event = if message.is_some() { "an MQTT message" } else { "a cron event" };
        let error = format!("component {} failed to handle {event}: {reason}", self.component);
        self.factory.workload.log_error(&error);
        self.status.record(Err(error));
        Err(if was_called { kind } else { Kind::Overloaded })
    }

    async fn call(&self, message: Option<&Message>, was_called: &mut bool) -> Result<(), Failure> {
        let mut instance = self.factory.acquire(&self.handler, false, None, |_| None, |new| new).await?;
        *was_called = true;
        let Instance { store, function, meter, .. } = &mut instance;
        let call = async {
            match (function, message) {
                (HandlerFunction::Mqtt(function), Some(message)) => {
                    let metadata = MqttMetadata { topic: message.topic.clone() };
                    function.call_async(&mut *store, (message.payload.clone(), metadata)).await
                }
                (HandlerFunction::Cron(function), None) => {
                    let timestamp = u64::try_from(Timestamp::now().as_second()).unwrap_or(0);
                    function.call_async(&mut *store, (CronMetadata { timestamp },)).await
                }
                _ => unreachable!("a trigger has the handler for its events"),
            }
        };
        let (result,) = metered(meter.as_ref(), call).await.map_err(|error| classify(store, &error))?;
        store.data_mut().mark_call_returned();
        result.map_err(|EventError::Other(reason)| Kind::Error.because(truncate(&reason)))
    }
}
