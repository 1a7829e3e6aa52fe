//! The names of the container metrics about MQTT messages and triggers. The runtime reports them, and the kubelet exports
//! them and derives a pod condition from them.

/// Number of messages in the MQTT outbox.
pub const OUTBOX_MESSAGES: &str = "container_mqtt_outbox_messages";
/// Bytes of the MQTT outbox's capacity that are in use.
pub const OUTBOX_BYTES: &str = "container_mqtt_outbox_bytes";
/// Age of the oldest message in the MQTT outbox in seconds, or 0 if it is empty.
pub const OUTBOX_AGE: &str = "container_mqtt_outbox_oldest_message_age_seconds";
/// Number of messages that the MQTT outbox failed to store.
pub const OUTBOX_FAILURES: &str = "container_mqtt_outbox_write_failures_total";
/// Number of messages that MQTT triggers and the outbox have set aside.
pub const SET_ASIDE: &str = "container_mqtt_set_aside_messages";
/// Bytes of stored MQTT messages that were skipped because they are corrupt.
pub const CORRUPT_BYTES: &str = "container_mqtt_corrupt_bytes_total";
/// Number of failed calls of MQTT and cron handlers.
pub const TRIGGER_FAILURES: &str = "container_trigger_failures_total";
