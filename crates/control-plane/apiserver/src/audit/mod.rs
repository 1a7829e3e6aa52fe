//! Auditing: logs requests and their outcomes as `audit.k8s.io/v1` events.
//!
//! A request carries an [`AuditContext`] in its extensions from arrival, and each handler adds to it. Without
//! an audit policy there is no context and no overhead.

mod log;
mod policy;

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use coracle_api::meta;
use coracle_api::time;
use coracle_api::user::UserInfo;
use http::StatusCode;
use http::header::USER_AGENT;
use http::request::Parts;
use jiff::Timestamp;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::mpsc;

use crate::authorization::attributes;
use crate::request::{Peer, RequestInfo};

pub use log::LogConfig;
pub use policy::Policy;
use policy::RequestAuditConfig;
pub(crate) use policy::{Level, Stage};

/// The audit policy and log settings.
#[derive(Clone, Debug)]
pub struct AuditConfig {
    /// Which requests are logged, and how fully.
    pub policy: Policy,
    /// The log.
    pub log: LogConfig,
}

/// The audit log cannot be opened.
#[derive(Debug, thiserror::Error)]
#[error("failed to open audit log {}", path.display())]
pub struct OpenError {
    path: PathBuf,
    source: io::Error,
}

/// Writes events; cheap to clone.
#[derive(Clone)]
pub(crate) struct Audit {
    policy: Arc<Policy>,
    log: mpsc::Sender<Vec<u8>>,
}

impl Audit {
    /// Opens the log.
    ///
    /// # Errors
    /// If the file cannot be opened.
    pub(crate) fn open(config: AuditConfig) -> Result<Self, OpenError> {
        let path = config.log.path.clone();
        let log = log::open(config.log).map_err(|source| OpenError { path, source })?;
        Ok(Self { policy: Arc::new(config.policy), log })
    }

    /// Creates the audit context for a new request.
    pub(crate) fn new_context(&self, id: &str) -> Arc<AuditContext> {
        let state = AuditState { id: id.to_owned(), received: Timestamp::now(), ..AuditState::default() };
        Arc::new(AuditContext { audit: self.clone(), state: Mutex::new(state) })
    }
}

tokio::task_local! {
    /// The audit context of the request that this task is handling.
    static CURRENT: Arc<AuditContext>;
}

/// Adds an audit annotation to the current request. `value` is called only if auditing is enabled.
pub(crate) fn annotate(key: impl Into<String>, value: impl FnOnce() -> String) {
    // No context means that the request is not audited.
    let _ = CURRENT.try_with(|context| context.annotate(key.into(), value()));
}

/// The audit data collected for one request.
pub(crate) struct AuditContext {
    audit: Audit,
    state: Mutex<AuditState>,
}

#[derive(Default)]
struct AuditState {
    id: String,
    received: Timestamp,
    config: RequestAuditConfig,
    /// The authenticated user, before impersonation.
    actor: Option<UserInfo>,
    event: Value,
    request: Option<Value>,
    response: Option<Value>,
    annotations: BTreeMap<String, String>,
}

impl AuditContext {
    /// Returns the context from a request's extensions.
    pub(crate) fn from_parts(parts: &Parts) -> Option<&Arc<Self>> {
        parts.extensions.get::<Arc<Self>>()
    }

    /// Runs `handler` with this as the current context, so that it can call [`annotate`].
    pub(crate) fn scope<T>(self: Arc<Self>, handler: impl Future<Output = T>) -> impl Future<Output = T> {
        CURRENT.scope(self, handler)
    }

    /// Adds an audit annotation.
    pub(crate) fn annotate(&self, key: String, value: String) {
        self.state.lock().annotations.insert(key, value);
    }

    /// Records the authenticated user, before impersonation.
    pub(crate) fn set_actor(&self, actor: &UserInfo) {
        self.state.lock().actor = Some(actor.clone());
    }

    /// Evaluates the audit policy for the request and logs the `RequestReceived` stage.
    pub(crate) async fn log_received(&self, parts: &Parts, info: &RequestInfo, user: &UserInfo) {
        let line = {
            let mut state = self.state.lock();
            state.config = self.audit.policy.evaluate(&attributes(user, info));
            state.event = base_event(&state, parts, info, user);
            state.line(Stage::RequestReceived, None)
        };
        self.write(line).await;
    }

    /// Whether the request is audited at `level` or higher.
    pub(crate) fn is_enabled(&self, level: Level) -> bool {
        self.state.lock().config.level >= level
    }

    /// Records the request body.
    pub(crate) fn set_request(&self, object: Value) {
        self.state.lock().request = Some(object);
    }

    /// Records the response body.
    pub(crate) fn set_response(&self, object: Value) {
        self.state.lock().response = Some(object);
    }

    /// Logs a response stage.
    pub(crate) async fn log_stage(&self, stage: Stage, code: StatusCode) {
        let line = self.state.lock().line(stage, Some(code));
        self.write(line).await;
    }

    /// Returns a guard that logs `ResponseComplete` when dropped.
    pub(crate) fn completion_guard(self: &Arc<Self>, code: StatusCode) -> PendingCompletion {
        PendingCompletion { context: self.clone(), code }
    }

    async fn write(&self, line: Option<Vec<u8>>) {
        if let Some(line) = line
            && self.audit.log.send(line).await.is_err()
        {
            tracing::error!("failed to queue audit event: the audit log writer has stopped");
        }
    }
}

/// Logs the completion of a streaming response on drop.
pub(crate) struct PendingCompletion {
    context: Arc<AuditContext>,
    code: StatusCode,
}

impl Drop for PendingCompletion {
    fn drop(&mut self) {
        let line = self.context.state.lock().line(Stage::ResponseComplete, Some(self.code));
        if let Some(line) = line
            && let Err(error) = self.context.audit.log.try_send(line)
        {
            tracing::error!(%error, "failed to queue audit event for a closed stream");
        }
    }
}

impl AuditState {
    /// Serializes the event for a stage; `None` if the policy omits it.
    fn line(&self, stage: Stage, code: Option<StatusCode>) -> Option<Vec<u8>> {
        if self.config.level == Level::None || self.config.omit_stages.contains(&stage) {
            return None;
        }
        let mut event = self.event.clone();
        event["stage"] = json!(stage.as_str());
        event["stageTimestamp"] = json!(time::format_micros(Timestamp::now()));
        if let Some(code) = code {
            event["responseStatus"] = json!({ "metadata": {}, "code": code.as_u16() });
        }
        if !self.annotations.is_empty() {
            event["annotations"] = json!(self.annotations);
        }
        let bare = |object: &Value| {
            let mut object = object.clone();
            if self.config.omit_managed_fields {
                meta::set(&mut object, "managedFields", Value::Null);
            }
            object
        };
        if let Some(object) = &self.request {
            event["requestObject"] = bare(object);
        }
        if let Some(object) = &self.response {
            event["responseObject"] = bare(object);
        }
        let mut line = event.to_string().into_bytes();
        line.push(b'\n');
        Some(line)
    }
}

/// Builds the fields common to all events of a request.
fn base_event(state: &AuditState, parts: &Parts, info: &RequestInfo, user: &UserInfo) -> Value {
    let actor = state.actor.as_ref().unwrap_or(user);
    let mut event = json!({
        "kind": "Event",
        "apiVersion": "audit.k8s.io/v1",
        "level": format!("{:?}", state.config.level),
        "auditID": state.id,
        "requestURI": parts.uri.path_and_query().map(ToString::to_string),
        "verb": info.verb.as_str(),
        "user": actor,
        "requestReceivedTimestamp": time::format_micros(state.received),
    });
    if actor != user {
        event["impersonatedUser"] = json!(user);
    }
    if let Some(peer) = parts.extensions.get::<Peer>() {
        event["sourceIPs"] = json!([peer.address.ip().to_string()]);
    }
    if let Some(agent) = parts.headers.get(USER_AGENT).and_then(|agent| agent.to_str().ok()) {
        event["userAgent"] = json!(agent);
    }
    if info.is_resource {
        let mut reference = json!({ "resource": info.plural, "apiVersion": info.version });
        let optional = [
            ("apiGroup", Some(info.group.as_str()).filter(|group| !group.is_empty())),
            ("namespace", info.namespace.as_deref()),
            ("name", info.name.as_deref()),
            ("subresource", info.subresource.as_deref()),
        ];
        for (key, value) in optional {
            if let Some(value) = value {
                reference[key] = json!(value);
            }
        }
        event["objectRef"] = reference;
    }
    event
}
