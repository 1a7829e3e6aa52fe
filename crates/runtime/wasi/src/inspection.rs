//! Examines an untrusted module without running it, in [confined jobs](coracle_confinement::job).

use bytes::Bytes;
pub use coracle_confinement::job::JobError;
use coracle_confinement::job::{Entry, Failure, Job, Parent, Request};
use coracle_engine::ProgramError;
use coracle_engine::code::CodeLoader;
use coracle_engine::compiler::{self, Settings};
use coracle_images::{Digest, ModuleInfo, embedded};
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::static_check;

/// The jobs of this crate.
pub const JOBS: [Entry; 2] = [Entry::of::<Validate>(), Entry::of::<Describe>()];

/// Maximum size of a description, in bytes. It lists a few thousand names, some of them twice.
const DESCRIPTION_BYTES_MAX: usize = 8 << 20;

/// Checks that a module is valid, has an entry point, and imports only what this runtime provides. That takes a
/// small part of the time to compile it. Returns whether it can serve HTTP.
///
/// # Errors
/// [`JobError::Rejected`] if no node can run the module.
pub fn validate(wasm: Bytes) -> BoxFuture<'static, Result<bool, JobError>> {
    Box::pin(compiler::request(&Validate(Settings::current()), wasm).reply(size_of::<bool>()))
}

/// Returns a module's metadata with the additional fields `capabilities`, `httpHandler` and `canServe`.
///
/// # Errors
/// [`JobError::Rejected`] if the module is malformed.
pub fn describe(wasm: Bytes) -> BoxFuture<'static, Result<Value, JobError>> {
    Box::pin(async move {
        let json: String = describe_request(wasm).reply(DESCRIPTION_BYTES_MAX).await?;
        parse(&json)
    })
}

/// Like [`describe`], for a module in a node's image store.
///
/// # Errors
/// If the module is missing or malformed.
pub fn describe_stored(loader: &CodeLoader, module: Digest) -> BoxFuture<'_, Result<Value, ProgramError>> {
    Box::pin(async move {
        let json: String = loader.inspect(module, describe_request, DESCRIPTION_BYTES_MAX).await?;
        Ok(parse(&json)?)
    })
}

fn describe_request(wasm: Bytes) -> Request {
    compiler::request(&Describe, wasm)
}

fn parse(json: &str) -> Result<Value, JobError> {
    let fields = serde_json::from_str(json).map_err(|error| JobError::Rejected(error.to_string()))?;
    Ok(Value::Object(fields))
}

#[derive(Serialize, Deserialize)]
struct Validate(Settings);

impl Job for Validate {
    const NAME: &'static str = "validation";

    fn run(self, parent: &Parent) -> Result<(), Failure> {
        self.0.apply();
        let (module, _) = embedded::split(parent.read(0)?.into())?;
        static_check::check(&module).map_err(|error| error.to_string())?;

        let description = crate::describe::describe(&ModuleInfo::of(&module)?);
        Ok(parent.send(&(description["canServe"] == true))?)
    }
}

#[derive(Serialize, Deserialize)]
struct Describe;

impl Job for Describe {
    const NAME: &'static str = "inspection";

    fn run(self, parent: &Parent) -> Result<(), Failure> {
        let description = crate::describe::describe(&ModuleInfo::of(&parent.read(0)?)?);
        Ok(parent.send(&description.to_string())?)
    }
}
