//! What the CEL rules of a definition may cost: limits for each and for all together.

use coracle_api::field::{FieldError, FieldErrors, FieldPath};
use coracle_api::schema::Schema;

use crate::cel::{Program, Size, max_cardinality};

/// Most that a rule may cost for one object (kube-apiserver's figure, as all here).
const RULE_MAX: u64 = 10_000_000;
/// Most that all rules of a schema may cost for one object.
const SCHEMA_MAX: u64 = 100_000_000;
/// How many of the most expensive rules are named when all together are too expensive.
const REPORTED_MAX: usize = 4;

/// The costs of the rules of one schema.
#[derive(Debug, Default)]
pub struct Costs {
    /// Whether the schema is stored already: then no rule is refused for itself.
    is_stored: bool,
    total: u64,
    /// Paths of the most expensive rules, most expensive first.
    most_expensive: Vec<(u64, String)>,
}

impl Costs {
    /// Those of a schema that is new, or stored as it is.
    #[must_use]
    pub fn new(is_stored: bool) -> Self {
        Self { is_stored, ..Self::default() }
    }

    /// Counts an expression, and refuses it when it is too expensive by itself. `what` is its name and path.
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

    /// Refuses the schema at `path` when its rules are too expensive together.
    pub fn validate_total(self, path: &FieldPath<'_>, errors: &mut FieldErrors) {
        if self.total <= SCHEMA_MAX {
            return;
        }
        let message = "contributed to estimated rule & messageExpression cost total exceeding cost limit for entire \
                   OpenAPIv3 schema";
        errors.extend(self.most_expensive.into_iter().map(|(_, path)| FieldError::forbidden(path, message)));
        let what = "x-kubernetes-validations estimated rule & messageExpression cost total for entire OpenAPIv3 \
                    schema";
        errors.push(FieldError::forbidden(path, over_budget_message(what, self.total, SCHEMA_MAX)));
    }
}

fn over_budget_message(what: &str, cost: u64, limit: u64) -> String {
    #[expect(clippy::cast_precision_loss, reason = "a factor that people read")]
    let factor = cost as f64 / limit as f64;
    let factor = match factor {
        // So much that figures say no more.
        100.0.. => "more than 100x".to_owned(),
        1.5.. => format!("{factor:.1}x"),
        _ => format!("{factor:.6}x"),
    };
    format!(
        "{what} exceeds budget by factor of {factor} (try simplifying the rule, or adding maxItems, maxProperties, and \
         maxLength where arrays, maps, and strings are declared)"
    )
}
