//! `flowcontrol.apiserver.k8s.io/v1 PriorityLevelConfiguration`: a share of the server's concurrency.

use coracle_api::{FieldError, FieldErrors, FieldPath, meta};
use serde_json::Value;

use super::flowcontrol::{EXEMPT, validate_conditions};
use super::{Kind, ValidationStep, flow_fixed, lifecycle};
use crate::view::{at, int, text};

const QUEUES_MAX: i64 = 10_000_000;
/// The hash bits available for shuffle sharding.
const HASH_BITS_MAX: f64 = 60.0;
/// The annotation by which old clients marked zero shares as intended.
const ZERO_SHARES: &str = "flowcontrol.k8s.io/preserve-zero-concurrency-shares";
const POSITIVE: &str = "must be positive";
const NOT_NEGATIVE: &str = "must be a non-negative integer";

/// `PriorityLevelConfiguration`.
pub(super) struct PriorityLevel;

impl Kind for PriorityLevel {
    fn validate(&self, object: &Value, errors: &mut FieldErrors) {
        let spec = at(object, "spec");
        let path = FieldPath::new("spec");
        if meta::annotation(object, ZERO_SHARES).is_some() {
            let detail = format!("annotation '{ZERO_SHARES}' is forbidden");
            errors.push(FieldError::forbidden("metadata.annotations", detail));
        }
        let kind = text(spec, "type");
        if (meta::name(object) == EXEMPT) != (kind == "Exempt") {
            let detail = "type must be 'Exempt' if and only if name is 'exempt'";
            errors.push(FieldError::invalid(path.child("type"), kind, detail));
        }
        let limited = at(spec, "limited");
        let exempt = at(spec, "exempt");
        match kind {
            "Exempt" => {
                if !limited.is_null() {
                    let detail = "must be nil if the type is not Limited";
                    errors.push(FieldError::forbidden(path.child("limited"), detail));
                }
                shares(exempt, &path.child("exempt"), errors);
                lendable(exempt, &path.child("exempt"), errors);
            }
            "Limited" => {
                if !exempt.is_null() {
                    let detail = "must be nil if the type is Limited";
                    errors.push(FieldError::forbidden(path.child("exempt"), detail));
                }
                let at_limited = path.child("limited");
                if limited.is_null() {
                    let detail = "must not be empty when type is Limited";
                    errors.push(FieldError::required(at_limited, detail));
                } else {
                    self::limited(limited, &at_limited, errors);
                }
            }
            _ => errors.push(FieldError::not_supported(path.child("type"), kind, &["Exempt", "Limited"])),
        }
        flow_fixed::validate("PriorityLevelConfiguration", object, Some("exempt"), errors);
    }

    fn validate_status(&self, new: &Value, _old: &Value, errors: &mut FieldErrors) {
        validate_conditions(new, errors);
    }

    fn has_status(&self) -> bool {
        true
    }

    fn has_generation(&self) -> bool {
        true
    }

    fn bumps_generation(&self, new: &Value, old: &Value) -> bool {
        lifecycle::content_differs(new, old)
    }

    fn update_validation_steps(&self) -> &'static [ValidationStep] {
        ValidationStep::AS_CREATE
    }
}

fn shares(level: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    if let Some(shares) = int(level, "nominalConcurrencyShares").filter(|shares| *shares < 0) {
        errors.push(FieldError::invalid(path.child("nominalConcurrencyShares"), shares, NOT_NEGATIVE));
    }
}

fn lendable(level: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    if let Some(percent) = int(level, "lendablePercent").filter(|percent| !(0..=100).contains(percent)) {
        let detail = "must be between 0 and 100, inclusive";
        errors.push(FieldError::invalid(path.child("lendablePercent"), percent, detail));
    }
}

fn limited(level: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    shares(level, path, errors);
    let response = at(level, "limitResponse");
    let at_response = path.child("limitResponse");
    let queuing = at(response, "queuing");
    let at_queuing = at_response.child("queuing");
    match (text(response, "type"), queuing.is_null()) {
        ("Reject", true) => {}
        ("Reject", false) => {
            let detail = "must be nil if limited.limitResponse.type is not Limited";
            errors.push(FieldError::forbidden(at_queuing, detail));
        }
        ("Queue", true) => {
            let detail = "must not be empty if limited.limitResponse.type is Limited";
            errors.push(FieldError::required(at_queuing, detail));
        }
        ("Queue", false) => queues(queuing, &at_queuing, errors),
        (other, _) => {
            let known = ["Queue", "Reject"];
            errors.push(FieldError::not_supported(at_response.child("type"), other, &known));
        }
    }
    lendable(level, path, errors);
    if let Some(percent) = int(level, "borrowingLimitPercent").filter(|percent| *percent < 0) {
        let detail = "if specified, must be a non-negative integer";
        errors.push(FieldError::invalid(path.child("borrowingLimitPercent"), percent, detail));
    }
}

fn queues(queuing: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let number = |name: &str| int(queuing, name).unwrap_or_default();
    let length = number("queueLengthLimit");
    let queues = number("queues");
    let hand = number("handSize");
    if length <= 0 {
        errors.push(FieldError::invalid(path.child("queueLengthLimit"), length, POSITIVE));
    }
    if queues <= 0 {
        errors.push(FieldError::invalid(path.child("queues"), queues, POSITIVE));
    } else if queues > QUEUES_MAX {
        let detail = format!("must not be greater than {QUEUES_MAX}");
        errors.push(FieldError::invalid(path.child("queues"), queues, detail));
    }
    let detail = if hand <= 0 {
        POSITIVE.to_owned()
    } else if hand > queues {
        format!("should not be greater than queues ({queues})")
    } else if !has_enough_entropy(queues, hand) {
        format!(
            "required entropy bits of deckSize {queues} and handSize {hand} should not be greater than {HASH_BITS_MAX}"
        )
    } else {
        return;
    };
    errors.push(FieldError::invalid(path.child("handSize"), hand, detail));
}

/// Whether one hash has enough bits to pick `hand` distinct queues by shuffle sharding.
fn has_enough_entropy(queues: i64, hand: i64) -> bool {
    let mut bits = 0.0;
    for dealt in 0..hand {
        bits += f64::from(u32::try_from(queues - dealt).unwrap_or(u32::MAX)).log2();
        if bits > HASH_BITS_MAX {
            return false;
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn errors_of(kind: &dyn Kind, name: &str, spec: Value) -> Vec<String> {
        let mut errors = FieldErrors::new();
        kind.validate(&json!({"metadata": {"name": name}, "spec": spec}), &mut errors);
        errors.into_iter().map(|error| error.path).collect()
    }

    #[test]
    fn a_level_is_limited_or_exempt() {
        let queuing = json!({"queues": 64, "handSize": 8, "queueLengthLimit": 50});
        let good = json!({"type": "Limited", "limited": {"nominalConcurrencyShares": 0,
            "limitResponse": {"type": "Queue", "queuing": queuing}}});
        assert_eq!(errors_of(&PriorityLevel, "l", good), [""; 0]);
        let rows = [
            (json!({"type": "Exempt"}), vec!["spec.type"]),
            (json!({"type": "Limited", "exempt": {}}), vec!["spec.exempt", "spec.limited"]),
            (
                json!({"type": "Limited", "limited": {"lendablePercent": 101, "limitResponse": {"type": "Queue",
                "queuing": {"queues": 512, "handSize": 9, "queueLengthLimit": 0}}}}),
                vec![
                    "spec.limited.limitResponse.queuing.queueLengthLimit",
                    "spec.limited.limitResponse.queuing.handSize",
                    "spec.limited.lendablePercent",
                ],
            ),
        ];
        for (spec, expected) in rows {
            assert_eq!(errors_of(&PriorityLevel, "l", spec.clone()), expected, "{spec}");
        }
    }
}
