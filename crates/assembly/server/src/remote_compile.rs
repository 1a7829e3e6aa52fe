//! The server side of remote compilation: compiles one module at a time and caches the result.
//!
//! Below `/coracle/v1/code/{digest of the module}/{target}`, for nodes only:
//!
//! | request | response |
//! |---|---|
//! | `GET` | 200 with the code's digest and size, and the signature in a header; 202 while compiling; 404 if the module is missing |
//! | `GET` of a [`delta`] segment | 200 with that part of the code |
//! | `PUT` of the module | 202 |
//! | `PUT` with a repository in a header | 202; 404 if the module is not a blob there |
//!
//! 429 means that the server is busy; 422 explains why the module cannot be compiled. The first device
//! uploads the module, unless the cluster registry has it, and the others only download.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::body::{Body, Bytes, to_bytes};
use axum::response::IntoResponse as _;
use coracle_apiserver::config::{Access, Mount};
use coracle_engine::remote::{ForeignTarget, PATH_PREFIX, REPOSITORY_HEADER, SIGNATURE_HEADER};
use coracle_images::delta;
use coracle_images::{Blob, CodeCache, Digest};
use coracle_pki::Pki;
use coracle_pki::code::CompiledCode;
use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use http::{Method, Request, Response, StatusCode};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

/// Maximum number of modules being uploaded, queued or compiled, each held in memory. Further uploads
/// get 429.
const MODULES_MAX: usize = 4;
/// Maximum number of concurrent requests for a signature, which hold the code in memory. Further ones get 429.
const DOWNLOADS_MAX: usize = 16;
/// Maximum module size, which also bounds the compiler's memory. Devices compile larger modules locally.
const MODULE_BYTES_MAX: usize = 64 << 20;
const COMPILE_TIMEOUT: Duration = Duration::from_secs(300);
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(75);
/// How long a `GET` waits for a running compilation before returning 202.
const WAIT_MAX: Duration = Duration::from_secs(30);

type HandlerResult = Result<Response<Body>, (StatusCode, String)>;
type Job = Shared<BoxFuture<'static, Result<(), String>>>;

/// Compiles modules for devices. Does not touch the disk before the first request.
pub(crate) struct Compiler(Arc<Inner>);

struct Inner {
    pki: Arc<Pki>,
    dir: PathBuf,
    registry: Arc<dyn Mount>,
    deltas: delta::Encoder,
    modules: NodePermits,
    downloads: NodePermits,
    compile_slot: Semaphore,
    /// Pending compilations, by module and target.
    jobs: Mutex<HashMap<(Digest, String), Job>>,
}

/// The module and target that a request names.
struct CompileRequest {
    /// The requesting node.
    node: String,
    module: Digest,
    target_name: String,
    target: ForeignTarget,
}

/// A pool of permits, at most one per node, so that a compromised node cannot take them all.
struct NodePermits {
    count: usize,
    /// A permit is free again once this list holds the only reference.
    taken: Mutex<Vec<Arc<str>>>,
}

impl NodePermits {
    fn new(count: usize) -> Self {
        Self { count, taken: Mutex::default() }
    }

    fn try_acquire(&self, node: &str) -> Option<Arc<str>> {
        let mut taken = self.taken.lock().unwrap_or_else(PoisonError::into_inner);
        taken.retain(|permit| Arc::strong_count(permit) > 1);
        if taken.len() >= self.count || taken.iter().any(|permit| **permit == *node) {
            return None;
        }
        taken.push(node.into());
        taken.last().cloned()
    }
}

impl Compiler {
    /// Creates a compiler that signs with the CA of `pki` and caches code in `dir`.
    pub(crate) fn new(pki: Arc<Pki>, dir: PathBuf, registry: Arc<dyn Mount>) -> Self {
        let modules = NodePermits::new(MODULES_MAX);
        Self(Arc::new(Inner {
            pki,
            dir,
            registry,
            deltas: delta::Encoder::default(),
            modules,
            downloads: NodePermits::new(DOWNLOADS_MAX),
            compile_slot: Semaphore::new(1),
            jobs: Mutex::default(),
        }))
    }

    async fn route(&self, access: &dyn Access, request: Request<Body>) -> HandlerResult {
        if !access.user().in_group("system:nodes") {
            return Err((StatusCode::FORBIDDEN, "only nodes may request compilation".to_owned()));
        }
        let compilation =
            CompileRequest::parse(&access.user().name, request.uri().path()).map_err(unprocessable)?;
        match *request.method() {
            Method::GET => match delta::parse_request(request.headers()) {
                Some((offset, bases)) => self.0.segment(&compilation, offset, &bases).await,
                None => Arc::clone(&self.0).get(compilation).await,
            },
            Method::PUT => {
                let wasm = self.0.module_body(access, compilation.module, request).await?;
                Arc::clone(&self.0).put(compilation, wasm).await
            }
            _ => Ok(StatusCode::METHOD_NOT_ALLOWED.into_response()),
        }
    }
}

impl Mount for Compiler {
    fn serves(&self, path: &str) -> bool {
        path.starts_with(PATH_PREFIX)
    }

    fn handle<'a>(&'a self, access: &'a dyn Access, request: Request<Body>) -> BoxFuture<'a, Response<Body>> {
        async move { self.route(access, request).await.into_response() }.boxed()
    }

    fn unauthorized(&self) -> Response<Body> {
        StatusCode::UNAUTHORIZED.into_response()
    }
}

impl CompileRequest {
    fn parse(node: &str, path: &str) -> Result<Self, String> {
        let (module, target) =
            path.strip_prefix(PATH_PREFIX).and_then(|rest| rest.split_once('/')).unwrap_or_default();
        let module = module.parse().map_err(|_| format!("invalid module digest {module:?}"))?;
        Ok(Self {
            node: node.to_owned(),
            module,
            target_name: target.to_owned(),
            target: ForeignTarget::parse(target).map_err(|error| error.to_string())?,
        })
    }

    fn key(&self) -> (Digest, String) {
        (self.module, self.target_name.clone())
    }
}

impl Inner {
    async fn get(self: Arc<Self>, compilation: CompileRequest) -> HandlerResult {
        let job = self.jobs().get(&compilation.key()).cloned();
        if let Some(job) = job {
            let Ok(outcome) = timeout(WAIT_MAX, job).await else {
                return Ok(StatusCode::ACCEPTED.into_response());
            };
            outcome.map_err(unprocessable)?;
        }
        let Some(permit) = self.downloads.try_acquire(&compilation.node) else {
            return Ok(StatusCode::TOO_MANY_REQUESTS.into_response());
        };
        let signed = move || {
            let _permit = permit;
            let Some(code) = self.cache()?.get(&compilation.module, compilation.target.key()) else {
                return Ok(StatusCode::NOT_FOUND.into_response());
            };
            let compiled = CompiledCode {
                module: compilation.module.as_bytes(),
                target: &compilation.target_name,
                code: &code,
            };
            let signature = compiled.sign(&self.pki).map_err(|error| error.to_string())?;
            let blob = Blob { digest: Digest::of(&code), size: code.len() as u64 };
            let body = serde_json::to_vec(&blob).map_err(|error| error.to_string())?;
            Ok(([(SIGNATURE_HEADER, hex::encode(signature))], body).into_response())
        };
        blocking(signed).await.map_err(internal)
    }

    /// Any cached code may be a base, because a node may download all of it.
    async fn segment(&self, compilation: &CompileRequest, offset: u64, bases: &[Digest]) -> HandlerResult {
        let cache = self.cache().map_err(internal)?;
        let target = compilation.target.key();
        let code = cache.content(&compilation.module, target).map_err(internal)?;
        let base = bases.iter().find_map(|base| cache.content(base, target).ok());
        let chosen = delta::header_value(base.as_slice());
        Ok(
            match self.deltas.segment(&compilation.target_name, code, offset, base).await.map_err(internal)? {
                Some(frame) => ([(delta::HEADER, chosen)], frame).into_response(),
                None => StatusCode::TOO_MANY_REQUESTS.into_response(),
            },
        )
    }

    /// Returns the uploaded module, or reads it from the registry with the node's permissions.
    async fn module_body(
        &self,
        access: &dyn Access,
        module: Digest,
        request: Request<Body>,
    ) -> Result<Body, (StatusCode, String)> {
        let (parts, body) = request.into_parts();
        let Some(repository) = parts.headers.get(REPOSITORY_HEADER) else { return Ok(body) };
        let path = format!("/v2/{}/blobs/{module}", repository.to_str().map_err(unprocessable)?);
        let request = Request::get(path).body(Body::empty()).map_err(unprocessable)?;
        let response = self.registry.handle(access, request).await;
        match response.status() {
            StatusCode::OK => Ok(response.into_body()),
            status => Err((status, "failed to read the module from the registry".to_owned())),
        }
    }

    async fn put(self: Arc<Self>, compilation: CompileRequest, body: Body) -> HandlerResult {
        let Some(permit) = self.modules.try_acquire(&compilation.node) else {
            return Ok(StatusCode::TOO_MANY_REQUESTS.into_response());
        };
        let wasm = timeout(UPLOAD_TIMEOUT, to_bytes(body, MODULE_BYTES_MAX)).await;
        let wasm = wasm.map_err(unprocessable)?.map_err(unprocessable)?;
        let hashed = wasm.clone();
        if blocking(move || Ok(Digest::of(&hashed))).await != Ok(compilation.module) {
            return Err(unprocessable("uploaded module does not match the digest"));
        }
        let this = Arc::clone(&self);
        self.jobs().entry(compilation.key()).or_insert_with(|| {
            // Spawn, so that compilation continues if the device disconnects.
            let task = tokio::spawn(async move {
                let key = compilation.key();
                let _permit = permit;
                let outcome = Arc::clone(&this).compile(compilation, wasm).await;
                this.jobs().remove(&key);
                outcome
            });
            task.map(|ended| ended.unwrap_or_else(|error| Err(error.to_string()))).boxed().shared()
        });
        Ok(StatusCode::ACCEPTED.into_response())
    }

    async fn compile(self: Arc<Self>, compilation: CompileRequest, wasm: Bytes) -> Result<(), String> {
        let code = {
            let _slot = self.compile_slot.acquire().await;
            timeout(COMPILE_TIMEOUT, compilation.target.compile(wasm))
                .await
                .map_err(|_| "compilation timed out")?
                .map_err(|error| error.to_string())?
        };
        blocking(move || {
            self.cache()?
                .put(&compilation.module, compilation.target.key(), &code)
                .map_err(|error| error.to_string())
        })
        .await
    }

    fn cache(&self) -> Result<CodeCache, String> {
        CodeCache::open(Some(&self.dir)).map_err(|error| error.to_string())
    }

    fn jobs(&self) -> std::sync::MutexGuard<'_, HashMap<(Digest, String), Job>> {
        self.jobs.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn blocking<T: Send + 'static>(
    task: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    spawn_blocking(task).await.map_err(|error| error.to_string())?
}

fn unprocessable(error: impl ToString) -> (StatusCode, String) {
    (StatusCode::UNPROCESSABLE_ENTITY, error.to_string())
}

fn internal(error: impl ToString) -> (StatusCode, String) {
    (StatusCode::INTERNAL_SERVER_ERROR, error.to_string())
}
