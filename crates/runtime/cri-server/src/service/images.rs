//! `runtime.v1.ImageService` over the node's image store.

use std::collections::HashMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use coracle_cri::runtime::v1 as cri;
use coracle_cri::runtime::v1::image_service_server::ImageService;
use coracle_cri::{CHARGED_TO, COMPILE_FOR, IMAGE_VOLUME, PRIVATE_IMAGE};
use coracle_engine::ProgramError;
use coracle_engine::code::CodeLoader;
use coracle_images::{
    Credentials, Digest, ImageInfo, PullError, Purpose, Reference, RegistryError, RemoveError,
};
use coracle_wasi::program::ProgramSource;
use tonic::{Request, Response, Status};

use super::{Cri, ResponseStream, stream_chunks, with_causes};
use crate::node::now_ns;

/// `ImageSpec` annotation: the namespace of the pod that an ImageStatus call is for. CRI has no field for this.
const POD_NAMESPACE: &str = "io.kubernetes.pod.namespace";

impl Cri {
    fn images(&self, filter: Option<cri::ImageFilter>) -> Vec<cri::Image> {
        let store = &self.node.images;
        let requested = filter.and_then(|filter| filter.image).unwrap_or_default().image;
        let found = match requested.as_str() {
            "" => store.list(),
            name => store.resolve(name).into_iter().collect(),
        };
        let with_owner = |image: ImageInfo| {
            let spec = store.owner(&image).map(|namespace| cri::ImageSpec {
                image: image.id.to_string(),
                annotations: [(CHARGED_TO.to_owned(), namespace)].into(),
                ..cri::ImageSpec::default()
            });
            cri::Image { spec, ..self.to_cri_image(image) }
        };
        found.into_iter().map(with_owner).collect()
    }
}

#[tonic::async_trait]
impl ImageService for Cri {
    type StreamImagesStream = ResponseStream<cri::StreamImagesResponse>;

    async fn list_images(
        &self,
        request: Request<cri::ListImagesRequest>,
    ) -> Result<Response<cri::ListImagesResponse>, Status> {
        let images = self.images(request.into_inner().filter);
        Ok(Response::new(cri::ListImagesResponse { images }))
    }

    async fn stream_images(
        &self,
        request: Request<cri::StreamImagesRequest>,
    ) -> Result<Response<ResponseStream<cri::StreamImagesResponse>>, Status> {
        let images = self.images(request.into_inner().filter);
        Ok(Response::new(stream_chunks(images, |images| cri::StreamImagesResponse { images })))
    }

    async fn image_status(
        &self,
        request: Request<cri::ImageStatusRequest>,
    ) -> Result<Response<cri::ImageStatusResponse>, Status> {
        let request = request.into_inner();
        let namespace =
            request.image.as_ref().and_then(|image| image.annotations.get(POD_NAMESPACE)).cloned();
        let compile_for =
            request.image.as_ref().and_then(|image| image.annotations.get(COMPILE_FOR)).cloned();
        let name = image_name(request.image)?;
        let mut found = self.node.resolve_intact(&name).await;
        let mut spec = None;
        if let Some(namespace) = namespace {
            found = self.node.images.resolve_for(&name, &namespace);
            spec = self.node.images.is_private(&name).then(|| cri::ImageSpec {
                image: name.clone(),
                annotations: [(PRIVATE_IMAGE.to_owned(), "true".to_owned())].into(),
                ..cri::ImageSpec::default()
            });
        }
        if let (Some(image), Some(namespace)) = (&found, &compile_for) {
            Box::pin(self.compile(image, namespace)).await?;
        }
        let info = found.as_ref().filter(|_| request.verbose).map(|image| self.verbose_info(image));
        Ok(Response::new(cri::ImageStatusResponse {
            image: found.map(|image| cri::Image { spec, ..self.to_cri_image(image) }),
            info: info.unwrap_or_default(),
        }))
    }

    async fn pull_image(
        &self,
        request: Request<cri::PullImageRequest>,
    ) -> Result<Response<cri::PullImageResponse>, Status> {
        let request = request.into_inner();
        let is_volume =
            request.image.as_ref().is_some_and(|image| image.annotations.contains_key(IMAGE_VOLUME));
        let name = image_name(request.image)?;
        let pod = request.sandbox_config.as_ref().and_then(|config| config.metadata.as_ref());
        if let Some(pod) = pod {
            let allowed = self.node.images.check_pull(&name, &pod.namespace);
            allowed.map_err(|error| Status::permission_denied(error.to_string()))?;
        }
        let credentials = credentials(request.auth.unwrap_or_default(), &name)?;
        let purpose = if is_volume { Purpose::Files } else { Purpose::Run };
        self.node.resolve_intact(&name).await;
        let namespace = pod.map_or("", |pod| &pod.namespace);
        let pulled = self.node.puller.pull_for(namespace, &name, &credentials, purpose).await;
        let image = pulled.map_err(|error| pull_status(&error))?;
        self.precompile(&image, request.sandbox_config.as_ref());
        Ok(Response::new(cri::PullImageResponse { image_ref: image.id.to_string() }))
    }

    async fn remove_image(
        &self,
        request: Request<cri::RemoveImageRequest>,
    ) -> Result<Response<cri::RemoveImageResponse>, Status> {
        let name = image_name(request.into_inner().image)?;
        if let Some(image) = self.node.images.resolve(&name) {
            let id = image.id.to_string();
            let is_image =
                |name: &str| self.node.images.resolve(name).is_some_and(|found| found.id == image.id);
            // The files of a mounted image would stay on disk, without counting against any namespace.
            let user = self.node.containers().into_iter().find(|container| {
                !container.has_ended()
                    && (container.image_id == id
                        || mounted_images(&container.config).any(is_image)
                        || self.node.image_of_runs(&container.id).as_deref().is_some_and(is_image))
            });
            if let Some(user) = user {
                let message = format!("image {name} is in use by container {}", user.id);
                return Err(Status::failed_precondition(message));
            }
        }
        let removed = self.node.images.remove(&name);
        removed.map_err(|error| match error {
            RemoveError::Builtin(_) => Status::failed_precondition(error.to_string()),
            RemoveError::Open(error) => Status::internal(with_causes(&error)),
        })?;
        Ok(Response::new(cri::RemoveImageResponse {}))
    }

    async fn image_fs_info(
        &self,
        _: Request<cri::ImageFsInfoRequest>,
    ) -> Result<Response<cri::ImageFsInfoResponse>, Status> {
        let store = &self.node.images;
        let measured = store.clone();
        let usage = tokio::task::spawn_blocking(move || measured.usage()).await;
        let usage = usage.map_err(|error| Status::internal(error.to_string()))?;
        // An in-memory store has no file system; report the state directory's instead.
        let mountpoint = store.dir().unwrap_or(&self.state_dir).display().to_string();
        let filesystem = cri::FilesystemUsage {
            timestamp: now_ns(),
            fs_id: Some(cri::FilesystemIdentifier { mountpoint }),
            used_bytes: Some(cri::UInt64Value { value: usage.bytes }),
            inodes_used: Some(cri::UInt64Value { value: usage.inodes }),
        };
        Ok(Response::new(cri::ImageFsInfoResponse {
            image_filesystems: vec![filesystem.clone()],
            container_filesystems: vec![filesystem],
        }))
    }
}

impl Cri {
    /// Starts compiling the image's default program, if it can be determined. The compilation is tied to the
    /// sandbox that the pull was for, if any.
    fn precompile(&self, image: &ImageInfo, sandbox: Option<&cri::PodSandboxConfig>) {
        let Ok(image) = self.node.images.image(image) else { return };
        let mut words = image.run.entrypoint().iter().chain(image.run.cmd()).flatten();
        let command = words.next().cloned().unwrap_or_default();
        let working_dir = image.run.working_dir().as_deref().unwrap_or_default();
        let program = image.resolve_command(&command, coracle_images::PATH_DEFAULT, working_dir);
        let Ok(source) = program.map(|module| ProgramSource::new(module.digest, &command)) else { return };
        let namespace =
            sandbox.and_then(|config| config.metadata.as_ref()).map_or("", |metadata| &metadata.namespace);
        let code = self.node.compilations.loader(&self.node.images, namespace);
        let Some(program) = self.node.backend.precompile(code, source) else { return };
        match sandbox.map(|config| self.node.sandbox_of(config)) {
            Some(Some(sandbox)) => sandbox.retain_compilation(program),
            // The pod has been deleted, so nothing needs the code.
            Some(None) => drop(program),
            // Errors are reported when a container is created.
            None => drop(tokio::spawn(program)),
        }
    }

    /// Compiles an image's modules into the code cache.
    async fn compile(&self, info: &ImageInfo, namespace: &str) -> Result<(), Status> {
        let image = self.node.images.image(info).map_err(|error| Status::internal(error.to_string()))?;
        let code = self.node.compilations.loader(&self.node.images, namespace);
        // Other images can contain modules that never run.
        let needs_all = image.spin.is_some() || image.modules.len() == 1;
        for module in &image.modules {
            // Join the compilation that the pull has started.
            let source = ProgramSource::new(module.digest, "");
            let Some(compilation) = self.node.backend.precompile(code.clone(), source) else { continue };
            compilation.await;
            if needs_all {
                let (_, is_cached) =
                    code.load(module.digest).await.map_err(|error| compile_status(&error))?;
                if !is_cached {
                    self.check_cached(&code, module.digest).await?;
                }
            }
        }
        Ok(())
    }

    /// Fails if code that was just compiled is not in the cache. A small device may be unable to compile it offline.
    async fn check_cached(&self, code: &CodeLoader, module: Digest) -> Result<(), Status> {
        let code = code.clone();
        let is_cached = tokio::task::spawn_blocking(move || code.cached(module).is_some()).await;
        let is_cached = is_cached.map_err(|error| Status::internal(error.to_string()))?;
        if is_cached || self.node.images.code_cache().dir().is_none() {
            return Ok(());
        }
        Err(Status::resource_exhausted("not enough disk space for the compiled code"))
    }

    /// Converts an image to its CRI message. A `USER` name is not resolved: that needs the image's files.
    fn to_cri_image(&self, image: ImageInfo) -> cri::Image {
        let user = self
            .node
            .images
            .image(&image)
            .ok()
            .and_then(|image| image.run.user().clone())
            .unwrap_or_default();
        let user = user.split(':').next().unwrap_or_default();
        let uid: Option<i64> = user.parse().ok();
        cri::Image {
            id: image.id.to_string(),
            repo_tags: image.repo_tags,
            repo_digests: image.repo_digests,
            size: image.size,
            username: if uid.is_none() { user.to_owned() } else { String::new() },
            uid: uid.map(|value| cri::Int64Value { value }),
            spec: None,
            pinned: image.builtin,
        }
    }

    /// The verbose `info` shown by `crictl inspecti`.
    fn verbose_info(&self, image: &ImageInfo) -> HashMap<String, String> {
        let Ok(image) = self.node.images.image(image) else { return HashMap::new() };
        let mut fields = HashMap::new();
        let modules: Vec<_> = image
            .modules
            .iter()
            .map(|module| serde_json::json!({"path": module.path, "digest": module.digest}))
            .collect();
        let info = serde_json::json!({
            "platform": image.platform, "config": image.run, "modules": modules,
        });
        fields.insert("info".to_owned(), info.to_string());
        fields
    }
}

/// Converts the kubelet's pull credentials. `auth` is base64 of `name:password`, as in Docker's config.
fn credentials(auth: cri::AuthConfig, image: &str) -> Result<Credentials, Status> {
    if !matches_registry(&auth.server_address, image) {
        return Ok(Credentials::default());
    }
    let mut username = auth.username;
    let mut password = auth.password;
    if username.is_empty() && password.is_empty() && !auth.auth.is_empty() {
        let decoded = STANDARD.decode(auth.auth.trim()).ok().and_then(|pair| String::from_utf8(pair).ok());
        let pair = decoded.as_deref().and_then(|pair| pair.split_once(':'));
        let (name, secret) = pair.ok_or_else(|| {
            Status::invalid_argument(
                "invalid auth field in credentials: expected base64-encoded username:password",
            )
        })?;
        username = name.to_owned();
        password = secret.trim_end_matches('\0').to_owned();
    }
    let identity_token = auth.identity_token;
    let registry_token = auth.registry_token;
    Ok(Credentials { username, password, identity_token, registry_token })
}

/// Whether `server` is the image's registry. An empty `server` matches any.
fn matches_registry(server: &str, image: &str) -> bool {
    let host =
        server.split_once("://").map_or(server, |(_, rest)| rest).split('/').next().unwrap_or_default();
    let host = if matches!(host, "index.docker.io" | "registry-1.docker.io") { "docker.io" } else { host };
    host.is_empty() || image.parse::<Reference>().is_ok_and(|image| image.domain() == host)
}

/// Maps a pull error to a status. The code shows whether a retry can help. Kubernetes' kubelet uses the prefixes
/// instead (cri-api's `errors` package).
fn pull_status(error: &PullError) -> Status {
    let text = error.with_causes();
    match error {
        PullError::Name(_) => Status::invalid_argument(format!("InvalidImageName: {text}")),
        PullError::Signature(_) => Status::failed_precondition(format!("SignatureValidationFailed: {text}")),
        PullError::Registry(error) if error.is_transient() => {
            Status::unavailable(format!("RegistryUnavailable: {text}"))
        }
        PullError::Registry(RegistryError::NotFound { .. }) => Status::not_found(text),
        PullError::Registry(RegistryError::Unauthorized { .. }) => Status::permission_denied(text),
        // A captive portal or a bad link can cause these.
        PullError::Registry(RegistryError::Invalid { .. }) | PullError::Corrupt { .. } => {
            Status::data_loss(text)
        }
        _ if error.is_out_of_space() => Status::resource_exhausted(text),
        PullError::Store(_) | PullError::Space(_) | PullError::Removed | PullError::Aborted(_) => {
            Status::internal(text)
        }
        _ => Status::failed_precondition(text),
    }
}

/// Maps a compilation error to a status, whose code shows whether the node or the module is at fault.
fn compile_status(error: &ProgramError) -> Status {
    match error {
        ProgramError::Interrupted(_)
        | ProgramError::OutOfMemory(_)
        | ProgramError::Node(_)
        | ProgramError::Read(_) => Status::internal(error.to_string()),
        _ => Status::failed_precondition(error.to_string()),
    }
}

/// The images that a container has as volumes.
fn mounted_images(config: &cri::ContainerConfig) -> impl Iterator<Item = &str> {
    config.mounts.iter().filter_map(|mount| mount.image.as_ref()).map(|spec| spec.image.as_str())
}

fn image_name(image: Option<cri::ImageSpec>) -> Result<String, Status> {
    let name = image.unwrap_or_default().image;
    if name.is_empty() {
        return Err(Status::invalid_argument("InvalidImageName: no image specified"));
    }
    Ok(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_errors_are_reported_as_an_unavailable_registry() {
        for (code, expected) in [(503, true), (429, true), (400, false)] {
            let error = RegistryError::Refused { host: "a.io".to_owned(), code, reason: String::new() };
            assert_eq!(
                pull_status(&error.into()).message().starts_with("RegistryUnavailable"),
                expected,
                "{code}"
            );
        }
    }

    #[test]
    fn only_defects_of_the_image_are_failed_preconditions() {
        let portal = RegistryError::Invalid { host: "a.io".to_owned(), problem: String::new() };
        for (error, expected) in
            [(PullError::NoModule, true), (PullError::Removed, false), (portal.into(), false)]
        {
            assert_eq!(pull_status(&error).code() == tonic::Code::FailedPrecondition, expected, "{error}");
        }
    }

    #[test]
    fn image_volumes_are_among_the_images_of_a_container() {
        let image = Some(cri::ImageSpec { image: "files".to_owned(), ..Default::default() });
        let mounts = vec![cri::Mount::default(), cri::Mount { image, ..Default::default() }];
        let config = cri::ContainerConfig { mounts, ..Default::default() };
        assert_eq!(mounted_images(&config).collect::<Vec<_>>(), ["files"]);
    }

    #[test]
    fn credentials_are_scoped_to_their_registry() {
        let auth = |server: &str| cri::AuthConfig {
            auth: "bWU6c2VjcmV0".to_owned(),
            server_address: server.to_owned(),
            ..Default::default()
        };
        let me = Credentials::basic("me", "secret");
        for (server, image, given) in [
            ("", "a.io/x", true),
            ("https://a.io:5000/v1/", "a.io:5000/x", true),
            ("a.io", "b.io/x", false),
            ("https://index.docker.io/v1/", "busybox", true),
        ] {
            let found = credentials(auth(server), image).unwrap();
            assert_eq!(found == me, given, "{server} {image}");
        }
        let odd = cri::AuthConfig { auth: "?".to_owned(), ..Default::default() };
        assert!(credentials(odd, "x").is_err());
    }
}
