//! Prepares a container's program, settings and file system from its image and configuration.

use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use coracle_cri::runtime::v1::ContainerConfig;
use coracle_images::{Image, ImageInfo, ReadError};
use futures::future::try_join_all;

use super::{Container, NodeError, NodeRuntime, Sandbox};
use crate::dns;
use crate::files::{ContainerFs, Layout, Restrictions};
use crate::identity::Identity;
use crate::image::{self, ResolvedConfig};
use crate::mounts::{MountResolver, ephemeral_limit_bytes};
use crate::program::{Program, ProgramError, ProgramSource};
use crate::spec::{GuestSpec, SpecError, refuse_host_access};
use crate::spin::{self, SpinApp};
use crate::workload::Main;

/// How long CreateContainer waits for compilation before telling the caller to retry. Small programs finish
/// within it, and kubelets limit concurrent creations.
const COMPILE_WAIT_MAX: Duration = Duration::from_secs(3);

/// Everything needed to start a container.
pub(super) struct PreparedContainer {
    pub(super) image: Image,
    pub(super) main: Main,
    pub(super) spec: GuestSpec,
    pub(super) files: ContainerFs,
}

impl fmt::Debug for PreparedContainer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Prepared").field("spec", &self.spec).finish_non_exhaustive()
    }
}

impl NodeRuntime {
    /// Prepares container `id` from `image`, requested as `name`. Also returns the configuration with the
    /// image's defaults applied. Host files that it needs go next to the container's directory.
    pub(super) async fn prepare_container(
        &self,
        id: &str,
        image: &ImageInfo,
        name: &str,
        config: ContainerConfig,
        sandbox: &Sandbox,
    ) -> Result<(PreparedContainer, ContainerConfig), NodeError> {
        refuse_host_access(&config, self.allows_privileged)?;
        let unusable = |error: ReadError| program_error(name, Arc::new(error.into()));
        let found = self.images.image(image).map_err(unusable)?;
        let named = config.image.as_ref().map(|image| image.user_specified_image.as_str());
        let named = &named.filter(|named| !named.is_empty()).unwrap_or(name).to_owned();
        if let Some(app) = &found.spin {
            let mut spec = GuestSpec::new(&config, &sandbox.config)?;
            let app = spin::configure(app, &mut spec)?;
            let load = |source| self.load_program(named, source, sandbox);
            let programs = try_join_all(spin::sources(&app, &found)?.into_iter().map(load)).await?;
            let files = self.build_root_fs(id, &config, sandbox, &found)?;
            let main = Main::Spin(Arc::new(SpinApp::new(app, programs, &found, &spec, &files)?));
            return Ok((PreparedContainer { image: found, main, spec, files }, config));
        }
        let ResolvedConfig { source, config } = image::resolve_config(&found, config)?;
        // Clients exec into a built-in server as soon as it runs, and could time out while its toolbox is
        // compiled. An image with an entry point, such as pause, is not expected to have tools.
        let has_tools = image.builtin && found.run.entrypoint().is_none();
        if let Some(tools) = found.modules.first().filter(|first| has_tools && first.digest != source.module)
        {
            self.load_program(named, ProgramSource::new(tools.digest, ""), sandbox).await?;
        }
        let main = Main::Program(self.load_program(named, source, sandbox).await?);
        let spec = GuestSpec::new(&config, &sandbox.config)?;
        let files = self.build_root_fs(id, &config, sandbox, &found)?;
        Ok((PreparedContainer { image: found, main, spec, files }, config))
    }

    /// Loads a container's program. If compilation is slow, returns `NodeError::Compiling` so that the caller
    /// retries; the sandbox keeps the compilation alive meanwhile.
    async fn load_program(
        &self,
        image: &str,
        source: ProgramSource,
        sandbox: &Sandbox,
    ) -> Result<Arc<Program>, NodeError> {
        let compilation =
            self.host.get_or_load_program(&self.images, source.clone(), &sandbox.account.namespace);
        let (started_at, compilation) = sandbox.retain_compilation(&source, compilation);
        let Ok(result) = tokio::time::timeout_at(started_at + COMPILE_WAIT_MAX, compilation).await else {
            return Err(NodeError::Compiling(image.to_owned()));
        };
        sandbox.release_compilation(&source);
        result.map_err(|error| program_error(image, error))
    }

    /// Looks up an existing container's image; fails if it has been removed since.
    pub(super) fn image_of(&self, container: &Container) -> Result<ImageInfo, NodeError> {
        let found = self.images.resolve(&container.image_id);
        found.ok_or_else(|| NodeError::NoImage(container.image_ref.clone()))
    }

    fn build_root_fs(
        &self,
        id: &str,
        config: &ContainerConfig,
        sandbox: &Sandbox,
        image: &Image,
    ) -> Result<ContainerFs, SpecError> {
        let upper_dir = self.records.files_dir(id);
        let resolver = MountResolver {
            images: &self.images,
            volumes: &sandbox.volumes,
            upper_dir: &upper_dir,
            is_guest_writable: &|directory| self.is_guest_writable(directory),
        };
        let mut mounts = resolver.mount_points(config)?;
        if let Some(dns) = &sandbox.config.dns_config {
            mounts.extend(dns::resolv_conf_mount(dns, &mounts));
        }
        let security = config.linux.as_ref().and_then(|linux| linux.security_context.as_ref());
        let writable = !security.is_some_and(|security| security.readonly_rootfs);
        let sysctls = sandbox.config.linux.as_ref().map(|linux| &linux.sysctls);
        let restrictions = security.map(|security| Restrictions {
            masked: &security.masked_paths,
            read_only: &security.readonly_paths,
        });
        let Identity { credentials, image_owner } = Identity::new(config, image)?;
        let layout = Layout {
            image: image.root.clone(),
            upper_dir: &upper_dir,
            bytes_max: ephemeral_limit_bytes(config)?,
            writable,
            builtin: self.images.builtin_entries(&image.id),
            directories: &[&config.working_dir],
            mounts,
            restrictions: restrictions.unwrap_or_default(),
            sysctls: sysctls.cloned().unwrap_or_default(),
            sockets: sandbox.net().map(|net| net.socket_table()).unwrap_or_default(),
            volumes: Arc::clone(&sandbox.volumes),
            credentials,
            image_owner,
        };
        ContainerFs::new(layout)
            .map_err(|failed| SpecError::Mount { what: failed.target, problem: failed.code.to_string() })
    }

    /// Whether any running guest can write to a host directory.
    pub(super) fn is_guest_writable(&self, directory: &Path) -> bool {
        let containers = self.containers.read();
        let mut running = containers.values().filter_map(|container| container.workload());
        running.any(|workload| workload.files().can_write(directory))
    }
}

fn program_error(image: &str, source: Arc<ProgramError>) -> NodeError {
    NodeError::Program { image: image.to_owned(), source }
}
