//! The client side of remote compilation. Accepts only code that the cluster has signed for the requested
//! module.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use coracle_engine::remote::{
    PATH_PREFIX, REPOSITORY_HEADER, RemoteCompileError, RemoteCompiler, SIGNATURE_HEADER, WaitForTurn,
    target_name,
};
use coracle_images::{
    Blob, CompilationTarget, Digest, RegistryError, Source, SourceResponse, Store, download_code,
};
use coracle_pki::TrustBundle;
use coracle_pki::code::CompiledCode;
use coracle_util::fair::Turn;
use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _};
use http::{HeaderMap, Request, Response, StatusCode};
use http_body_util::{BodyDataStream, BodyExt as _, Limited};

/// Timeout for a response, including time spent queued behind other devices. It does not limit the download.
const WAIT_MAX: Duration = Duration::from_secs(10 * 60);
/// Upper bound of the random backoff after a 429.
const BACKOFF_MAX: Duration = Duration::from_secs(3);
/// Maximum size of compiled code.
const CODE_BYTES_MAX: u64 = 1 << 30;
/// Maximum size of other responses.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// A remote compiler backed by a server.
pub(crate) struct ServerCompiler {
    /// Authenticates as the node.
    pub(crate) client: kube::Client,
    /// The cluster's CAs.
    pub(crate) trust: Arc<TrustBundle>,
}

impl RemoteCompiler for ServerCompiler {
    fn compile<'a>(
        &'a self,
        images: &'a Store,
        module: Digest,
        target: &'a CompilationTarget,
        wait_for_turn: WaitForTurn<'a>,
    ) -> BoxFuture<'a, Result<(Vec<u8>, Turn), RemoteCompileError>> {
        async move {
            self.fetch(images, module, target, wait_for_turn)
                .await
                .map_err(|error| RemoteCompileError { reason: format!("{error:#}") })
        }
        .boxed()
    }
}

impl ServerCompiler {
    async fn fetch(
        &self,
        images: &Store,
        module: Digest,
        target: &CompilationTarget,
        wait_for_turn: WaitForTurn<'_>,
    ) -> Result<(Vec<u8>, Turn)> {
        let name = target_name(target);
        let source = CodeUrl { client: &self.client, path: format!("{PATH_PREFIX}{module}/{name}") };
        let description = self.wait_for_code(images, module, &source.path, wait_for_turn);
        let response = tokio::time::timeout(WAIT_MAX, description).await??;
        let signature =
            hex::decode(response.headers().get(SIGNATURE_HEADER).context("compiled code is not signed")?)?;
        let blob: Blob = serde_json::from_slice(response.body())?;
        ensure!(blob.size <= CODE_BYTES_MAX, "compiled code exceeds the limit of {CODE_BYTES_MAX} bytes");
        let turn = wait_for_turn().await;
        let code = download_code(images, module, target, &source, blob).await?;
        let compiled = CompiledCode { module: module.as_bytes(), target: &name, code: &code };
        ensure!(
            compiled.is_signature_valid(&signature, &self.trust.pem()),
            "compiled code is not signed by this cluster"
        );
        tracing::info!(%module, "downloaded compiled module from server");
        Ok((code, turn))
    }

    /// Has the server compile a module if necessary, and returns the description of its code.
    async fn wait_for_code(
        &self,
        images: &Store,
        module: Digest,
        path: &str,
        wait_for_turn: WaitForTurn<'_>,
    ) -> Result<Response<Vec<u8>>> {
        let mut is_sent = false;
        loop {
            let mut response = self.send(Request::get(path).body(Vec::new())?).await?;
            if response.status() == StatusCode::NOT_FOUND && !is_sent {
                response = self.submit(images, module, path, wait_for_turn).await?;
                is_sent = response.status() == StatusCode::ACCEPTED;
            }
            match response.status() {
                StatusCode::OK => return Ok(response),
                StatusCode::ACCEPTED => {}
                StatusCode::TOO_MANY_REQUESTS => {
                    tokio::time::sleep(BACKOFF_MAX.mul_f32(rand::random())).await
                }
                status => bail!("{status}: {}", String::from_utf8_lossy(response.body())),
            }
        }
    }

    /// Starts a compilation. Uploads the module only if the cluster registry lacks it.
    async fn submit(
        &self,
        images: &Store,
        module: Digest,
        path: &str,
        wait_for_turn: WaitForTurn<'_>,
    ) -> Result<Response<Vec<u8>>> {
        if let Some(repository) = images.cluster_repository_of(&module) {
            let response =
                self.send(Request::put(path).header(REPOSITORY_HEADER, repository).body(Vec::new())?).await?;
            if response.status() != StatusCode::NOT_FOUND {
                return Ok(response);
            }
        }
        let _turn = wait_for_turn().await;
        let images = images.clone();
        let wasm = tokio::task::spawn_blocking(move || images.module(&module)).await??;
        self.send(Request::put(path).body(wasm.to_vec())?).await
    }

    async fn send(&self, request: Request<Vec<u8>>) -> Result<Response<Vec<u8>>> {
        let (head, body) = self.client.send(request.map(Into::into)).await?.into_parts();
        let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await.map_err(|error| anyhow!(error))?;
        Ok(Response::from_parts(head, body.to_bytes().into()))
    }
}

/// The location of compiled code on a server.
struct CodeUrl<'a> {
    client: &'a kube::Client,
    path: String,
}

impl CodeUrl<'_> {
    async fn request(&self, headers: HeaderMap) -> Result<SourceResponse> {
        let mut request = Request::get(&self.path).body(kube::client::Body::empty())?;
        *request.headers_mut() = headers;
        let response = tokio::time::timeout(WAIT_MAX, self.client.send(request)).await??;
        ensure!(response.status().is_success(), "{}", response.status());
        Ok(response.map(|body| BodyDataStream::new(body.map_err(std::io::Error::other)).boxed()))
    }
}

impl Source for CodeUrl<'_> {
    fn host(&self) -> String {
        "the server".to_owned()
    }

    fn get(&self, headers: HeaderMap) -> BoxFuture<'_, Result<SourceResponse, RegistryError>> {
        Box::pin(async move {
            let response = self.request(headers).await;
            response.map_err(|error| RegistryError::Unreachable {
                host: self.host(),
                reason: format!("{error:#}"),
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use coracle_pki::Pki;
    use coracle_util::fair::Turns;

    use super::*;

    // Threat model: Remote compilation
    #[tokio::test]
    async fn accepts_only_code_signed_by_cluster() {
        let own = Pki::load_or_create(None).unwrap();
        let other = Pki::load_or_create(None).unwrap();
        let images = Store::open(None).unwrap();
        let module = Digest::of(b"module");
        let target = CompilationTarget { processor: "t".to_owned(), engine: module };
        let name = target_name(&target);
        let compiled = CompiledCode { module: module.as_bytes(), target: &name, code: b"code" };
        for (signer, is_accepted) in [(&own, true), (&other, false)] {
            let signature = hex::encode(compiled.sign(signer).unwrap());
            let server = tower::service_fn(move |request: Request<kube::client::Body>| {
                let blob = serde_json::to_vec(&Blob { digest: Digest::of(b"code"), size: 4 }).unwrap();
                let is_download = request.headers().contains_key("range");
                let code = kube::client::Body::from(if is_download { b"code".to_vec() } else { blob });
                std::future::ready(Response::builder().header(SIGNATURE_HEADER, &signature).body(code))
            });
            let server = ServerCompiler {
                client: kube::Client::new(server, "default"),
                trust: TrustBundle::new(own.ca_pem()).unwrap(),
            };
            let turns = Turns::new(1, 1);
            let wait_for_turn = || turns.wait("a").boxed();
            assert_eq!(server.compile(&images, module, &target, &wait_for_turn).await.is_ok(), is_accepted);
        }
    }

    #[tokio::test]
    async fn takes_no_turn_while_the_server_compiles() {
        let (polls, mut polled) = tokio::sync::mpsc::channel(1);
        let server = tower::service_fn(move |_: Request<kube::client::Body>| {
            let polls = polls.clone();
            async move {
                polls.send(()).await.unwrap();
                Response::builder().status(StatusCode::ACCEPTED).body(kube::client::Body::empty())
            }
        });
        let server = ServerCompiler {
            client: kube::Client::new(server, "default"),
            trust: TrustBundle::new(Pki::load_or_create(None).unwrap().ca_pem()).unwrap(),
        };
        let images = Store::open(None).unwrap();
        let module = Digest::of(b"module");
        let target = CompilationTarget { processor: "t".to_owned(), engine: module };
        let turns = Turns::new(1, 1);
        let wait_for_turn = || turns.wait("a").boxed();
        let other_module = async {
            polled.recv().await;
            assert!(turns.wait("a").now_or_never().is_some());
        };
        tokio::select! {
            _ = server.compile(&images, module, &target, &wait_for_turn) => panic!("the compilation has ended"),
            () = other_module => {}
        }
    }
}
