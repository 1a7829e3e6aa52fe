//! MQTT and cron triggers, with the settings of Spin's trigger plugins.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Deserialize;
use serde_json::Value;

use super::AppError;
use crate::cron::Schedule;
use crate::locked::{LockedTrigger, MqttMetadata, Number, Variable};
use crate::variables::{Resolver, Template};

/// The types of the triggers in this module.
pub(super) const TYPES: [&str; 2] = ["mqtt", "cron"];
const KEEP_ALIVE_SECONDS_DEFAULT: u16 = 30;

/// A trigger other than HTTP. `T` is a [`Template`] until variables have values.
#[derive(Debug, Clone)]
pub struct EventTrigger<T = String> {
    /// The id of the component that handles its events.
    pub component: String,
    /// Where its events come from.
    pub source: EventSource<T>,
}

/// A source of events.
#[derive(Debug, Clone)]
pub enum EventSource<T = String> {
    /// Messages from a broker.
    Mqtt(Subscription<T>),
    /// The clock.
    Cron(Schedule),
}

/// A subscription to an MQTT broker.
#[derive(Clone)]
pub struct Subscription<T = String> {
    /// The broker's URL.
    pub address: T,
    /// Empty for an anonymous connection.
    pub username: T,
    /// The user's password.
    pub password: T,
    /// The longest time without traffic.
    pub keep_alive: Duration,
    /// A topic filter.
    pub topic: T,
    /// The maximum quality of service: 0, 1 or 2.
    pub qos: u8,
}

/// Omits the fields, which may be secret.
impl<T> std::fmt::Debug for Subscription<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Subscription").finish_non_exhaustive()
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CronConfig {
    component: String,
    cron_expression: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct MqttConfig {
    component: String,
    topic: String,
    qos: Number,
}

impl EventTrigger<Template> {
    /// Validates a trigger of one of the [`TYPES`]. `broker` is the table `application.trigger.mqtt`.
    pub(super) fn from_locked(
        trigger: LockedTrigger,
        broker: &Value,
        declared: &BTreeMap<String, Variable>,
    ) -> Result<Self, AppError> {
        let LockedTrigger { id, trigger_type, trigger_config, trigger_dependencies } = trigger;
        if super::has_dependencies(&trigger_dependencies) {
            return Err(AppError::NotComposed(id));
        }
        let malformed = |problem: &str| AppError::Malformed(format!("trigger {id:?}: {problem}"));
        let invalid = |error: serde_json::Error| malformed(&error.to_string());
        if trigger_type == "cron" {
            let CronConfig { component, cron_expression } =
                serde_json::from_value(trigger_config).map_err(invalid)?;
            let schedule = Schedule::parse(&cron_expression).map_err(|problem| malformed(&problem))?;
            return Ok(Self { component, source: EventSource::Cron(schedule) });
        }
        let MqttConfig { component, topic, qos } = serde_json::from_value(trigger_config).map_err(invalid)?;
        if broker.is_null() {
            return Err(malformed("expected the broker's address in [application.trigger.mqtt]"));
        }
        let broker = MqttMetadata::deserialize(broker).map_err(invalid)?;
        let template = |text: &str| {
            super::check_count("bytes in an MQTT setting", text.len(), u16::MAX.into())?;
            Template::parse(text, declared).map_err(AppError::from)
        };
        let keep_alive = broker.keep_alive_interval.map_or(KEEP_ALIVE_SECONDS_DEFAULT, |seconds| seconds.0);
        let qos = u8::try_from(qos.0).ok().filter(|qos| *qos <= 2);
        let subscription = Subscription {
            address: template(&broker.address)?,
            username: template(&broker.username)?,
            password: template(&broker.password)?,
            keep_alive: Duration::from_secs(keep_alive.into()),
            topic: template(&topic)?,
            qos: qos.ok_or_else(|| malformed("invalid qos: expected 0, 1 or 2"))?,
        };
        Ok(Self { component, source: EventSource::Mqtt(subscription) })
    }

    pub(super) fn expand(&self, resolver: &Resolver) -> Result<EventTrigger, AppError> {
        let source = match &self.source {
            EventSource::Cron(schedule) => EventSource::Cron(schedule.clone()),
            EventSource::Mqtt(subscription) => EventSource::Mqtt(Subscription {
                address: resolver.expand(&subscription.address)?,
                username: resolver.expand(&subscription.username)?,
                password: resolver.expand(&subscription.password)?,
                keep_alive: subscription.keep_alive,
                topic: resolver.expand(&subscription.topic)?,
                qos: subscription.qos,
            }),
        };
        Ok(EventTrigger { component: self.component.clone(), source })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::app::{App, ComponentLayout};

    fn locked() -> Value {
        let source = json!({"content_type": "application/wasm", "digest": "sha256:1"});
        let broker = json!({"address": "mqtt://a", "password": "{{ key }}", "keep_alive_interval": "9"});
        json!({
            "spin_lock_version": 0,
            "metadata": {"triggers": {"mqtt": broker}},
            "variables": {"key": {}},
            "triggers": [
                {"id": "m", "trigger_type": "mqtt", "trigger_config": {"component": "a", "topic": "t", "qos": 1}},
                {"id": "c", "trigger_type": "cron", "trigger_config": {"component": "b", "cron_expression": "@daily"}},
            ],
            "components": [{"id": "a", "source": source}, {"id": "b", "source": source}],
        })
    }

    #[test]
    fn reads_event_triggers_and_expands_credentials() {
        // Spin moves the settings if an application has only one type of trigger.
        let mut moved = locked();
        moved["metadata"] = json!({"trigger": moved["metadata"]["triggers"]["mqtt"]});
        moved["metadata"]["trigger"]["type"] = json!("mqtt");
        for json in [locked().to_string(), moved.to_string()] {
            assert_eq!(ComponentLayout::list(json.as_bytes()).unwrap().len(), 2);
            let app = App::from_json(json.as_bytes()).unwrap().retain_components(&["a"]).unwrap();
            let triggers = app.event_triggers(|_| Some("hunter2".to_owned())).unwrap();
            let [EventTrigger { source: EventSource::Mqtt(mqtt), .. }] = &triggers[..] else { panic!() };
            assert_eq!((mqtt.password.as_str(), mqtt.qos, mqtt.keep_alive.as_secs()), ("hunter2", 1, 9));
            assert!(!format!("{triggers:?}").contains("hunter2"));
        }
    }

    #[test]
    fn rejects_invalid_event_triggers() {
        for (parent, key, value, message) in [
            ("/metadata", "triggers", json!({}), "[application.trigger.mqtt]"),
            ("/metadata/triggers/mqtt", "pasword", json!(""), "unknown field"),
            ("/metadata/triggers/mqtt", "keep_alive_interval", json!("1m"), "a number"),
            ("/triggers/0/trigger_config", "qos", json!("3"), "invalid qos"),
            ("/triggers/0/trigger_config", "topic", json!("{{ nope }}"), "undeclared"),
            ("/triggers/1/trigger_config", "component", json!("nope"), "not found"),
            ("/triggers/1/trigger_config", "cron_expression", json!("* * * * *"), "invalid cron_expression"),
        ] {
            let mut locked = locked();
            locked.pointer_mut(parent).unwrap()[key] = value;
            let error = App::from_json(locked.to_string().as_bytes()).unwrap_err().to_string();
            assert!(error.contains(message), "{key}: {error}");
        }
    }
}
