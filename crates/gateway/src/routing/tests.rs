//! Requests against compiled tables.
