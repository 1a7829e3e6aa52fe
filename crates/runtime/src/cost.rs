//! What compiling may cost.
//!
//! The compiler's time and memory grow with a function's branches times the values that live across them,
//! not with its size: a megabyte that is made for it takes hours, and more memory than a node has. What people
//! write is far from that: no function of CPython, Ruby, PHP or esbuild costs an eighth of what is allowed here.

use wasmparser::{
    BinaryReaderError, BlockType, CompositeInnerType, Encoding, FunctionBody, Operator, Parser, Payload,
};

/// The most that one function may cost: some three seconds and 300 MB.
const FUNCTION_MAX: u64 = 8 << 20;
/// The most that all expensive functions of a module may cost.
const MODULE_MAX: u64 = 4 * FUNCTION_MAX;
/// Functions that cost less are not added up: a large program has tens of thousands.
const EXPENSIVE: u64 = 1 << 20;
/// What a branch costs by itself, in values.
const BRANCH_COST: u64 = 64;

/// A module that nobody wants to wait for.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CostError {
    #[error("not valid WebAssembly: {0}")]
    Invalid(#[from] BinaryReaderError),
    #[error(
        "its function {0} has too many branches for its {1} local variables: compiling it could take all \
         memory of the node"
    )]
    Function(u32, u64),
    #[error("it has too many functions with very many branches and local variables")]
    Module,
}

/// Refuses modules, and components with modules, that would keep the compiler busy for too long. Answers how many
/// bytes of code there are to compile: with data and debug information, a module may have many times that.
///
/// # Errors
/// See [`CostError`].
pub(crate) fn check(wasm: &[u8]) -> Result<usize, CostError> {
    // Values that functions of a type take and give; the types of functions, imported ones first.
    let (mut types, mut functions): (Vec<u64>, Vec<u32>) = Default::default();
    let (mut index, mut sum, mut code_bytes) = (0, 0_u64, 0);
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
                code_bytes += body.range().len();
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

/// What a function costs, and how many local variables it has. `of` tells how many values go with a type.
fn cost(
    body: &FunctionBody<'_>,
    own_arity: u64,
    arity: impl Fn(u32) -> u64,
) -> Result<(u64, u64), BinaryReaderError> {
    let mut locals = own_arity;
    for local in body.get_locals_reader()? {
        locals += u64::from(local?.0);
    }
    // A branch takes two bytes at least: most functions need no closer look.
    if body.range().len() as u64 / 2 * (locals + BRANCH_COST) < EXPENSIVE {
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

    /// A module with one function of so many local variables and conditional branches.
    fn module(locals: usize, branches: usize) -> Vec<u8> {
        let body = "block local.get 0 br_if 0 end ".repeat(branches);
        let locals = "i32 ".repeat(locals);
        wat::parse_str(format!("(module (func (local {locals}) {body}))")).unwrap()
    }

    #[test]
    fn what_would_keep_the_compiler_busy_is_refused() {
        assert!((20_000..60_000).contains(&check(&module(500, 5_000)).unwrap()));
        check(&module(40_000, 1)).unwrap();
        assert!(matches!(check(&module(2_000, 10_000)), Err(CostError::Function(0, 2_000))));
        assert!(matches!(check(&module(1, 300_000)), Err(CostError::Function(0, 1))));
        assert!(check(b"\0asm\x01\0\0\0\x0a").is_err());
    }
}
