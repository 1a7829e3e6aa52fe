//! Errors from compiling and evaluating expressions, worded as by kube-apiserver.

/// An expression does not compile.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("compilation failed: {report}")]
pub struct CompileError {
    /// The diagnostics of the parser or type checker, with the source lines that they refer to.
    pub report: String,
}

/// A new expression is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ExpressionError {
    /// It does not compile.
    #[error(transparent)]
    Compile(#[from] CompileError),
    /// A constant part of it fails, such as `int('a')`.
    #[error("program instantiation failed: {0}")]
    Constant(EvaluationError),
}

/// An expression failed to evaluate.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EvaluationError {
    /// The cost exceeds the limit of one evaluation.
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
    /// Any other failure.
    #[error("{0}")]
    Other(String),
}

impl From<String> for EvaluationError {
    fn from(message: String) -> Self {
        Self::Other(message)
    }
}
