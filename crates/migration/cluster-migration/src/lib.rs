//! Migrates.
