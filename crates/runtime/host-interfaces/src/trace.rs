//! The spans of calls to databases and key-value stores.
//!
//! Keys, statements and error messages are omitted, since they can contain the application's data.

use coracle_telemetry::Span;

use crate::Context;

/// A call in progress. It counts as failed unless it [ends](Self::end) with a success.
pub(crate) struct TracedCall(Option<Span>);

impl TracedCall {
    /// Must precede the host function's first wait, after which another request may be current.
    pub(crate) fn start(context: &Context, system: &str, operation: &str, database: Option<&str>) -> Self {
        Self(
            context
                .tracer
                .as_ref()
                .and_then(|tracer| tracer.start_database_call(system, operation, database)),
        )
    }

    pub(crate) fn end<T, E>(mut self, result: Result<T, E>) -> Result<T, E> {
        self.0.take_if(|_| result.is_ok());
        result
    }
}

impl Drop for TracedCall {
    fn drop(&mut self) {
        if let Some(span) = &mut self.0 {
            span.set_error("_OTHER", "");
        }
    }
}
