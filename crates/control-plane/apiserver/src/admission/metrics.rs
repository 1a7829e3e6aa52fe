//! The metrics of admission plugins, webhooks and policies.

use std::collections::HashSet;
use std::sync::OnceLock;
use std::time::Duration;

use coracle_api::meta::text;
use coracle_metrics::{Histogram, metrics};

use crate::admission::{GROUP, Operation, items};
use crate::resources::Lister;

const PLUGIN_BUCKETS_S: [f64; 6] = [0.005, 0.025, 0.1, 0.5, 1.0, 2.5];
const WEBHOOK_BUCKETS_S: [f64; 8] = [0.005, 0.025, 0.1, 0.5, 1.0, 2.5, 10.0, 25.0];
const POLICY_BUCKETS_S: [f64; 5] = [0.000_000_5, 0.001, 0.01, 0.1, 1.0];

/// The `error_type` of a policy that was evaluated successfully.
pub(super) const NO_ERROR: &str = "no_error";

metrics! {
    /// The metrics of the admission chain.
    pub(crate) struct AdmissionMetrics {
        /// Time in seconds for all mutating (`admit`) or all validating (`validate`) admission plugins.
        steps: Histogram(
            "apiserver_admission_step_admission_duration_seconds",
            ["operation", "rejected", "type"],
            &PLUGIN_BUCKETS_S,
        ),
        /// Time in seconds for one admission plugin.
        plugins: Histogram(
            "apiserver_admission_controller_admission_duration_seconds",
            ["name", "operation", "rejected", "type"],
            &PLUGIN_BUCKETS_S,
        ),
        /// Time in seconds for one call of an admission webhook.
        webhook_duration: Histogram(
            "apiserver_admission_webhook_admission_duration_seconds",
            ["name", "operation", "rejected", "type"],
            &WEBHOOK_BUCKETS_S,
        ),
        /// Number of admission webhook calls.
        webhook_calls: Counter(
            "apiserver_admission_webhook_request_total",
            ["code", "name", "operation", "rejected", "type"],
        ),
        /// Number of requests rejected because an admission webhook denied them or failed.
        webhook_rejections: Counter(
            "apiserver_admission_webhook_rejection_count",
            ["error_type", "name", "operation", "rejection_code", "type"],
        ),
        /// Number of failed admission webhook calls that were ignored due to the failure policy.
        webhook_ignored_failures: Counter("apiserver_admission_webhook_fail_open_count", ["name", "type"]),
        /// Number of ValidatingAdmissionPolicy checks that failed or had an error, by the action taken.
        validations: Counter(
            "apiserver_validating_admission_policy_check_total",
            ["enforcement_action", "error_type", "policy", "policy_binding"],
        ),
        /// Time in seconds to evaluate a ValidatingAdmissionPolicy, for checks that failed or had an error.
        validation_duration: Histogram(
            "apiserver_validating_admission_policy_check_duration_seconds",
            ["enforcement_action", "error_type", "policy", "policy_binding"],
            &POLICY_BUCKETS_S,
        ),
    }
}

/// How a plugin or the whole chain ran.
#[derive(Debug, Clone, Copy)]
pub(super) struct Run {
    pub(super) is_mutating: bool,
    pub(super) operation: Operation,
    pub(super) is_rejected: bool,
}

/// The series of one plugin or of the whole chain, which every write uses. Each is looked up once, and
/// indexed by the fields of a [`Run`].
#[derive(Default)]
pub(super) struct RunSeries([[[OnceLock<Histogram>; 2]; 2]; 4]);

impl RunSeries {
    fn observe(&self, run: Run, elapsed: Duration, create: impl FnOnce([&str; 3]) -> Histogram) {
        let Run { is_mutating, operation, is_rejected } = run;
        let step = if is_mutating { "admit" } else { "validate" };
        let series = &self.0[operation as usize][usize::from(is_mutating)][usize::from(is_rejected)];
        series.get_or_init(|| create([operation.as_str(), bool_label(is_rejected), step])).observe(elapsed);
    }
}

/// The result of a webhook call.
#[derive(Debug, Clone, Copy)]
pub(super) enum WebhookOutcome {
    Allowed,
    /// With this status code.
    Denied(u16),
    FailedClosed,
    FailedOpen,
}

impl AdmissionMetrics {
    /// Records a phase of the whole chain.
    pub(super) fn observe_step(&self, series: &RunSeries, run: Run, elapsed: Duration) {
        series.observe(run, elapsed, |labels| self.steps.with(labels));
    }

    /// Records a phase of the plugin `name`.
    pub(super) fn observe_plugin(&self, name: &str, series: &RunSeries, run: Run, elapsed: Duration) {
        series.observe(run, elapsed, |[operation, rejected, step]| {
            self.plugins.with([name, operation, rejected, step])
        });
    }

    /// Records a call of the webhook `name`.
    pub(super) fn observe_webhook(
        &self,
        name: &str,
        operation: &str,
        is_mutating: bool,
        outcome: WebhookOutcome,
        elapsed: Duration,
    ) {
        let step = if is_mutating { "admit" } else { "validating" };
        let (code, rejection) = match outcome {
            WebhookOutcome::Allowed => (200, None),
            WebhookOutcome::Denied(code) => (code, Some(NO_ERROR)),
            WebhookOutcome::FailedClosed => (500, Some("calling_webhook_error")),
            WebhookOutcome::FailedOpen => {
                self.webhook_ignored_failures.with([name, step]).inc();
                (500, None)
            }
        };
        let code = code.to_string();
        let rejected = bool_label(rejection.is_some());
        self.webhook_duration.with([name, operation, rejected, step]).observe(elapsed);
        self.webhook_calls.with([&code, name, operation, rejected, step]).inc();
        if let Some(error_type) = rejection {
            self.webhook_rejections.with([error_type, name, operation, &code, step]).inc();
        }
    }

    /// Records the `action` taken for a check of a validating policy.
    pub(super) fn observe_validation(
        &self,
        (policy, binding): (&str, &str),
        action: &str,
        error_type: &str,
        elapsed: Duration,
    ) {
        self.validations.with([action, error_type, policy, binding]).inc();
        self.validation_duration.with([action, error_type, policy, binding]).observe(elapsed);
    }

    /// Removes the series of deleted webhooks, policies and bindings.
    pub(super) fn remove_deleted(&self, lister: &Lister) {
        let names = |(group, plural): (&str, &str)| -> HashSet<String> {
            lister.list_loaded(group, plural).iter().map(|object| object.name().to_owned()).collect()
        };
        let mut webhooks = HashSet::new();
        for plural in ["mutatingwebhookconfigurations", "validatingwebhookconfigurations"] {
            for configuration in lister.list_loaded(GROUP, plural).iter().filter_map(|object| object.value())
            {
                let each = items(&configuration, "webhooks").iter();
                webhooks.extend(each.map(|webhook| text(webhook, "name").to_owned()));
            }
        }
        self.webhook_duration.retain(|[name, ..]| webhooks.contains(name));
        self.webhook_calls.retain(|[_, name, ..]| webhooks.contains(name));
        self.webhook_rejections.retain(|[_, name, ..]| webhooks.contains(name));
        self.webhook_ignored_failures.retain(|[name, _]| webhooks.contains(name));

        let policies = names((GROUP, "validatingadmissionpolicies"));
        let bindings = names((GROUP, "validatingadmissionpolicybindings"));
        let exists =
            |[.., policy, binding]: [&str; 4]| policies.contains(policy) && bindings.contains(binding);
        self.validations.retain(exists);
        self.validation_duration.retain(exists);
    }
}

fn bool_label(value: bool) -> &'static str {
    if value { "true" } else { "false" }
}
