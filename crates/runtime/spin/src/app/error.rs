//! The reasons why an application cannot run, worded for pod events.

use crate::outbound::InvalidHost;
use crate::routes::InvalidRoute;
use crate::variables::VariableError;

/// An application is invalid, unsupported or not configured.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AppError {
    /// The document does not have the expected structure.
    #[error("invalid Spin application: {0}")]
    Malformed(String),
    /// The application needs a feature that Coracle lacks.
    #[error("the Spin application requires an unsupported feature: {0}")]
    Unsupported(String),
    /// A trigger has an unknown type.
    #[error("unsupported Spin trigger type {0:?}: expected http, mqtt or cron")]
    Trigger(String),
    /// A trigger uses the CGI-style executor.
    #[error("trigger {0:?} uses the unsupported Wagi executor; rebuild its component for wasi:http")]
    Wagi(String),
    /// A component or trigger has dependencies that are separate components.
    #[error(
        "{0:?} has dependencies that are not composed into it; publish the application with \
         `spin registry push`, which composes them"
    )]
    NotComposed(String),
    /// A trigger or a selection names a component that does not exist.
    #[error("component {0:?} not found in the Spin application")]
    NoComponent(String),
    /// A selected component may call one that is not selected.
    #[error(
        "component {component:?} may call {target}.spin.internal, which is not among the selected components"
    )]
    ChainsToUnselected {
        /// The caller.
        component: String,
        /// The callee, or `*`.
        target: String,
    },
    /// The application exceeds a limit.
    #[error("the Spin application has more than {max} {what}")]
    TooMany {
        /// What was counted.
        what: &'static str,
        /// The limit.
        max: usize,
    },
    /// A route is invalid.
    #[error(transparent)]
    Route(#[from] InvalidRoute),
    /// A variable is invalid or has no value.
    #[error(transparent)]
    Variable(#[from] VariableError),
    /// An outbound host is invalid.
    #[error(transparent)]
    Host(#[from] InvalidHost),
}
