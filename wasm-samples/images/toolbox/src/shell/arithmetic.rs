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
        self.calculated(&text, 0)
    }

    fn calculated(&mut self, text: &str, depth: usize) -> Result<i64, String> {
        let expression = arithmetic::parse(text).map_err(|_| format!("cannot calculate '{text}'"))?;
        self.evaluate(&expression, depth)
    }

    fn name(target: &ArithmeticTarget) -> Result<&str, String> {
        match target {
            ArithmeticTarget::Variable(name) => Ok(name),
            ArithmeticTarget::ArrayElement(..) => Err("arrays are not available".to_owned()),
        }
    }

    fn number(&mut self, target: &ArithmeticTarget, depth: usize) -> Result<i64, String> {
        let value = self.get(Self::name(target)?).unwrap_or_default();
        match value.trim() {
            "" => Ok(0),
            text if depth > DEPTH_MAX => Err(format!("'{text}' leads in a circle")),
            text => text.parse().or_else(|_| self.calculated(text, depth + 1)),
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
            Expr::BinaryOp(Binary::LogicalAnd, one, other) => {
                i64::from(self.evaluate(one, depth)? != 0 && self.evaluate(other, depth)? != 0)
            }
            Expr::BinaryOp(Binary::LogicalOr, one, other) => {
                i64::from(self.evaluate(one, depth)? != 0 || self.evaluate(other, depth)? != 0)
            }
            Expr::BinaryOp(operator, one, other) => {
                binary(operator, self.evaluate(one, depth)?, self.evaluate(other, depth)?)?
            }
            Expr::Conditional(condition, then, otherwise) => {
                let holds = self.evaluate(condition, depth)? != 0;
                self.evaluate(if holds { then } else { otherwise }, depth)?
            }
            Expr::Assignment(target, value) => {
                let value = self.evaluate(value, depth)?;
                self.assign(target, value)?
            }
            Expr::BinaryAssignment(operator, target, other) => {
                let (value, other) = (self.number(target, depth)?, self.evaluate(other, depth)?);
                self.assign(target, binary(operator, value, other)?)?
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

fn binary(operator: &Binary, one: i64, other: i64) -> Result<i64, String> {
    let by_zero = || "division by zero".to_owned();
    Ok(match operator {
        Binary::Power => {
            let exponent = u32::try_from(other).map_err(|_| "an exponent is out of range")?;
            one.wrapping_pow(exponent)
        }
        Binary::Multiply => one.wrapping_mul(other),
        Binary::Divide if other == 0 => return Err(by_zero()),
        Binary::Divide => one.wrapping_div(other),
        Binary::Modulo if other == 0 => return Err(by_zero()),
        Binary::Modulo => one.wrapping_rem(other),
        Binary::Comma => other,
        Binary::Add => one.wrapping_add(other),
        Binary::Subtract => one.wrapping_sub(other),
        Binary::ShiftLeft => one.wrapping_shl(other as u32),
        Binary::ShiftRight => one.wrapping_shr(other as u32),
        Binary::LessThan => i64::from(one < other),
        Binary::LessThanOrEqualTo => i64::from(one <= other),
        Binary::GreaterThan => i64::from(one > other),
        Binary::GreaterThanOrEqualTo => i64::from(one >= other),
        Binary::Equals => i64::from(one == other),
        Binary::NotEquals => i64::from(one != other),
        Binary::BitwiseAnd => one & other,
        Binary::BitwiseXor => one ^ other,
        Binary::BitwiseOr => one | other,
        Binary::LogicalAnd => i64::from(one != 0 && other != 0),
        Binary::LogicalOr => i64::from(one != 0 || other != 0),
    })
}
