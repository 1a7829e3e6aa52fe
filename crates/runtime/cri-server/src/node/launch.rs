//! Resolves a container's image and mounts, and passes it to the backend.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use coracle_containers::backend::{CreatedContainer, Launch, MainSource, Pod, PodParts};
use coracle_containers::error::ContainerError;
use coracle_containers::mounts::{MountResolver, ResolvedMount, ResolvedSource};
use coracle_cri::runs::ENTRY;
use coracle_cri::runtime::v1::ContainerConfig;
use coracle_images::{Image, ImageInfo, ReadError, Root};
use coracle_pod_network::PodNet;
use coracle_wasi::files;
use coracle_wasi::image::GuestImage;
use coracle_wasi::spec::{NetworkAccess, SpecError, network_access, refuse_host_access};

use super::containers::log_path;
use super::{Container, NodeError, NodeRuntime, Sandbox};
use crate::image::{self, ResolvedConfig};

/// Everything needed to start a container.
pub(super) struct PreparedContainer {
    pub(super) created: Box<dyn CreatedContainer>,
    pub(super) paths: HostPaths,
}

/// The directories of the host that a container uses.
#[derive(Default)]
pub(super) struct HostPaths {
    /// Keeps the files of images on disk.
    images: Vec<Root>,
    writable: Vec<PathBuf>,
}

/// An image that containers can be created from. Its files stay on disk while this exists.
pub(super) struct LoadedImage {
    found: Image,
    guest: GuestImage,
    is_builtin: bool,
}

/// Whether the kubelet has marked a container as the runner of its pod.
pub(super) fn is_runner(config: &ContainerConfig) -> bool {
    let (name, value) = ENTRY;
    config.annotations.get(name).is_some_and(|entry| entry == value)
}

impl NodeRuntime {
    /// Prepares container `id` from `image`, requested as `name`. Also returns the configuration with the
    /// image's defaults applied. Host files that it needs go next to the container's directory.
    pub(super) async fn prepare_container(
        self: &Arc<Self>,
        id: &str,
        image: &ImageInfo,
        name: &str,
        config: ContainerConfig,
        sandbox: &Sandbox,
    ) -> Result<(PreparedContainer, ContainerConfig), NodeError> {
        refuse_host_access(&config, self.allows_privileged)?;

        // A worker can use neither the image store nor host paths, so the node resolves both for it.
        let image = self.load_image(image, name, &config)?;
        let mounts = self.resolve_mounts(id, &config, sandbox)?;
        let paths = HostPaths::new(&image, &mounts);

        let launch = self.new_launch(id, &image, config, mounts, sandbox)?;
        let config = launch.config.clone();
        let created = self.create_guest(launch, sandbox).await?;
        Ok((PreparedContainer { created, paths }, config))
    }

    /// Opens an image. Messages call it `name`, unless `config` has the name that the user specified.
    pub(super) fn load_image(
        &self,
        image: &ImageInfo,
        name: &str,
        config: &ContainerConfig,
    ) -> Result<LoadedImage, NodeError> {
        let found = self.images.image(image).map_err(|error| unusable(name, error))?;
        let named = config.image.as_ref().map(|image| image.user_specified_image.as_str());
        let guest = self.guest_image(&found, named.filter(|named| !named.is_empty()).unwrap_or(name))?;
        Ok(LoadedImage { found, guest, is_builtin: image.builtin })
    }

    /// Selects the program of container `id`, and applies the image's defaults.
    pub(super) fn new_launch(
        &self,
        id: &str,
        image: &LoadedImage,
        config: ContainerConfig,
        mounts: Vec<ResolvedMount>,
        sandbox: &Sandbox,
    ) -> Result<Launch, NodeError> {
        let found = &image.found;
        let (main, config) = match &found.spin {
            Some(manifest) => {
                let manifest =
                    self.images.module(manifest).map_err(|error| unusable(&image.guest.name, error))?;
                (MainSource::Spin(manifest.into()), config)
            }
            None => {
                let ResolvedConfig { source, config } = image::resolve_config(found, config)?;
                // Clients exec into a built-in server as soon as it runs, and could time out while its toolbox is
                // compiled. An image with an entry point, such as pause, is not expected to have tools.
                let has_tools = image.is_builtin && found.run.entrypoint().is_none();
                let first = found.modules.first().map(|module| module.digest);
                let tools = first.filter(|first| has_tools && *first != source.module);
                (MainSource::Program { source, tools }, config)
            }
        };

        Ok(Launch {
            image: image.guest.clone(),
            main,
            mounts,
            upper_dir: self.records.files_dir(id),
            log_path: log_path(&sandbox.config, Some(&config)),
            ca_bundle: files::node_ca_bundle(),
            config,
            run: None,
        })
    }

    /// Creates a container in the sandbox's pod, with the network that the pod may use.
    pub(super) async fn create_guest(
        self: &Arc<Self>,
        launch: Launch,
        sandbox: &Sandbox,
    ) -> Result<Box<dyn CreatedContainer>, NodeError> {
        let net = match network_access(&sandbox.config)? {
            NetworkAccess::Pod => sandbox.net()?,
            NetworkAccess::Hosts(hosts) => sandbox.net()?.with_allowed_hosts(hosts),
            NetworkAccess::None => PodNet::isolated()?,
        };
        let net = net.with_traffic_counter(Arc::clone(&sandbox.account.traffic)).for_container();
        Ok(sandbox.pod(|| self.new_pod(sandbox))?.create(launch, net).await?)
    }

    fn guest_image(&self, image: &Image, name: &str) -> Result<GuestImage, SpecError> {
        let root = image.root.as_ref().map(|root| root.path().canonicalize()).transpose();
        let builtin = self.images.builtin_entries(&image.id).iter();
        Ok(GuestImage {
            id: image.id,
            name: name.to_owned(),
            modules: image.modules.clone(),
            is_root_owned: image
                .run
                .labels()
                .as_ref()
                .is_some_and(|labels| labels.contains_key(coracle_images::ROOT_OWNED_LABEL)),
            user: image.run.user().clone().unwrap_or_default(),
            root: root
                .map_err(|error| SpecError::Mount { what: name.to_owned(), problem: error.to_string() })?,
            builtin: builtin.map(|entry| (entry.path.to_owned(), entry.text.map(str::to_owned))).collect(),
        })
    }

    fn new_pod(self: &Arc<Self>, sandbox: &Sandbox) -> Arc<dyn Pod> {
        let node = Arc::downgrade(self);
        let id = sandbox.id.clone();
        // The kubelet then creates a new sandbox, in which the init containers fill the volumes again.
        let stop_sandbox = move || {
            let (Some(node), id) = (node.upgrade(), id.clone()) else { return };
            tokio::spawn(async move {
                if let Err(error) = node.stop_sandbox(&id).await {
                    tracing::warn!(sandbox = %id, %error, "failed to stop a sandbox that has lost its volumes");
                }
            });
        };
        Arc::clone(&self.backend).new_pod(PodParts {
            config: sandbox.config.clone(),
            account: Arc::clone(&sandbox.account),
            code: self.compilations.loader(&self.images, &sandbox.account.namespace),
            cluster: self.cluster.clone(),
            on_volumes_lost: Box::new(stop_sandbox),
        })
    }

    /// Looks up an image. One that is corrupt beyond repair counts as absent, so that it is pulled again.
    pub(crate) async fn resolve_intact(&self, name: &str) -> Option<ImageInfo> {
        let store = self.images.clone();
        let image = store.resolve(name)?;
        if store.is_verified(&image) {
            return Some(image);
        }
        // Fails only on a panic or at shutdown.
        let _ = tokio::task::spawn_blocking(move || coracle_images::verify(&store, &image)).await;
        self.images.resolve(name)
    }

    /// Looks up an existing container's image; fails if it has been removed since.
    pub(super) fn image_of(&self, container: &Container) -> Result<ImageInfo, NodeError> {
        let found = self.images.resolve(&container.image_id);
        found.ok_or_else(|| NodeError::NoImage(container.image_ref.clone()))
    }

    pub(super) fn resolve_mounts(
        &self,
        id: &str,
        config: &ContainerConfig,
        sandbox: &Sandbox,
    ) -> Result<Vec<ResolvedMount>, SpecError> {
        let resolver = MountResolver {
            images: &self.images,
            namespace: &sandbox.account.namespace,
            upper_dir: &self.records.files_dir(id),
            is_guest_writable: &|directory| self.is_guest_writable(directory),
        };
        resolver.mount_points(config)
    }

    /// Whether any running guest can write to a host directory.
    fn is_guest_writable(&self, directory: &Path) -> bool {
        let can_write = |paths: &HostPaths| paths.writable.iter().any(|root| directory.starts_with(root));
        self.containers.read().values().any(|container| can_write(&container.paths.lock()))
    }
}

impl HostPaths {
    pub(super) fn new(image: &LoadedImage, mounts: &[ResolvedMount]) -> Self {
        let mut paths = Self { images: image.found.root.iter().cloned().collect(), writable: Vec::new() };
        for mount in mounts {
            match &mount.source {
                ResolvedSource::Image { lock, .. } => paths.images.extend(lock.clone()),
                ResolvedSource::Directory(path) if mount.writable => paths.writable.push(path.clone()),
                _ => {}
            }
        }
        paths
    }
}

fn unusable(image: &str, error: ReadError) -> ContainerError {
    ContainerError::Program { image: image.to_owned(), source: Arc::new(error.into()) }
}
