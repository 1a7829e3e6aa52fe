//! Validation of CEL device selectors (KEP-4381): compilation and cost.

use std::rc::Rc;

use coracle_api::{FieldError, FieldErrors, FieldPath, field};
use serde_json::Value;

use super::limit_items;
use crate::cel::{OutputType, Program, Size, Type};
use crate::view::{has, text};

const SELECTORS_MAX: usize = 32;
const EXPRESSION_BYTES_MAX: usize = 10 * 1024;
/// The cost limit of an expression on the largest possible device.
const COST_MAX: u64 = 1_000_000;
/// Maximum number of domains per device, and of attributes or capacities per domain.
const ATTRIBUTES_MAX: u64 = 32;
/// Maximum lengths of an attribute's domain, name and value.
const DOMAIN_BYTES_MAX: u64 = 63;
const NAME_BYTES_MAX: u64 = 32;
const VALUE_BYTES_MAX: u64 = 64;

/// Validates a list of device selectors.
pub(super) fn validate(selectors: &[Value], path: &FieldPath<'_>, errors: &mut FieldErrors) {
    for (i, one) in limit_items(selectors, SELECTORS_MAX, path, errors).iter().enumerate() {
        let item = path.index(i);
        let at_cel = item.child("cel");
        if has(one, "cel") {
            expression(text(one, "cel.expression"), &at_cel.child("expression"), errors);
        } else {
            errors.push(FieldError::required(at_cel, ""));
        }
    }
}

fn expression(source: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    if field::is_full(errors) {
        return;
    }
    if source.len() > EXPRESSION_BYTES_MAX {
        errors.push(FieldError::too_long(path, EXPRESSION_BYTES_MAX));
        return;
    }
    let detail = match Program::compile_with_bind(source, &[("device", device_type())]) {
        Ok(program) if !matches!(program.result, OutputType::Bool | OutputType::Dyn) => {
            format!("must evaluate to bool or the unknown type, not {}", program.result)
        }
        Ok(program) => {
            if program.estimate(&[("device", largest_device())]) > COST_MAX {
                errors.push(FieldError::forbidden(path, "too complex, exceeds cost limit"));
            }
            return;
        }
        Err(error) => error.to_string(),
    };
    errors.push(FieldError::invalid(path, source, detail));
}

/// The type of the variable `device`.
fn device_type() -> Type<'static> {
    let by_domain = |value: Type<'static>| {
        let named = Type::Map(Box::new(Type::String), Box::new(value));
        Type::Map(Box::new(Type::String), Box::new(named))
    };
    Type::Record(vec![
        ("driver".to_owned(), Type::String),
        ("attributes".to_owned(), by_domain(Type::Dyn)),
        ("capacity".to_owned(), by_domain(Type::Named("quantity"))),
        ("allowMultipleAllocations".to_owned(), Type::Bool),
    ])
}

fn largest_device() -> Size<'static> {
    let by_domain = |value: Size<'static>| {
        let named = Size::Map(ATTRIBUTES_MAX, Rc::new(Size::Text(NAME_BYTES_MAX)), Rc::new(value));
        Size::Map(ATTRIBUTES_MAX, Rc::new(Size::Text(DOMAIN_BYTES_MAX)), Rc::new(named))
    };
    Size::Record(Rc::new([
        ("driver", Size::Text(DOMAIN_BYTES_MAX)),
        ("attributes", by_domain(Size::Text(VALUE_BYTES_MAX))),
        ("capacity", by_domain(Size::Scalar)),
        ("allowMultipleAllocations", Size::Scalar),
    ]))
}
