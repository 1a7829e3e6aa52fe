//! `coracle app`. The flags of [`AppArgs`] are global, so subcommands do not declare them.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::NonEmptyStringValueParser;
use clap::{ArgGroup, Args, Subcommand};

use super::AppOutput;
use super::app_backup::AppBackupCommand;
use super::app_restore::AppRestoreArgs;
use super::deploy::WaitArgs;
use super::nodes::parse_duration;
use super::run::{RunLimits, RunsCommand};
use super::settings::ScaleArgs;

/// `coracle app scale` requires one of these.
const SCALE_FLAGS: [&str; 6] = ["replicas", "scale_to_zero", "target_cpu", "max_replicas", "cpu", "memory"];

/// The flags of every `coracle app` command.
#[derive(Debug, Clone, Args)]
pub struct AppArgs {
    /// Application name [default: from coracle.toml].
    #[arg(long, short, global = true, value_name = "NAME")]
    pub app: Option<String>,
    /// Namespace of the application [default: from coracle.toml or the kubeconfig].
    #[arg(long, short, global = true)]
    pub namespace: Option<String>,
    /// Output format.
    #[arg(long, short, global = true, value_enum, default_value = "text", value_name = "FORMAT")]
    pub output: AppOutput,
    /// The target cluster.
    #[command(flatten)]
    pub cluster: super::ClusterArgs,
}

/// The subcommands of `coracle app`.
#[derive(Debug, Subcommand)]
pub enum AppCommand {
    /// List the applications in a namespace.
    List,
    /// Show an application's state, hosts, schedules and settings.
    Status(AppName),
    /// Print the logs of an application's current and recent pods.
    ///
    /// With `-o json`, prints one JSON object per line.
    Logs(LogsArgs),
    /// List an application's releases, newest first.
    Releases(AppName),
    /// Deploy the code and settings of an earlier release.
    ///
    /// A rollback keeps the secrets, the volume, the hosts, the scaling and the schedules. It does not change data or undo SQL migrations.
    Rollback {
        /// The application.
        #[command(flatten)]
        name: AppName,
        /// Number of the release to return to [default: the last healthy release with other code or settings].
        #[arg(long, value_name = "NUMBER")]
        release: Option<u32>,
        /// Also restore the secrets that the release had, including those that you have since rotated.
        #[arg(long)]
        restore_secrets: bool,
        /// How long to wait.
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Set the number of pods or their resource limits.
    ///
    /// Only `--cpu` and `--memory` create a release.
    #[command(group(ArgGroup::new("size").required(true).multiple(true).args(SCALE_FLAGS)))]
    Scale {
        /// The application.
        #[command(flatten)]
        name: AppName,
        /// The new size.
        #[command(flatten)]
        scale: ScaleArgs,
        /// How long to wait.
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Replace an application's pods without creating a release.
    Restart(LifecycleArgs),
    /// Stop an application's pods and schedules. Its settings and data remain.
    Stop(LifecycleArgs),
    /// Start a stopped application.
    Start(LifecycleArgs),
    /// List, read and cancel runs.
    Runs {
        /// Select the runs of modules outside any application.
        #[arg(long, global = true, conflicts_with = "app")]
        modules: bool,
        /// The subcommand.
        #[command(subcommand)]
        command: RunsCommand,
    },
    /// List an application's previews.
    Previews(AppName),
    /// Delete an application and its releases, but not its data.
    Delete {
        /// The application.
        #[command(flatten)]
        name: AppName,
        /// Also delete the volume and the key-value data, and put their backups out of reach of later applications.
        #[arg(long)]
        delete_data: bool,
    },
    /// Manage environment variables.
    #[command(subcommand)]
    Env(EnvCommand),
    /// Manage secrets: environment variables whose values are not shown.
    #[command(subcommand)]
    Secret(SecretCommand),
    /// Manage host names.
    #[command(subcommand)]
    Host(HostCommand),
    /// Manage the password that visitors of an application and its previews need.
    #[command(subcommand)]
    Password(PasswordCommand),
    /// Read and write key-value data.
    Kv {
        /// Name of the key-value store.
        #[arg(long, global = true, default_value = "default", value_name = "NAME")]
        store: String,
        /// The subcommand.
        #[command(subcommand)]
        command: KvCommand,
    },
    /// Run a command with an application's code, environment and volume.
    ///
    /// The command runs in a temporary pod. Forwards stdin, and exits with the command's exit code.
    Exec {
        /// The variables and limits.
        #[command(flatten)]
        limits: RunLimits,
        /// Command and arguments, e.g. `python manage.py migrate`.
        #[arg(required = true, trailing_var_arg = true, value_name = "COMMAND")]
        command: Vec<String>,
    },
    /// Run SQL in an application's SQLite database.
    Sql(SqlArgs),
    /// Manage the backups of an application's volume.
    #[command(subcommand)]
    Backup(AppBackupCommand),
    /// Restore an application's volume from a backup, on any node.
    Restore {
        /// The application.
        #[command(flatten)]
        name: AppName,
        /// What to restore, and where.
        #[command(flatten)]
        flags: AppRestoreArgs,
    },
}

/// The operand that commands without other operands accept in place of `--app`.
#[derive(Debug, Args)]
pub struct AppName {
    /// Application name [default: from `--app` or coracle.toml].
    pub name: Option<String>,
}

/// `coracle app restart`, `stop` and `start`.
#[derive(Debug, Args)]
pub struct LifecycleArgs {
    /// The application.
    #[command(flatten)]
    pub name: AppName,
    /// How long to wait.
    #[command(flatten)]
    pub wait: WaitArgs,
}

/// `coracle app logs`.
#[derive(Debug, Args)]
pub struct LogsArgs {
    /// The application.
    #[command(flatten)]
    pub name: AppName,
    /// Stream new lines, including those of later pods.
    #[arg(long, short)]
    pub follow: bool,
    /// Number of recent lines to print [default: all].
    #[arg(long, value_name = "LINES")]
    pub tail: Option<u32>,
    /// Print only lines newer than this duration, e.g. `10m`.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub since: Option<Duration>,
    /// Print only the log of this pod.
    #[arg(long, value_name = "NAME")]
    pub pod: Option<String>,
    /// Print the time of each line.
    #[arg(long)]
    pub timestamps: bool,
    /// Print the logs from before each container's last restart.
    #[arg(long, short)]
    pub previous: bool,
}

/// `coracle app env`.
#[derive(Debug, Subcommand)]
pub enum EnvCommand {
    /// List environment variables.
    List,
    /// Set environment variables in a new release.
    Set {
        /// Variables to set.
        #[arg(required = true, value_name = "NAME=VALUE")]
        variables: Vec<String>,
        /// How long to wait.
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Remove environment variables in a new release.
    Unset(UnsetArgs),
}

/// `coracle app secret`.
#[derive(Debug, Subcommand)]
pub enum SecretCommand {
    /// List the names of secrets.
    List,
    /// Set secrets in a new release.
    Set {
        /// Secrets to set. If one has no value, it is read from stdin, without the final line break.
        #[arg(required_unless_present = "from_file", value_name = "NAME[=VALUE]")]
        secrets: Vec<String>,
        /// Set a secret to the exact contents of a text file (repeatable).
        #[arg(long, value_name = "NAME=FILE")]
        from_file: Vec<String>,
        /// How long to wait.
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Set the secrets in a .env file in a new release. Other secrets remain.
    Import {
        /// File with a NAME=VALUE entry on each line [default: stdin].
        file: Option<PathBuf>,
        /// How long to wait.
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Remove secrets in a new release.
    Unset(UnsetArgs),
}

/// `coracle app env unset` and `coracle app secret unset`.
#[derive(Debug, Args)]
pub struct UnsetArgs {
    /// Names to remove.
    #[arg(required = true, value_name = "NAME")]
    pub names: Vec<String>,
    /// How long to wait.
    #[command(flatten)]
    pub wait: WaitArgs,
}

/// `coracle app host`.
#[derive(Debug, Subcommand)]
pub enum HostCommand {
    /// List host names.
    List,
    /// Add host names, without creating a release or restarting pods.
    Add(HostArgs),
    /// Remove host names, without creating a release or restarting pods.
    ///
    /// An application without host names gets a default one, such as NAME.localhost.
    Remove(HostArgs),
}

/// `coracle app host add` and `coracle app host remove`.
#[derive(Debug, Args)]
pub struct HostArgs {
    /// Host names, e.g. `shop.example.com`.
    #[arg(required = true, value_name = "HOST")]
    pub hosts: Vec<String>,
    /// How long to wait.
    #[command(flatten)]
    pub wait: WaitArgs,
}

/// `coracle app password`.
#[derive(Debug, Subcommand)]
pub enum PasswordCommand {
    /// Require a password, which is read from stdin. It replaces the previous user and password.
    Set {
        /// User name that visitors log in with.
        user: String,
        /// How long to wait.
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Stop requiring a password.
    Unset(WaitArgs),
}

/// `coracle app kv`.
#[derive(Debug, Subcommand)]
pub enum KvCommand {
    /// List the keys in a store.
    List {
        /// List the application's stores instead of keys.
        #[arg(long)]
        stores: bool,
    },
    /// Print the value of a key.
    Get {
        /// Key to read.
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        key: String,
    },
    /// Set the value of a key.
    Set {
        /// Key to write.
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        key: String,
        /// Value to store [default: the contents of stdin].
        #[arg(allow_negative_numbers = true)]
        value: Option<String>,
        /// Read the value from a file.
        #[arg(long, value_name = "FILE", conflicts_with = "value")]
        from_file: Option<PathBuf>,
    },
    /// Delete a key.
    Delete {
        /// Key to delete.
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        key: String,
    },
}

/// `coracle app sql`.
#[derive(Debug, Args)]
pub struct SqlArgs {
    /// SQL to run [default: the contents of stdin].
    pub sql: Option<String>,
    /// Read the SQL from a file.
    #[arg(long, value_name = "FILE", conflicts_with = "sql")]
    pub from_file: Option<PathBuf>,
    /// Text to bind to the next `?` placeholder (repeatable).
    #[arg(long = "param", value_name = "VALUE", allow_hyphen_values = true)]
    pub parameters: Vec<String>,
    /// Label of the database [default: the application's `sqlite` setting, or `default`].
    #[arg(long, value_name = "LABEL")]
    pub database: Option<String>,
    /// Restore the copy of the database from before the last migration, discarding all later writes.
    #[arg(long, conflicts_with_all = ["sql", "from_file", "parameters"])]
    pub revert_migration: bool,
    /// Revert the migration without backing up the volume first.
    #[arg(long, requires = "revert_migration")]
    pub no_backup: bool,
}
