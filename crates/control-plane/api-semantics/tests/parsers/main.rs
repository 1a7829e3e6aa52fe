//! Tests of the parsers on generated inputs.

mod differential;
