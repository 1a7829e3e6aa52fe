//! The flags for an application's settings: one for each row of [`settings::ALL`].
//!
//! Values are text, which `coracle_apps_types` validates. No flag has a default here, because it would overwrite the
//! application's setting.

use clap::Args;
use coracle_apps_types::settings::{self, Change};

/// The settings of `coracle deploy`.
#[derive(Debug, Clone, Args)]
pub struct SettingArgs {
    /// How the application runs: `service`, `worker` or `job` [default: `worker` if the module cannot serve HTTP,
    /// otherwise `service`].
    #[arg(long = "type", value_name = "TYPE")]
    pub app_type: Option<String>,
    /// Add a host name to serve (repeatable) [default: chosen by the server, e.g. NAME.localhost].
    #[arg(long = "host", value_name = "HOST")]
    pub hosts: Vec<String>,
    /// Port that a service listens on, which it receives in `PORT` [default: 8080].
    #[arg(long)]
    pub port: Option<String>,
    /// Set an environment variable in the container (repeatable).
    #[arg(long, short, value_name = "NAME=VALUE")]
    pub env: Vec<String>,
    /// Set environment variables from a copy of an existing Secret (repeatable).
    #[arg(long = "secret", value_name = "NAME")]
    pub secrets: Vec<String>,
    /// Set environment variables from a copy of an existing ConfigMap (repeatable).
    #[arg(long = "config-map", value_name = "NAME")]
    pub config_maps: Vec<String>,
    /// Secret whose key `runtime-config.toml` configures key-value stores and databases.
    #[arg(long, value_name = "NAME")]
    pub runtime_config: Option<String>,
    /// Command that runs once before each release starts, e.g. `"python manage.py migrate"`.
    #[arg(long, value_name = "COMMAND", value_parser = split_command)]
    pub release_command: Option<CommandLine>,
    /// Allow tokens with the run role to set the arguments, variables, time limit and retries of a job's runs.
    #[arg(long)]
    pub run_overrides: bool,
    /// How long each run of a job may take, from `1s` to `24h`.
    #[arg(long, value_name = "DURATION")]
    pub time_limit: Option<String>,
    /// Make a job a sandbox for untrusted code, with private runs, no key-value stores, and no network except for
    /// `--allowed-host`.
    #[arg(long)]
    pub sandbox: bool,
    /// Deny a job all network access, including DNS.
    #[arg(long)]
    pub no_network: bool,
    /// Let a job reach only this Service, DNS name, `*.DOMAIN`, IP address or CIDR (repeatable) [default: all, or none
    /// for a sandbox].
    #[arg(long = "allowed-host", value_name = "HOST[:PORT]")]
    pub allowed_hosts: Vec<String>,
    /// The number and size of pods.
    #[command(flatten)]
    pub scale: ScaleArgs,
    /// Run one pod on each node that has this label, instead of a number of replicas (repeatable).
    #[arg(long, value_name = "KEY=VALUE")]
    pub each_node: Vec<String>,
    /// Give each pod a device, by its name in the agent's `--device` flag (repeatable).
    #[arg(long = "device", value_name = "NAME")]
    pub devices: Vec<String>,
    /// Requests that an instance of an HTTP component handles; 1 turns reuse off [default: depends on the component].
    #[arg(long, value_name = "COUNT")]
    pub requests_per_instance: Option<String>,
    /// Issuer of TLS certificates: `cluster` for the cluster's CA, or `acme` for the server that `--acme-directory`
    /// configures [default: self-signed].
    #[arg(long)]
    pub issuer: Option<String>,
    /// Admit only visitors from this IP address or CIDR, also to previews (repeatable) [default: all].
    #[arg(long = "allowed-address", value_name = "CIDR")]
    pub allowed_addresses: Vec<String>,
    /// Require a password from the htpasswd file in this Secret's key `auth`. See also `coracle app password`.
    #[arg(long, value_name = "NAME")]
    pub password_secret: Option<String>,
    /// Path that must respond successfully before a release receives traffic, e.g. `/healthz`.
    #[arg(long, value_name = "PATH")]
    pub health_path: Option<String>,
    /// How long a release may take to pass its health check [default: 15s, or 60s with migrations].
    #[arg(long, value_name = "DURATION")]
    pub health_timeout: Option<String>,
    /// How long a pod may keep failing its health check before it is restarted [default: 1m].
    #[arg(long, value_name = "DURATION")]
    pub unhealthy_timeout: Option<String>,
    /// How long a stopping pod may take to finish its work before it is killed [default: 30s].
    #[arg(long, value_name = "DURATION")]
    pub drain_timeout: Option<String>,
    /// Mount a persistent volume of this size at `/data`, e.g. `1Gi`.
    #[arg(long, value_name = "SIZE")]
    pub volume: Option<String>,
    /// Mount an existing PersistentVolumeClaim at `/data`.
    #[arg(long, value_name = "NAME")]
    pub volume_claim: Option<String>,
    /// Mount a directory of the node at `/data`. The node must allow it.
    #[arg(long, value_name = "DIR")]
    pub host_path: Option<String>,
    /// Allow two releases to use `/data` at the same time, so that the old one serves until the new one is healthy.
    #[arg(long)]
    pub shared_volume: bool,
    /// Add a SQLite database with this label, usually `default`, and a volume for it.
    #[arg(long, value_name = "LABEL", num_args = 0..=1, default_missing_value = "default")]
    pub sqlite: Option<String>,
    /// Directory in the project whose SQL files run once, before a release receives traffic. Implies `--sqlite`.
    #[arg(long, value_name = "DIR")]
    pub migrations: Option<String>,
    /// Location of the key-value stores: `cluster`, or `node` to use them offline [default: cluster].
    #[arg(long, value_name = "LOCATION")]
    pub key_value_store: Option<String>,
    /// Serve `/index.html` for paths that match no file of a static site.
    #[arg(long)]
    pub spa: bool,
    /// Run a job, or request a path of a service, on a cron schedule in UTC, e.g. `"0 3 * * * /cleanup"` (repeatable).
    ///
    /// Visitors cannot request the path, unless the word `public` follows it.
    #[arg(long = "schedule", value_name = "CRON [PATH]")]
    pub schedules: Vec<String>,
    /// Run as this ServiceAccount, and mount its token [default: no token].
    #[arg(long, value_name = "NAME")]
    pub service_account: Option<String>,
    /// Set an annotation of the pods (repeatable).
    #[arg(long = "pod-annotation", value_name = "KEY=VALUE")]
    pub pod_annotations: Vec<String>,
    /// Remove a setting or one item of it, e.g. `memory`, `env:DEBUG` or `host:old.example.com` (repeatable).
    #[arg(long, value_name = "SETTING[:ITEM]")]
    pub unset: Vec<String>,
    /// Remove all settings that the flags and coracle.toml do not specify, except for the number of pods, access
    /// control, a job's sandbox and network restrictions, and the location of data.
    #[arg(long)]
    pub replace: bool,
    /// Arguments to pass to the application.
    #[arg(last = true, help_heading = None)]
    pub arguments: Vec<String>,
}

/// The number and size of an application's pods.
#[derive(Debug, Clone, Args)]
pub struct ScaleArgs {
    /// Number of pods, or the minimum with `--target-cpu`.
    #[arg(long, value_name = "COUNT")]
    pub replicas: Option<String>,
    /// Autoscale on requests, down to zero after this idle time, e.g. `5m`.
    #[arg(long, value_name = "DURATION")]
    pub scale_to_zero: Option<String>,
    /// Autoscale on CPU, so that each pod uses this quantity on average, e.g. `250m`.
    #[arg(long, value_name = "QUANTITY")]
    pub target_cpu: Option<String>,
    /// Maximum number of pods with `--scale-to-zero` or `--target-cpu` [default: 10].
    #[arg(long, value_name = "COUNT")]
    pub max_replicas: Option<String>,
    /// CPU limit of each pod, e.g. `500m`.
    #[arg(long, value_name = "QUANTITY")]
    pub cpu: Option<String>,
    /// Memory limit of each pod, e.g. `128Mi`.
    #[arg(long, value_name = "QUANTITY")]
    pub memory: Option<String>,
}

/// A program and its arguments.
#[derive(Debug, Clone)]
pub struct CommandLine(Vec<String>);

/// Splits words as a shell does, without expanding anything.
fn split_command(text: &str) -> Result<CommandLine, &'static str> {
    match shlex::split(text) {
        Some(words) if !words.is_empty() => Ok(CommandLine(words)),
        _ => Err("expected a command with balanced quotes"),
    }
}

impl SettingArgs {
    /// The values that the flags set. This does not include `--unset`.
    pub(crate) fn change(&self) -> Change {
        let shared_volume = self.shared_volume.then(|| true.to_string());
        let spa = self.spa.then(|| true.to_string());
        let run_overrides = self.run_overrides.then(|| true.to_string());
        let sandbox = self.sandbox.then(|| true.to_string());
        let no_network = self.no_network.then(|| true.to_string());
        let release_command = self.release_command.as_ref().map_or(&[][..], |command| &command.0);
        let mut change = setting_values(&[
            ("type", self.app_type.as_slice()),
            ("hosts", &self.hosts),
            ("port", self.port.as_slice()),
            ("env", &self.env),
            ("secrets", &self.secrets),
            ("configMaps", &self.config_maps),
            ("runtimeConfig", self.runtime_config.as_slice()),
            ("args", &self.arguments),
            ("releaseCommand", release_command),
            ("runOverrides", run_overrides.as_slice()),
            ("timeLimit", self.time_limit.as_slice()),
            ("sandbox", sandbox.as_slice()),
            ("noNetwork", no_network.as_slice()),
            ("allowedHosts", &self.allowed_hosts),
            ("eachNode", &self.each_node),
            ("devices", &self.devices),
            ("requestsPerInstance", self.requests_per_instance.as_slice()),
            ("issuer", self.issuer.as_slice()),
            ("allowedAddresses", &self.allowed_addresses),
            ("passwordSecret", self.password_secret.as_slice()),
            ("healthPath", self.health_path.as_slice()),
            ("healthTimeout", self.health_timeout.as_slice()),
            ("unhealthyTimeout", self.unhealthy_timeout.as_slice()),
            ("drainTimeout", self.drain_timeout.as_slice()),
            ("volume", self.volume.as_slice()),
            ("volumeClaim", self.volume_claim.as_slice()),
            ("hostPath", self.host_path.as_slice()),
            ("sharedVolume", shared_volume.as_slice()),
            ("sqlite", self.sqlite.as_slice()),
            ("migrations", self.migrations.as_slice()),
            ("keyValueStore", self.key_value_store.as_slice()),
            ("spa", spa.as_slice()),
            ("schedules", &self.schedules),
            ("serviceAccount", self.service_account.as_slice()),
            ("podAnnotations", &self.pod_annotations),
        ]);
        change.set.extend(self.scale.change().set);
        change
    }
}

impl ScaleArgs {
    /// The values that the flags set.
    pub(crate) fn change(&self) -> Change {
        setting_values(&[
            ("replicas", self.replicas.as_slice()),
            ("scaleToZero", self.scale_to_zero.as_slice()),
            ("targetCpu", self.target_cpu.as_slice()),
            ("maxReplicas", self.max_replicas.as_slice()),
            ("cpu", self.cpu.as_slice()),
            ("memory", self.memory.as_slice()),
        ])
    }
}

/// A change that gives these fields these values.
pub(crate) fn setting_values(values: &[(&str, &[String])]) -> Change {
    let mut change = Change::default();
    for setting in settings::ALL {
        let texts = values.iter().filter(|(field, _)| *field == setting.field).flat_map(|(_, texts)| *texts);
        change.set.extend(texts.map(|text| (setting, text.clone())));
    }
    change
}

#[cfg(test)]
mod tests {
    use clap::{Command, FromArgMatches as _};
    use coracle_apps_types::settings::Shape;

    use super::*;

    #[test]
    fn every_setting_has_a_flag() {
        for setting in settings::ALL {
            let line = match setting.shape {
                Shape::Arguments if setting.field == "args" => "deploy -- true".to_owned(),
                Shape::Boolean => format!("deploy --{}", setting.flag()),
                _ => format!("deploy --{} true", setting.flag()),
            };
            let matches =
                SettingArgs::augment_args(Command::new("deploy")).try_get_matches_from(line.split(' '));
            let flags = SettingArgs::from_arg_matches(&matches.unwrap()).unwrap();
            assert_eq!(flags.change().set, [(setting, "true".to_owned())], "{line}");
        }
    }
}
