//! Shell arithmetic (`$((…))`, `((…))` and `let`) on wrapping 64-bit integers.

use brush_parser::arithmetic;
use brush_parser::ast::{
    ArithmeticExpr as Expr, ArithmeticTarget, BinaryOperator as Binary, UnaryAssignmentOperator as Step,
    UnaryOperator as Unary,
};

use super::Shell;
use crate::io::Io;

/// Maximum depth of variable references. Deeper chains are treated as cycles.
const DEPTH_MAX: usize = 32;

impl Shell {
    /// Expands and evaluates an arithmetic expression.
    pub(super) fn calculate(&mut self, source: &str, io: &mut Io) -> Result<i64, String> {
        let text = self.text(source, io)?;
        self.evaluate_text(&text, 0)
    }

    fn evaluate_text(&mut self, text: &str, depth: usize) -> Result<i64, String> {
        let expression =
            arithmetic::parse(text).map_err(|_| format!("invalid arithmetic expression '{text}'"))?;
        self.evaluate(&expression, depth)
    }

    fn name(target: &ArithmeticTarget) -> Result<&str, String> {
        match target {
            ArithmeticTarget::Variable(name) => Ok(name),
            ArithmeticTarget::ArrayElement(..) => Err("arrays are not supported".to_owned()),
        }
    }

    fn number(&mut self, target: &ArithmeticTarget, depth: usize) -> Result<i64, String> {
        let value = self.get(Self::name(target)?).unwrap_or_default();
        match value.trim() {
            "" => Ok(0),
            text if depth > DEPTH_MAX => Err(format!("expression recursion limit exceeded in '{text}'")),
            text => text.parse().or_else(|_| self.evaluate_text(text, depth + 1)),
        }
    }

    fn assign(&mut self, target: &ArithmeticTarget, value: i64) -> Result<i64, String> {
        self.set(Self::name(target)?, &value.to_string())?;
        Ok(value)
    }

    fn evaluate(&mut self, expression: &Expr, depth: usize) -> Result<i64, String> {
        Ok(match expression {
            Expr::Literal(value) => *value,
            Expr::Reference(target) => self.number(target, depth)?,
            Expr::UnaryOp(operator, inner) => {
                let value = self.evaluate(inner, depth)?;
                match operator {
                    Unary::UnaryPlus => value,
                    Unary::UnaryMinus => value.wrapping_neg(),
                    Unary::BitwiseNot => !value,
                    Unary::LogicalNot => i64::from(value == 0),
                }
            }
            Expr::BinaryOp(Binary::LogicalAnd, left, right) => {
                i64::from(self.evaluate(left, depth)? != 0 && self.evaluate(right, depth)? != 0)
            }
            Expr::BinaryOp(Binary::LogicalOr, left, right) => {
                i64::from(self.evaluate(left, depth)? != 0 || self.evaluate(right, depth)? != 0)
            }
            Expr::BinaryOp(operator, left, right) => {
                binary(operator, self.evaluate(left, depth)?, self.evaluate(right, depth)?)?
            }
            Expr::Conditional(condition, then, otherwise) => {
                let is_true = self.evaluate(condition, depth)? != 0;
                self.evaluate(if is_true { then } else { otherwise }, depth)?
            }
            Expr::Assignment(target, value) => {
                let value = self.evaluate(value, depth)?;
                self.assign(target, value)?
            }
            Expr::BinaryAssignment(operator, target, right) => {
                let value = self.number(target, depth)?;
                let right = self.evaluate(right, depth)?;
                self.assign(target, binary(operator, value, right)?)?
            }
            Expr::UnaryAssignment(step, target) => {
                let before = self.number(target, depth)?;
                let after = match step {
                    Step::PrefixIncrement | Step::PostfixIncrement => before.wrapping_add(1),
                    Step::PrefixDecrement | Step::PostfixDecrement => before.wrapping_sub(1),
                };
                self.assign(target, after)?;
                if matches!(step, Step::PrefixIncrement | Step::PrefixDecrement) { after } else { before }
            }
        })
    }
}

fn binary(operator: &Binary, left: i64, right: i64) -> Result<i64, String> {
    let by_zero = || "division by zero".to_owned();
    Ok(match operator {
        Binary::Power => {
            let exponent = u32::try_from(right).map_err(|_| "exponent is out of range")?;
            left.wrapping_pow(exponent)
        }
        Binary::Multiply => left.wrapping_mul(right),
        Binary::Divide if right == 0 => return Err(by_zero()),
        Binary::Divide => left.wrapping_div(right),
        Binary::Modulo if right == 0 => return Err(by_zero()),
        Binary::Modulo => left.wrapping_rem(right),
        Binary::Comma => right,
        Binary::Add => left.wrapping_add(right),
        Binary::Subtract => left.wrapping_sub(right),
        Binary::ShiftLeft => left.wrapping_shl(right as u32),
        Binary::ShiftRight => left.wrapping_shr(right as u32),
        Binary::LessThan => i64::from(left < right),
        Binary::LessThanOrEqualTo => i64::from(left <= right),
        Binary::GreaterThan => i64::from(left > right),
        Binary::GreaterThanOrEqualTo => i64::from(left >= right),
        Binary::Equals => i64::from(left == right),
        Binary::NotEquals => i64::from(left != right),
        Binary::BitwiseAnd => left & right,
        Binary::BitwiseXor => left ^ right,
        Binary::BitwiseOr => left | right,
        Binary::LogicalAnd => i64::from(left != 0 && right != 0),
        Binary::LogicalOr => i64::from(left != 0 || right != 0),
    })
}
