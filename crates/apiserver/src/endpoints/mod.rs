//! Endpoints: the wire format of requests and responses.
//!
//! | concern | module |
//! |---|---|
//! | content negotiation: `Accept`, `Content-Type` | [`negotiate`] |
//! | registry replies as HTTP responses | [`respond`] |
//! | `/api`, `/apis` | [`discovery`] |
//! | `/openapi/v2`, `/openapi/v3` | [`openapi`] |
//! | resources without storage: reviews, tokens, logs | [`virtual_resources`] |
//!
//! Tables and watch frames are rendered in `registry/render.rs`.

pub(crate) mod discovery;
pub(crate) mod negotiate;
pub(crate) mod openapi;
pub(crate) mod respond;
pub(crate) mod virtual_resources;
