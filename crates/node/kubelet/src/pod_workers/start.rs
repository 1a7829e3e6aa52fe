//! Creates and starts containers. Images are pulled in `image`.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use coracle_client::events::Type;
use coracle_cri::HOST_COMMAND_RULE;
use coracle_cri::runtime::v1::ContainerConfig;
use coracle_image_rules::Action;
use coracle_objects::pod::reason;
use k8s_openapi::api::core::v1::{Container, PodSpec};

use super::execute::SyncContext;
use super::pinned_sources;
use super::refresh::refresh_container;
use super::simulation::{self, Check};
use super::stop::stop_containers;
use super::worker::PodState;
use super::{PodWorkers, image, image_rules, sandbox};
use crate::config::Config;
use crate::convert::{self, ContainerInput};
use crate::cri::{CallError, Runtime};
use crate::objects::FetchError;
use crate::plan::backoff::ImageFault;
use crate::plan::env::{EnvInput, environment, expand_all, visible_services};
use crate::plan::field::Addresses;
use crate::plan::service_env;
use crate::plan::sources::env_references;
use crate::plan::{ContainerPhase, Sandbox, Stop, admission};
use crate::pods::PodEntry;
use crate::volumes::{self, MountError, MountInput, Mounts};
use crate::{checkpoint, hooks, hosts_file, identity, security, termination_message};

/// Timeout of a `postStart` hook. Kubernetes has none; deleting the pod interrupts the hook.
const POST_START_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

/// How long to wait for the Service informer to sync. After that the container starts with its checkpointed Service
/// environment variables, if any.
const SERVICE_SYNC_TIMEOUT: Duration = Duration::from_secs(10);

/// Stands for the pod's IP in an environment that is checkpointed before the pod has a sandbox.
const POD_IP_PLACEHOLDER: &str = "<coracle.dev/pod-ip>";

/// A failure to start a container, with the reason and message for its waiting state.
#[derive(Debug)]
pub(super) struct StartError {
    pub(super) reason: &'static str,
    pub(super) message: String,
    /// The unavailable image, if it belongs to an image volume.
    pub(super) volume_image: Option<String>,
    /// What prevents the pull or the compilation, if that is known.
    pub(super) image_fault: Option<ImageFault>,
}

impl StartError {
    pub(super) fn new(reason: &'static str, message: impl Into<String>) -> Self {
        Self { reason, message: message.into(), volume_image: None, image_fault: None }
    }

    pub(super) fn invalid_image(reason: &'static str, message: String) -> Self {
        Self { image_fault: Some(ImageFault::Invalid), ..Self::new(reason, message) }
    }
}

/// Compiles a container's image and checkpoints its configuration.
pub(super) async fn prepare(
    workers: &PodWorkers,
    entry: &PodEntry,
    state: &mut PodState,
    name: &str,
    sync_context: &SyncContext,
) -> Result<(), StartError> {
    let (spec, container) = find_specs(state, name)?;
    let class = spec.runtime_class_name.as_deref();
    sandbox::runtime_handler(workers, &entry.id.uid, class).await.map_err(config_error)?;
    // Init containers have yet to write the files that variables are read from.
    let reads_files = container
        .env
        .iter()
        .flatten()
        .any(|variable| variable.value_from.as_ref().is_some_and(|from| from.file_key_ref.is_some()));
    if !reads_files && state.rules.simulation(name).is_none() {
        let ips = vec![POD_IP_PLACEHOLDER.to_owned()];
        let planned =
            Sandbox { id: String::new(), attempt: 0, ready: false, created_at: state.clock.now(), ips };
        make_environment(workers, entry, state, &planned, container, 0).await?;
    }
    image::compile(workers, entry, name, sync_context).await?;
    state.memory.failures.remove(name);
    state.memory.prepared.insert(name.to_owned());
    Ok(())
}

/// Creates the container in the pod's sandbox.
pub(super) async fn create(
    workers: &PodWorkers,
    entry: &PodEntry,
    state: &PodState,
    name: &str,
    attempt: u32,
    sync_context: &mut SyncContext,
) -> Result<(), StartError> {
    let (spec, container) = find_specs(state, name)?;
    let simulation = state.rules.simulation(name);
    if let Some(reason) = admission::non_root_violation(&state.pod, container) {
        match simulation {
            None => return Err(config_error(reason)),
            Some(options) if options.check_user => return Err(config_error(Check::User.explain(reason))),
            Some(_) => {}
        }
    }
    if admission::depends_on_image_user(&state.pod, container)
        && let Some(image) = sync_context.images.get(name)
    {
        let image = workers.runtime.image_status(image).await.map_err(config_error)?.unwrap_or_default();
        let uid = image.uid.map(|uid| uid.value);
        if let Some(reason) = admission::image_user_violation(&state.pod, container, uid, &image.username) {
            return Err(config_error(reason));
        }
    }
    let sandbox = ready_sandbox(state)?;
    let mut environment = match simulation {
        Some(options) if !options.check_references => Vec::new(),
        Some(_) => {
            let made = make_environment(workers, entry, state, sandbox, container, attempt).await;
            made.map_err(|error| config_error(Check::References.explain(error.message)))?
        }
        None => make_environment(workers, entry, state, sandbox, container, attempt).await?,
    };
    for (_, value) in environment.iter_mut().filter(|(_, value)| value.contains(POD_IP_PLACEHOLDER)) {
        *value = value.replace(POD_IP_PLACEHOLDER, sandbox.ips.first().map_or("", String::as_str));
    }
    let mut mounts = Mounts::default();
    let mut managed_files = Vec::new();
    let input = MountInput {
        uid: &entry.id.uid,
        pod: &state.pod,
        environment: &environment,
        images: &sync_context.volumes,
    };
    if let Some(options) = simulation {
        if let Some(message) = simulation::failure(&workers.config, options, spec, container, &input) {
            return Err(config_error(message));
        }
    } else if workers.config.is_real_node() {
        mounts = volumes::mounts(&workers.config, spec, container, &input).map_err(mount_error)?;
        if mounts.limits.has_claims() {
            let bytes = measure_claims(&workers.config, &entry.id.namespace).await;
            let failed = |error| config_error(format!("failed to measure the namespace's claims: {error}"));
            mounts.limits.set_namespace_bytes(bytes.map_err(failed)?);
        }
        let stores = volumes::node_stores::mount(&workers.config.state_dir, &state.pod.metadata);
        if let Some(stores) = stores.map_err(config_error)? {
            mounts.limits.add_node_stores(&stores.container_path, &stores.host_path);
            mounts.list.push(stores);
        }
        let message = termination_message::create_mount(&workers.config, &entry.id.uid, container, attempt);
        managed_files.extend(message.map_err(config_error)?);
        let facts = workers.node.facts();
        let addresses = sandbox.pod_ips(Some(spec), &facts);
        let hosts = hosts_file::write_and_mount(&workers.config, &entry.id, &state.pod, container, addresses);
        managed_files.extend(hosts.map_err(config_error)?);
        for file in &managed_files {
            mounts.limits.add_ephemeral(&file.container_path, file.host_path.as_ref(), None);
        }
    }
    let expanded = |list: &Option<Vec<String>>| {
        let texts = expand_all(list.as_deref().unwrap_or_default(), &environment);
        texts.map_err(config_error)
    };
    let image_mounts = mounts.list.iter().filter(|mount| mount.image.is_some()).count();
    let input = ContainerInput {
        attempt,
        image_ref: sync_context.images.remove(name).unwrap_or_default(),
        command: expanded(&container.command)?,
        args: expanded(&container.args)?,
        mounts: mounts.list,
        managed_files,
        environment,
    };
    let mut config = convert::container_config(&entry.id, spec, container, input);
    config.annotations.extend(convert::runner_annotation(&state.pod, name));
    config.annotations.extend(mounts.annotations);
    config.annotations.extend(mounts.limits.into_annotation());
    if let Some(resources) = config.linux.as_mut().and_then(|linux| linux.resources.as_mut()) {
        resources.oom_score_adj = convert::oom_score_adj(&state.pod);
    }
    config.devices = crate::devices::for_container(&workers.config.settings.devices, container);
    match state.rules.of(name).map(|rule| (rule, &rule.action)) {
        Some((rule, Action::Simulate(_))) => {
            let recorded =
                image_rules::record_simulation(&workers.config, &entry.id, container, attempt, rule);
            recorded.map_err(|error| config_error(format!("failed to record the simulation: {error}")))?;
        }
        Some((rule, Action::HostCommand(_))) => {
            config.annotations.insert(HOST_COMMAND_RULE.to_owned(), rule.index.to_string());
        }
        None | Some((_, Action::Substitute(_))) => default_user(&workers.runtime, &mut config).await?,
    }
    let sandbox_config =
        convert::sandbox_config(&workers.config, &entry.id, &state.pod, spec, sandbox.attempt);
    let sandbox_id = sandbox.id.clone();
    let created =
        workers.runtime.create_container(&sandbox_id, config, sandbox_config, simulation.is_some()).await;
    if let Some(metrics) = &workers.node.metrics
        && !created.as_ref().is_err_and(CallError::is_compiling)
    {
        metrics.record_image_mounts(image_mounts, created.is_err());
    }
    let id = created.map_err(|e| {
        let reason = if e.is_compiling() { reason::COMPILING } else { reason::CREATE_CONTAINER_ERROR };
        StartError::new(reason, e.to_string())
    })?;
    workers.events.pod_event(&entry.id, state.field_path(name), Type::Normal, "Created", "Container created");
    sync_context.created.insert(name.to_owned(), id);
    Ok(())
}

/// Defaults the user to the image's if the container sets only a group.
async fn default_user(runtime: &Runtime, config: &mut ContainerConfig) -> Result<(), StartError> {
    let context = config.linux.as_mut().and_then(|linux| linux.security_context.as_mut());
    let (Some(context), Some(image)) =
        (context.filter(|context| security::lacks_user(context)), &config.image)
    else {
        return Ok(());
    };
    let found = runtime.image_status(&image.image).await.map_err(config_error)?;
    let found = found.ok_or_else(|| config_error(format!("image {} not found", image.image)))?;
    security::set_image_user(context, found);
    Ok(())
}

fn mount_error(error: MountError) -> StartError {
    match error {
        MountError::Missing { .. } => StartError::new(reason::VOLUME_MISSING, error.to_string()),
        _ => config_error(error),
    }
}

/// An outage is not reported as a configuration error, because that reason fails an application's release.
fn fetch_error(error: &FetchError) -> StartError {
    if error.is_outage() {
        StartError::new(reason::CONTAINER_CREATING, error.to_string())
    } else {
        config_error(error)
    }
}

fn config_error(cause: impl ToString) -> StartError {
    StartError::new(reason::CREATE_CONTAINER_CONFIG_ERROR, cause.to_string())
}

/// Starts the container just created and records its status.
pub(super) async fn start(
    workers: &PodWorkers,
    entry: &PodEntry,
    state: &mut PodState,
    name: &str,
    sync_context: &mut SyncContext,
) -> Result<(), StartError> {
    let run_error = |e: &dyn ToString| StartError::new(reason::RUN_CONTAINER_ERROR, e.to_string());
    let sandbox_id = ready_sandbox(state)?.id.clone();
    let Some(id) = sync_context.created.remove(name) else {
        return Err(run_error(&"the container was not created"));
    };
    let started = workers.runtime.start_container(&id, &entry.id.namespace).await;
    // The container exists whether or not it started.
    let refreshed = refresh_container(&workers.config, &workers.runtime, state, &id, Some(&sandbox_id)).await;
    started.map_err(|e| run_error(&e))?;
    refreshed.map_err(|e| run_error(&e))?;
    workers.events.pod_event(&entry.id, state.field_path(name), Type::Normal, "Started", "Container started");
    let exited =
        state.containers.iter().filter(|c| c.name == name && c.id != id && c.state == ContainerPhase::Exited);
    let previous_end = exited.filter_map(|c| c.finished_at).max();
    state.memory.record_start(name, previous_end, state.clock.now());
    let resources = state.container(name).and_then(|container| container.resources.clone());
    state.memory.applied.insert(id.clone(), Box::new(resources.unwrap_or_default()));
    state.memory.pod_applied = state.pod.spec.as_ref().and_then(|spec| spec.resources.clone());
    run_post_start(workers, entry, state, name, &id).await
}

/// Runs the container's `postStart` hook. If the hook fails, the container is stopped, then restarted
/// according to the pod's restart policy.
async fn run_post_start(
    workers: &PodWorkers,
    entry: &PodEntry,
    state: &mut PodState,
    name: &str,
    id: &str,
) -> Result<(), StartError> {
    let hook = state.container(name).and_then(|c| Some((c, c.lifecycle.as_ref()?.post_start.as_ref()?)));
    let Some((container, hook)) = hook else { return Ok(()) };
    let ip = state.ip_of(id);
    let Err(reason) =
        hooks::run(&workers.runtime, id, container, ip.as_deref(), hook, POST_START_TIMEOUT).await
    else {
        return Ok(());
    };
    // The hook's output goes only to the log, not into the event.
    tracing::warn!(pod = %entry.id.name, container = %name, why = %reason, "postStart hook failed");
    let event = "FailedPostStartHook";
    workers.events.pod_event(&entry.id, state.field_path(name), Type::Warning, event, "PostStartHook failed");
    let container = name.to_owned();
    let reason = event.to_owned();
    let stop =
        Stop { id: id.to_owned(), container, grace_s: state.grace_s(), after: Vec::new(), message: reason };
    let stopped = stop_containers(workers, entry, state, &[stop]).await;
    stopped.map_err(|error| StartError::new(reason::RUN_CONTAINER_ERROR, error.to_string()))
}

pub(super) fn find_specs<'a>(
    state: &'a PodState,
    name: &str,
) -> Result<(&'a PodSpec, &'a Container), StartError> {
    let found = state.pod.spec.as_ref().zip(state.container(name));
    found.ok_or_else(|| {
        let message = format!("container {name} not found in pod");
        config_error(message)
    })
}

/// The pod's newest ready sandbox.
fn ready_sandbox(state: &PodState) -> Result<&Sandbox, StartError> {
    let ready = state.sandboxes.iter().filter(|s| s.ready);
    ready
        .max_by_key(|s| s.attempt)
        .ok_or_else(|| StartError::new(reason::CREATE_CONTAINER_ERROR, "the pod's sandbox is not ready"))
}

async fn make_environment(
    workers: &PodWorkers,
    entry: &PodEntry,
    state: &PodState,
    sandbox: &Sandbox,
    container: &Container,
    attempt: u32,
) -> Result<Vec<(String, String)>, StartError> {
    let objects = env_references(container);
    // A first start may use the cache; restarts and retries refetch.
    let bypass_cache = attempt > 0 || state.memory.failures.contains_key(&container.name);
    let since = if bypass_cache { tokio::time::Instant::now() } else { state.since };
    let config = &workers.config;
    let uid = &entry.id.uid;
    let name = &container.name;
    if let Some(saved) =
        workers.node.is_standalone().then(|| checkpoint::load_environment(config, uid, name)).flatten()
    {
        return Ok(saved);
    }
    let fetch = async {
        let mut sources = workers.objects.fetch(&entry.id, &objects, since).await?;
        Box::pin(pinned_sources::apply(workers, entry, state, &mut sources)).await?;
        Ok::<_, FetchError>(sources)
    };
    let mut sources = match fetch.await {
        Ok(sources) => sources,
        Err(error) => {
            let saved = checkpoint::load_environment(config, uid, name).filter(|_| error.is_outage());
            return saved.ok_or_else(|| fetch_error(&error));
        }
    };
    sources.env_files = volumes::env_files(config, uid, &state.pod, container);
    let namespace = entry.id.namespace.as_str();
    let links = state.pod.spec.as_ref().and_then(|s| s.enable_service_links).unwrap_or(true);
    let synced = workers.services.synced_with(links.then_some(namespace));
    let has_services = tokio::time::timeout(SERVICE_SYNC_TIMEOUT, synced).await.is_ok();
    if !has_services {
        tracing::warn!(pod = %entry.id.name, container = %name, "Services have not synced; Service environment variables may be missing or outdated");
    }
    let mut services = if links { workers.services.list_in(namespace) } else { Vec::new() };
    if !links || namespace != "default" {
        services.extend(workers.services.get(Some("default"), "kubernetes"));
    }
    let visible = visible_services(services.iter().map(|s| &**s), namespace, links);
    let saved = if has_services { None } else { checkpoint::load_service_variables(config, uid, name) };
    let service_variables = saved.unwrap_or_else(|| service_env::variables(visible));
    let facts = workers.node.facts();
    let hostname = identity::kernel_hostname(config, &entry.id, &state.pod);
    let resolved = environment(EnvInput {
        pod: &state.pod,
        container,
        node: &facts,
        addresses: Addresses { pod: sandbox.pod_ips(state.pod.spec.as_ref(), &facts) },
        hostname: &hostname,
        sources: &sources,
        services: &service_variables,
    })
    .map_err(config_error)?;
    // A node that starts standalone cannot rebuild the Service variables either.
    if !objects.is_empty() || config.outlives_servers {
        checkpoint::save_environment(config, uid, name, &resolved, &service_variables);
    }
    Ok(resolved)
}

async fn measure_claims(config: &Arc<Config>, namespace: &str) -> io::Result<u64> {
    let config = Arc::clone(config);
    let namespace = namespace.to_owned();
    tokio::task::spawn_blocking(move || volumes::namespace_bytes(&config, &namespace)).await?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn api_server_outage_is_not_a_configuration_error() {
        let outage = FetchError::Outage { what: "secret".into(), message: "connection reset".into() };
        let forbidden = FetchError::Api { what: "secret".into(), message: "forbidden".into() };
        assert_eq!(fetch_error(&outage).reason, reason::CONTAINER_CREATING);
        assert_eq!(fetch_error(&forbidden).reason, reason::CREATE_CONTAINER_CONFIG_ERROR);
    }
}
