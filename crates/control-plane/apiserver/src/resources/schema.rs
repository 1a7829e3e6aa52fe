//! Resource schemas. Built-in ones come from a table. Custom ones stay JSON text until first use, since in a
//! cluster with many CRDs most are idle.

use std::borrow::Cow;
use std::fmt::Display;
use std::sync::{Arc, OnceLock};

use coracle_api::schema::{self, Schema};
use coracle_api::status::Status;
use serde_json::Value;
use sha2::{Digest, Sha256};

/// The schema of a row.
#[derive(Clone)]
pub(crate) enum SchemaRef {
    /// By the name of its definition; decoded when first needed.
    Builtin(Cow<'static, str>),
    /// A custom resource's schema.
    Custom(Arc<CustomSchema>),
}

impl SchemaRef {
    /// The schema.
    ///
    /// # Errors
    /// 500 when a built-in definition is missing, or a stored schema cannot be read.
    pub(crate) fn get(&self) -> Result<&Schema, Status> {
        match self {
            Self::Builtin(name) => {
                schema::builtin(name).ok_or_else(|| Status::internal(format!("schema {name} not found")))
            }
            Self::Custom(schema) => schema.get(),
        }
    }
}

/// The schema of one version of a custom resource.
pub(crate) struct CustomSchema {
    /// The `openAPIV3Schema` as JSON.
    json: Box<[u8]>,
    digest: [u8; 32],
    parsed: OnceLock<Result<Schema, Status>>,
}

impl CustomSchema {
    /// Stores a version's `openAPIV3Schema` without compiling it.
    pub(crate) fn new(schema: &Value) -> Self {
        let json = schema.to_string().into_bytes().into_boxed_slice();
        Self { digest: Sha256::digest(&json).into(), json, parsed: OnceLock::new() }
    }

    /// The SHA-256 of the schema's JSON.
    pub(crate) fn digest(&self) -> &[u8; 32] {
        &self.digest
    }

    /// Returns the schema, parsing it on first use.
    ///
    /// # Errors
    /// 500 if it is invalid. Validation rejects such CRDs, so something else must have stored it.
    pub(crate) fn get(&self) -> Result<&Schema, Status> {
        let parsed = self.parsed.get_or_init(|| {
            let json: Value = serde_json::from_slice(&self.json).map_err(unreadable)?;
            schema::from_crd(&json).map_err(|errors| unreadable(format_args!("{errors:?}")))
        });
        parsed.as_ref().map_err(Status::clone)
    }
}

fn unreadable(error: impl Display) -> Status {
    Status::internal(format_args!("invalid stored schema: {error}"))
}
