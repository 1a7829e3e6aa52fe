//! Limits on the estimated cost of a CRD's CEL rules, per rule and per schema.

use coracle_api::field::{FieldError, FieldErrors, FieldPath};
use coracle_api::schema::Schema;

use crate::cel::{Program, Size, max_cardinality};

/// The cost limit of one rule per object. All figures here are kube-apiserver's.
const RULE_MAX: u64 = 10_000_000;
/// The cost limit of all rules of a schema per object.
const SCHEMA_MAX: u64 = 100_000_000;
/// How many of the most expensive rules are reported when the total is over the limit.
const REPORTED_MAX: usize = 4;

/// The costs of the rules of one schema.
#[derive(Debug, Default)]
pub struct Costs {
    /// Whether the schema is already stored, which waives the per-rule limit.
    is_stored: bool,
    total: u64,
    /// Paths of the most expensive rules, most expensive first.
    most_expensive: Vec<(u64, String)>,
}

impl Costs {
    /// Starts a tally. `is_stored` means that the schema is already stored unchanged.
    #[must_use]
    pub fn new(is_stored: bool) -> Self {
        Self { is_stored, ..Self::default() }
    }

    /// Whether the schema is already stored unchanged.
    pub(super) fn is_stored(&self) -> bool {
        self.is_stored
    }

    /// Adds an expression's cost, and rejects it if it exceeds the per-rule limit. `name` and `path` identify
    /// it in the error.
    pub(super) fn add(
        &mut self,
        program: &Program,
        schema: &Schema,
        old_is_optional: bool,
        cardinality: Option<u64>,
        (name, path): (&str, FieldPath<'_>),
        errors: &mut FieldErrors,
    ) {
        let old = if old_is_optional { Size::Optional(schema) } else { Size::Schema(schema) };
        let once = program.estimate(&[("self", Size::Schema(schema)), ("oldSelf", old)]);
        let cost = once.saturating_mul(cardinality.unwrap_or_else(|| max_cardinality(schema)));
        if cost > RULE_MAX && !self.is_stored {
            let message = over_budget_message(&format!("estimated {name} cost"), cost, RULE_MAX);
            errors.push(FieldError::forbidden(path, message));
        }
        self.total = self.total.saturating_add(cost);
        if cost >= SCHEMA_MAX / 100 {
            self.most_expensive.push((cost, path.to_string()));
            self.most_expensive.sort_by_key(|(cost, _)| std::cmp::Reverse(*cost));
            self.most_expensive.truncate(REPORTED_MAX);
        }
    }

    /// Rejects the schema at `path` if the total cost of its rules exceeds the limit.
    pub fn validate_total(self, path: &FieldPath<'_>, errors: &mut FieldErrors) {
        if self.total <= SCHEMA_MAX {
            return;
        }
        let message = "contributed to estimated rule cost total exceeding cost limit for entire \
                   OpenAPIv3 schema";
        errors.extend(self.most_expensive.into_iter().map(|(_, path)| FieldError::forbidden(path, message)));
        let what = "x-kubernetes-validations estimated rule cost total for entire OpenAPIv3 \
                    schema";
        errors.push(FieldError::forbidden(path, over_budget_message(what, self.total, SCHEMA_MAX)));
    }
}

fn over_budget_message(what: &str, cost: u64, limit: u64) -> String {
    #[expect(clippy::cast_precision_loss, reason = "the factor is only displayed")]
    let factor = cost as f64 / limit as f64;
    let factor = match factor {
        // The exact factor is no longer informative.
        100.0.. => "more than 100x".to_owned(),
        1.5.. => format!("{factor:.1}x"),
        _ => format!("{factor:.6}x"),
    };
    format!(
        "{what} exceeds budget by factor of {factor} (try simplifying the rule, or adding maxItems, maxProperties, and \
         maxLength where arrays, maps, and strings are declared)"
    )
}
