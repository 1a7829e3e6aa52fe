//! The [jobs](coracle_confinement::job) that parse a module or its compiled code. Each has the module, or the code, as its
//! only input.

use bytes::Bytes;
use coracle_confinement::job::{Entry, Failure, Input, Job, JobError, Limits, Parent, Request};
use coracle_images::{ModuleReport, embedded};
use serde::{Deserialize, Serialize};
use wasmtime::Engine;

use crate::compile_queue::SMALL_BYTES_MAX;
use crate::cost::{self, CostError};
use crate::error::ProgramError;
use crate::native::Code;
use crate::{config, instance_size, settings};

/// The jobs of this crate.
pub const JOBS: [Entry; 4] = [
    Entry::of::<Compile>(),
    Entry::of::<EstimateCost>(),
    Entry::of::<EstimateInstance>(),
    Entry::of::<CheckCode>(),
];

/// CPU time allowed for any module, and in addition for each MiB of it, in seconds. Real programs take about one
/// second per MiB.
const CPU_S_BASE: u64 = 60;
const CPU_S_PER_MIB: u64 = 30;
/// Memory allowed per byte of the module; wasmtime needs about 30.
const MEMORY_PER_BYTE: u64 = 96;
/// Memory allowed on top of the per-byte allowance.
const MEMORY_BASE_BYTES: u64 = 512 << 20;
/// Compiled code allowed for any module, and in addition for each byte of it. Real programs need about four bytes.
const CODE_BASE_BYTES: usize = 16 << 20;
const CODE_PER_BYTE: usize = 48;
/// Larger modules queue by their whole size, since estimating their cost takes several times that much memory.
const ESTIMATED_BYTES_MAX: usize = 8 << 20;
/// Maximum size of a reply, in bytes: a number or an error message.
pub(crate) const REPLY_BYTES_MAX: usize = 64 << 10;

/// Prepares a job whose input is `wasm`, with limits that suffice to compile it.
#[must_use]
pub fn request(job: &impl Job, wasm: Bytes) -> Request {
    let bytes = wasm.len() as u64;
    let limits = Limits {
        memory_bytes: MEMORY_BASE_BYTES + bytes * MEMORY_PER_BYTE,
        cpu_seconds: CPU_S_BASE + CPU_S_PER_MIB * (bytes >> 20),
    };
    Request::new(job, vec![Input::Bytes(wasm)], limits)
}

/// Compiles a module. Dropping the future kills the child.
pub(crate) async fn compile(wasm: Bytes, compiler: Compiler) -> Result<Vec<u8>, JobError> {
    let code_bytes_max = CODE_BASE_BYTES + wasm.len() * CODE_PER_BYTE;
    let could_be_remote = !matches!(compiler, Compiler::Cross(_)) && crate::remote::compiler().is_none();
    let mut request = request(&Compile { compiler, settings: Settings::current() }, wasm);
    if could_be_remote {
        request = request.with_memory_hint("start the agent with --compile-on-server");
    }
    let compiled = coracle_confinement::job::supervise(move |cancel| {
        let mut running = request.start(cancel)?;
        let code_bytes = running.receive(REPLY_BYTES_MAX)?;
        if code_bytes > code_bytes_max {
            let mebibytes = code_bytes_max >> 20;
            return Err(JobError::Rejected(format!(
                "the compiled code exceeds the limit of {mebibytes} MiB"
            )));
        }
        running.release_inputs();
        running.receive_content(code_bytes)
    });
    compiled.await?
}

/// The engine's [settings](crate::settings) that a job depends on.
#[derive(Serialize, Deserialize)]
pub struct Settings {
    has_wasi_p3: bool,
}

impl Settings {
    /// Those of this process.
    #[must_use]
    pub fn current() -> Self {
        Self { has_wasi_p3: settings::has_wasi_p3() }
    }

    /// Applies them to this process.
    pub fn apply(&self) {
        if !self.has_wasi_p3 {
            settings::disable_wasi_p3();
        }
    }
}

/// How a module is compiled.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Compiler {
    Cranelift,
    Winch,
    /// With Cranelift, for this CPU type.
    Cross(String),
}

/// Sends the size of the compiled code, and the code.
#[derive(Serialize, Deserialize)]
struct Compile {
    compiler: Compiler,
    settings: Settings,
}

impl Job for Compile {
    const NAME: &'static str = "compilation";

    fn run(self, parent: &Parent) -> Result<(), Failure> {
        self.settings.apply();
        let wasm = parent.read(0)?;
        embedded::check_absent(&wasm)?;

        let config = match &self.compiler {
            Compiler::Cranelift => config::compile_config(),
            Compiler::Winch => config::winch_config(),
            Compiler::Cross(processor) => config::cross_compile_config(processor).map_err(with_causes)?,
        };
        let code = config::compile(config, &wasm).map_err(with_causes)?;
        parent.send(&code.len())?;
        Ok(parent.send_content(&code)?)
    }
}

/// Replies with the amount of code to queue a module by, or with an [`Unfit`].
#[derive(Serialize, Deserialize)]
pub(crate) struct EstimateCost {
    /// Only a child process may try a module that looks too expensive.
    pub(crate) has_limits: bool,
}

/// Why a module is not compiled.
#[derive(Serialize, Deserialize)]
pub(crate) enum Unfit {
    Invalid(String),
    TooExpensive(String),
}

impl From<Unfit> for ProgramError {
    fn from(unfit: Unfit) -> Self {
        match unfit {
            Unfit::Invalid(problem) => Self::Invalid(problem),
            Unfit::TooExpensive(problem) => Self::TooExpensive(problem),
        }
    }
}

impl Job for EstimateCost {
    const NAME: &'static str = "cost estimation";

    fn run(self, parent: &Parent) -> Result<(), Failure> {
        Ok(parent.send(&self.estimate(&parent.read(0)?))?)
    }
}

impl EstimateCost {
    fn estimate(&self, wasm: &[u8]) -> Result<usize, Unfit> {
        let report = ModuleReport::of(wasm).map_err(|error| Unfit::Invalid(error.to_string()))?;
        if report.has_layers {
            return Err(Unfit::Invalid(embedded::LayerError::Unsupported.to_string()));
        }
        if self.has_limits && wasm.len() > ESTIMATED_BYTES_MAX {
            return Ok(wasm.len());
        }
        match cost::check_compile_cost(wasm) {
            Ok(code_bytes) => Ok(code_bytes),
            Err(CostError::Invalid(error)) => Err(Unfit::Invalid(error.to_string())),
            Err(_) if self.has_limits => Ok(wasm.len().max(SMALL_BYTES_MAX + 1)),
            Err(error) => Err(Unfit::TooExpensive(error.to_string())),
        }
    }
}

/// Replies with the module's [`instance_size::estimate`].
#[derive(Serialize, Deserialize)]
pub(crate) struct EstimateInstance;

impl Job for EstimateInstance {
    const NAME: &'static str = "instance size estimation";

    fn run(self, parent: &Parent) -> Result<(), Failure> {
        Ok(parent.send(&instance_size::estimate(&parent.read(0)?)?)?)
    }
}

/// Replies if compiled code can be loaded on this machine.
#[derive(Serialize, Deserialize)]
pub(crate) struct CheckCode(pub(crate) Settings);

impl Job for CheckCode {
    const NAME: &'static str = "code verification";

    fn run(self, parent: &Parent) -> Result<(), Failure> {
        self.0.apply();
        let engine = Engine::new(&config::compile_config()).map_err(with_causes)?;
        Code::from_bytes(&engine, &parent.read(0)?).map_err(with_causes)?;
        Ok(parent.send(&())?)
    }
}

fn with_causes(error: wasmtime::Error) -> String {
    format!("{error:#}")
}
