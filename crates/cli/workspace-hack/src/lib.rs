//! This crate has no code. Its manifest selects features of dependencies, so that they are compiled only once.
