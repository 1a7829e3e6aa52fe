//! Endpoints: the wire format of requests and responses.
//!
//! | concern | module |
//! |---|---|
//! | content negotiation: `Accept`, `Content-Type` | [`negotiate`] |
//! | registry replies as bytes | [`transform`], [`rendered`] |
//! | lists, Tables, partial metadata | [`render`] |
//! | watch frames | [`watch_encoder`] |
//! | rendered replies as HTTP responses | [`respond`] |
//! | `/api`, `/apis` | [`discovery`] |
//! | `/openapi/v2`, `/openapi/v3` | [`openapi`] |
//! | resources without storage: reviews, tokens, logs | [`virtual_resources`] |

pub(crate) mod discovery;
pub(crate) mod negotiate;
pub(crate) mod openapi;
mod render;
pub(crate) mod rendered;
pub(crate) mod respond;
pub(crate) mod transform;
pub(crate) mod virtual_resources;
mod watch_encoder;
