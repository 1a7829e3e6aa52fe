//! Errors from compiling and evaluating expressions, worded as by kube-apiserver.

use cel::ExecutionError;

/// An expression does not compile.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("compilation failed: {report}")]
pub struct CompileError {
    /// The diagnostics of the parser or type checker, with the source lines that they refer to.
    pub report: String,
}

/// An expression failed to evaluate.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EvaluationError {
    /// The worst-case cost exceeds the limit of one evaluation.
    #[error("operation cancelled: actual cost limit exceeded")]
    CostLimit,
    /// The request's cost budget is spent.
    #[error("running out of cost budget, no further expressions will be run")]
    BudgetSpent,
    /// A map or object lacks this key.
    #[error("no such key: {0}")]
    NoSuchKey(String),
    /// No overload of a function accepts the arguments.
    #[error("no such overload")]
    NoSuchOverload,
    /// This variable or function is not bound.
    #[error("undeclared reference to '{0}'")]
    UndeclaredReference(String),
    /// The evaluator panicked on an expression that it does not support.
    #[error("failed to evaluate the expression")]
    Unsupported,
    /// Any other failure, with the evaluator's message.
    #[error("{0}")]
    Other(String),
}

impl From<ExecutionError> for EvaluationError {
    fn from(error: ExecutionError) -> Self {
        match &error {
            ExecutionError::NoSuchKey(key) => Self::NoSuchKey(key.to_string()),
            ExecutionError::NoSuchOverload => Self::NoSuchOverload,
            ExecutionError::UndeclaredReference(name) => Self::UndeclaredReference(name.to_string()),
            ExecutionError::UnsupportedBinaryOperator(..) | ExecutionError::ValuesNotComparable(..) => {
                Self::NoSuchOverload
            }
            ExecutionError::DivisionByZero(_) => Self::Other("division by zero".to_owned()),
            ExecutionError::RemainderByZero(_) => Self::Other("modulus by zero".to_owned()),
            ExecutionError::Overflow(_, cel::Value::Int(_), _) => Self::Other("integer overflow".to_owned()),
            ExecutionError::Overflow(_, cel::Value::UInt(_), _) => {
                Self::Other("unsigned integer overflow".to_owned())
            }
            ExecutionError::IndexOutOfBounds(cel::Value::Int(index)) => {
                Self::Other(format!("index out of bounds: {index}"))
            }
            ExecutionError::FunctionError { function, message }
                if message.starts_with("string parse error") =>
            {
                Self::Other(format!("type conversion error from 'string' to '{function}'"))
            }
            ExecutionError::FunctionError { message, .. }
                if message.starts_with("unknown quantity suffix") =>
            {
                Self::Other("unable to parse quantity's suffix".to_owned())
            }
            ExecutionError::FunctionError { message, .. } => Self::Other(message.clone()),
            other => Self::Other(other.to_string()),
        }
    }
}
