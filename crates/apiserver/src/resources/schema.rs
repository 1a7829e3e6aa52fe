//! Where the schemas of rows are: those of built-in kinds in one table, those of custom resources as
//! text until somebody needs them, since most kinds of a cluster that has many lie idle.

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
    /// Of a custom resource.
    Custom(Arc<CustomSchema>),
}

impl SchemaRef {
    /// The schema.
    ///
    /// # Errors
    /// 500 when a built-in definition is missing, or a stored schema cannot be read.
    pub(crate) fn get(&self) -> Result<&Schema, Status> {
        match self {
            Self::Builtin(name) => schema::builtin(name)
                .ok_or_else(|| Status::internal(format!("there is no schema called {name}"))),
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
    /// That of a version's `openAPIV3Schema`.
    pub(crate) fn new(schema: &Value) -> Self {
        let json = schema.to_string().into_bytes().into_boxed_slice();
        Self { digest: Sha256::digest(&json).into(), json, parsed: OnceLock::new() }
    }

    /// Equal for equal schemas.
    pub(crate) fn digest(&self) -> &[u8; 32] {
        &self.digest
    }

    /// The schema, read when this is asked for the first time.
    ///
    /// # Errors
    /// 500 when it is none: a definition with such a schema is refused, so somebody else wrote it.
    pub(crate) fn get(&self) -> Result<&Schema, Status> {
        let parsed = self.parsed.get_or_init(|| {
            let json: Value = serde_json::from_slice(&self.json).map_err(unreadable)?;
            schema::from_crd(&json).map_err(|errors| unreadable(format_args!("{errors:?}")))
        });
        parsed.as_ref().map_err(Status::clone)
    }
}

fn unreadable(error: impl Display) -> Status {
    Status::internal(format_args!("the stored schema is none: {error}"))
}
