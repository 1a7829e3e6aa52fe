//! Estimates and limits the cost of compiling a module.
//!
//! Compile time and memory grow with a function's branches times the values live across them, not with its
//! size: a crafted megabyte takes hours, and more memory than a node has. Real programs are far below that:
//! no function of CPython, Ruby, PHP or esbuild reaches an eighth of the limit.

use wasmparser::{
    BinaryReaderError, BlockType, CompositeInnerType, Encoding, FunctionBody, Operator, Parser, Payload,
};

/// Maximum cost of one function: about three seconds and 300 MB.
const FUNCTION_MAX: u64 = 8 << 20;
/// Maximum total cost of a module's expensive functions.
const MODULE_MAX: u64 = 4 * FUNCTION_MAX;
/// Cheaper functions do not count toward the total: a large program has tens of thousands.
const EXPENSIVE: u64 = 1 << 20;
/// Base cost of a branch, in live values.
const BRANCH_COST: u64 = 64;

/// A module is invalid or too expensive to compile.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CostError {
    /// The module cannot be parsed.
    #[error("not valid WebAssembly: {0}")]
    Invalid(#[from] BinaryReaderError),
    /// One function is too expensive. The fields are its index and its number of local variables.
    #[error(
        "function {0} has too many branches for its {1} local variables; compiling it could exhaust \
         node memory"
    )]
    Function(u32, u64),
    /// The functions are too expensive together.
    #[error("too many functions with large numbers of branches and local variables")]
    Module,
}

/// Rejects a module or component that would take too long to compile. Returns the size of its code in bytes,
/// which with data and debug information may be a small part of the file.
///
/// # Errors
/// See [`CostError`].
pub(crate) fn check_compile_cost(wasm: &[u8]) -> Result<usize, CostError> {
    // Parameter plus result count of each type, and the type index of each defined function.
    let (mut types, mut functions): (Vec<u64>, Vec<u32>) = Default::default();
    let mut index = 0;
    let mut sum = 0_u64;
    let mut code_bytes = 0;
    for payload in Parser::new(0).parse_all(wasm) {
        match payload? {
            Payload::Version { encoding: Encoding::Module, .. } => {
                (types, functions, index) = Default::default();
            }
            Payload::TypeSection(section) => {
                for group in section {
                    types.extend(group?.into_types().map(|ty| match ty.composite_type.inner {
                        CompositeInnerType::Func(ty) => (ty.params().len() + ty.results().len()) as u64,
                        _ => 0,
                    }));
                }
            }
            Payload::FunctionSection(section) => {
                functions = section.into_iter().collect::<Result<_, _>>()?;
            }
            Payload::CodeSectionEntry(body) => {
                code_bytes += body.as_bytes().len();
                let arity = |ty: u32| types.get(ty as usize).copied().unwrap_or_default();
                let own_arity = functions.get(index).copied().map_or(0, arity);
                let (cost, locals) = cost(&body, own_arity, arity)?;
                if cost > FUNCTION_MAX {
                    return Err(CostError::Function(u32::try_from(index).unwrap_or(u32::MAX), locals));
                }
                sum += if cost > EXPENSIVE { cost } else { 0 };
                index += 1;
            }
            _ => {}
        }
        if sum > MODULE_MAX {
            return Err(CostError::Module);
        }
    }
    Ok(code_bytes)
}

/// Returns a function's cost and number of locals. `arity` gives a type's parameter plus result count.
fn cost(
    body: &FunctionBody<'_>,
    own_arity: u64,
    arity: impl Fn(u32) -> u64,
) -> Result<(u64, u64), BinaryReaderError> {
    let mut locals = own_arity;
    for local in body.get_locals_reader()? {
        locals += u64::from(local?.0);
    }
    // A branch takes at least two bytes, so most functions are too small to need a scan.
    if body.as_bytes().len() as u64 / 2 * (locals + BRANCH_COST) < EXPENSIVE {
        return Ok((0, locals));
    }
    let mut cost = 0_u64;
    for operator in body.get_operators_reader()? {
        let across = match operator? {
            Operator::Block { blockty } | Operator::Loop { blockty } | Operator::If { blockty } => {
                if let BlockType::FuncType(ty) = blockty {
                    arity(ty)
                } else {
                    0
                }
            }
            Operator::BrIf { .. } | Operator::BrTable { .. } => 0,
            _ => continue,
        };
        cost = cost.saturating_add(locals + BRANCH_COST + across);
    }
    Ok((cost, locals))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A module with one function that has the given numbers of locals and conditional branches.
    fn module(locals: usize, branches: usize) -> Vec<u8> {
        let body = "block local.get 0 br_if 0 end ".repeat(branches);
        let locals = "i32 ".repeat(locals);
        wat::parse_str(format!("(module (func (local {locals}) {body}))")).unwrap()
    }

    // Threat model: Hostile compilation
    #[test]
    fn rejects_modules_that_are_too_expensive_to_compile() {
        assert!((20_000..60_000).contains(&check_compile_cost(&module(500, 5_000)).unwrap()));
        check_compile_cost(&module(40_000, 1)).unwrap();
        assert!(matches!(check_compile_cost(&module(2_000, 10_000)), Err(CostError::Function(0, 2_000))));
        assert!(matches!(check_compile_cost(&module(1, 300_000)), Err(CostError::Function(0, 1))));
        assert!(check_compile_cost(b"\0asm\x01\0\0\0\x0a").is_err());
    }
}
