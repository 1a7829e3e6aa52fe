//! Help layout: command groups, examples, and the flags that `-h` shows. The tables cover the full binary,
//! and entries for commands that a binary lacks are left out.

use clap::Command;
use clap::error::{ContextKind, ErrorKind};

/// The top-level commands by heading. Clap supports only one heading for subcommands.
pub(super) const GROUPS: &[(&str, &[&str])] = &[
    ("Application commands", &["up", "new", "build", "deploy", "run", "app", "ui", "login", "image"]),
    ("Cluster commands", &["cluster", "server", "agent", "join-token", "backup", "upgrade", "admin"]),
    ("Troubleshooting commands", &["doctor", "device", "debug", "version"]),
];

/// The subcommands of `admin`, `agent` and `image` that only the full binary has.
const FULL_BINARY_SUBCOMMANDS: &str = "token kubeconfig encryption store rollout completion man kubelet runtime proxy gateway push inspect built";

/// The flags that `-h` shows, for commands that have too many for one screen.
const COMMON_FLAGS: &[(&str, &str)] = &[
    ("coracle up", "config data-dir filename servers agents ephemeral port bind-address domain"),
    ("coracle up install", "config user system domain acme-email bind-address join token"),
    ("coracle server", "config data-dir port bind-address advertise-address tls-san join token"),
    ("coracle server apiserver", "config data-dir port bind-address datastore-endpoints"),
    ("coracle agent", "config data-dir server token node-name node-ip autonomous"),
    ("coracle agent install", "config user system server token node-name node-ip autonomous"),
    ("coracle agent kubelet", "data-dir kubeconfig node-name node-ip container-runtime-endpoint"),
];

/// Each example's command, description and arguments.
const EXAMPLES: &[(&str, &str, &str)] = &[
    ("coracle", "Start a local cluster", "up"),
    ("coracle", "In another terminal, deploy a sample application", "deploy coracle.local/samples/hello"),
    ("coracle up", "Start a cluster and apply a manifest", "-f app.yaml"),
    ("coracle up", "Start a temporary three-node cluster on a free port", "--ephemeral --agents 3 --port 0"),
    ("coracle up install", "Serve a domain, and start at boot", "--domain example.com"),
    ("coracle login", "Log in to a cluster that has a domain", "https://coracle.example.com"),
    ("coracle cluster", "Run tests with a temporary cluster", "run -- make test"),
    ("coracle cluster", "Start a three-node cluster in the background", "create dev --agents 3"),
    ("coracle server", "Start the first server", "--bind-address 192.0.2.1"),
    (
        "coracle server",
        "Add a server for high availability",
        "--bind-address 192.0.2.2 --join https://192.0.2.1:6443 --token $TOKEN",
    ),
    ("coracle agent", "Join a cluster", "--server https://192.0.2.1:6443 --token $TOKEN"),
    ("coracle agent", "Read flags from a file", "--config agent.yaml"),
    (
        "coracle agent install",
        "Join a cluster and start at boot",
        "--server https://192.0.2.1:6443 --token $TOKEN",
    ),
    ("coracle new", "Create a Go project in the directory hello", "hello --language go"),
    ("coracle new", "Create a sandbox for Python scripts", "scripts --language python-sandbox"),
    ("coracle build", "Build the project in the current directory", "--output app.wasm"),
    ("coracle build", "Build the image of a Go operator", "-t example.com/operator:v1 --package ./cmd ."),
    ("coracle deploy", "Build and deploy a project, and repeat after every change", "--watch"),
    ("coracle deploy", "Deploy a module and redeploy it after every build", "app.wasm --watch"),
    ("coracle deploy", "Deploy an image that scales to zero", "registry.example/app:v1 --scale-to-zero 5m"),
    ("coracle deploy", "Deploy a project as a temporary copy of its application", "--preview pr-42"),
    ("coracle deploy", "Serve a single-page application", "./dist --spa"),
    ("coracle deploy", "Deploy a job that runs every day", "report.wasm --type job --schedule @daily"),
    (
        "coracle deploy",
        "Run a worker on each labeled device",
        "sensor.wasm --type worker --each-node role=sensor",
    ),
    ("coracle app", "Show the application named shop", "status shop"),
    ("coracle app", "Set a variable of the application in coracle.toml", "env set MODE=live"),
    ("coracle app", "Return to the previous release", "rollback shop"),
    ("coracle app", "Set the secrets in a .env file", "secret import .env"),
    ("coracle run", "Run a module with an argument", "filter.wasm -- --verbose"),
    ("coracle run", "Run the job named report", "--app report"),
    ("coracle admin token", "Allow a CI job to deploy one application", "create ci --role deploy --app shop"),
    ("coracle image", "Publish a module as coracle.local/team/app:v1", "push app.wasm team/app:v1"),
    ("coracle backup volume", "Back up the claim named data", "create data backup.tar.gz"),
    (
        "coracle admin rollout",
        "Wait until the online devices run the new version",
        "status daemonset/sensor --wait",
    ),
    ("coracle device", "Follow the log of a pod on this machine", "logs sensor --follow"),
    (
        "coracle debug profile",
        "Profile the pod named shop for 30 seconds",
        "shop --duration 30s -o shop.pb.gz",
    ),
    ("coracle join-token", "Create an agent token that expires in one hour", "create --agent --ttl 1"),
    ("coracle join-token", "Create a token for devices", "create --device --node-label fleet=sensors"),
    ("coracle backup", "Back up the cluster to a file", "create --output backup.tar"),
    ("coracle backup", "Restore it on a new machine", "restore backup.tar"),
    ("coracle admin store", "List the servers", "member list"),
    ("coracle upgrade", "Upgrade the servers, then the agents", "--from ./release"),
    (
        "coracle cluster fault",
        "Fail the next three pod creations",
        "api --resource pods --verb create --status 503 --times 3",
    ),
];

/// The command list goes in `before-help`.
const ROOT_TEMPLATE: &str = "{about}\n\n{usage-heading} {usage}\n\n{before-help}";

/// Applies the layout to the top-level command and its subcommands.
pub(super) fn apply(root: Command) -> Command {
    let groups: Vec<_> =
        GROUPS.iter().filter_map(|(title, names)| command_list(&root, title, names)).collect();
    let template = format!("{ROOT_TEMPLATE}{}\n{{options}}{{after-help}}", heading(&root, "Global options"));
    let root = root.help_template(template).before_help(groups.join("\n\n"));
    apply_recursively(root, "coracle")
}

/// Returns the examples of a command such as `coracle up` as a shell script; empty if it has none.
pub(super) fn examples(command: &Command, path: &str) -> String {
    let is_available = |arguments: &str| {
        let first = arguments.split(' ').next().unwrap_or_default();
        !command.is_subcommand_required_set() || command.find_subcommand(first).is_some()
    };
    let matching = EXAMPLES.iter().filter(|(owner, _, arguments)| *owner == path && is_available(arguments));
    let scripts = matching.map(|(_, description, arguments)| format!("# {description}\n{path} {arguments}"));
    scripts.collect::<Vec<_>>().join("\n\n")
}

/// Whether `error` is about a command that only the full binary has.
pub(super) fn needs_full_binary(root: &Command, error: &clap::Error) -> bool {
    let name = error.get(ContextKind::InvalidSubcommand).map(ToString::to_string).unwrap_or_default();
    let is_agent_only = root.find_subcommand("server").is_none();
    let top_level = GROUPS.iter().flat_map(|(_, names)| names.iter().copied());
    let mut known = top_level.chain(FULL_BINARY_SUBCOMMANDS.split(' '));
    error.kind() == ErrorKind::InvalidSubcommand
        && is_agent_only
        && root.find_subcommand(&name).is_none()
        && known.any(|known| known == name)
}

fn apply_recursively(mut command: Command, path: &str) -> Command {
    let mut footer = Vec::new();
    let examples = examples(&command, path);
    if !examples.is_empty() {
        let lines: Vec<_> = examples.lines().map(|line| format!("  {line}").trim_end().to_owned()).collect();
        footer.push(format!("{}\n{}", heading(&command, "Examples"), lines.join("\n")));
    }
    let long_footer = footer.concat();
    if let Some((_, common)) = COMMON_FLAGS.iter().find(|(command, _)| *command == path) {
        command = command.mut_args(|arg| {
            let is_common = common.split(' ').any(|name| arg.get_long() == Some(name));
            arg.hide_short_help(!is_common)
        });
        footer.push(format!("Use `{path} --help` to list all options."));
    } else if path == "coracle" {
        footer.push("Use `coracle COMMAND -h` for details.".to_owned());
    }
    if !footer.is_empty() {
        command = command.after_help(footer.join("\n\n")).after_long_help(long_footer);
    }
    command.mut_subcommands(|subcommand| {
        let path = format!("{path} {}", subcommand.get_name());
        apply_recursively(subcommand, &path)
    })
}

/// Returns `None` if the binary has none of the commands.
fn command_list(root: &Command, title: &str, names: &[&str]) -> Option<String> {
    let style = root.get_styles().get_literal();
    let width = root.get_subcommands().map(|command| command.get_name().len()).max().unwrap_or(0);
    let rows = names.iter().filter_map(|name| {
        let about = root.find_subcommand(name)?.get_about()?;
        Some(format!("\n  {style}{name:width$}{style:#}  {about}"))
    });
    let rows: String = rows.collect();
    (!rows.is_empty()).then(|| format!("{}{rows}", heading(root, title)))
}

fn heading(command: &Command, title: &str) -> String {
    let style = command.get_styles().get_header();
    format!("{style}{title}:{style:#}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::command;

    fn help(path: &str, flag: &str) -> String {
        command().try_get_matches_from(path.split(' ').chain([flag])).unwrap_err().to_string()
    }

    #[test]
    fn long_help_lists_every_command_once() {
        let help = help("coracle", "--help");
        assert!(command().get_subcommands().count() <= 20, "the commands must fit one screen");
        for name in command().get_subcommands().map(Command::get_name) {
            assert_eq!(help.matches(&format!("\n  {name} ")).count(), 1, "{name}");
        }
    }

    #[test]
    fn help_mentions_only_the_commands_of_the_binary() {
        let agent = command().find_subcommand("agent").unwrap().clone();
        let mut root = apply(Command::new("coracle").subcommand_required(true).subcommand(agent));
        let help = root.render_long_help().to_string();
        assert!(help.contains("Cluster commands:\n  agent "), "{help}");
        assert!(!help.contains("Application commands") && !help.contains("coracle up"), "{help}");
        for (name, expected) in [("deploy", true), ("kubeconfig", true), ("unknown", false)] {
            let error = root.clone().try_get_matches_from(["coracle", name]).unwrap_err();
            assert_eq!(needs_full_binary(&root, &error), expected);
        }
    }

    #[test]
    fn full_binary_has_the_subcommands_that_are_listed_for_it() {
        fn has(command: &Command, name: &str) -> bool {
            command.get_subcommands().any(|child| child.get_name() == name || has(child, name))
        }
        let root = command();
        for name in FULL_BINARY_SUBCOMMANDS.split(' ') {
            assert!(has(&root, name), "{name}");
        }
    }

    #[test]
    fn short_help_shows_only_common_flags() {
        for (path, common) in COMMON_FLAGS {
            let short = help(path, "-h");
            let long = help(path, "--help");
            for name in common.split(' ') {
                assert!(short.contains(&format!(" --{name}")), "{path}: {name}");
            }
            let has_rare_flag =
                |help: &str| help.contains("--eviction-soft") || help.contains("--strict-sni");
            assert!(has_rare_flag(&long) && !has_rare_flag(&short), "{path}");
        }
    }

    #[test]
    fn help_omits_flags_that_a_command_always_rejects() {
        for (flag, accepting, rejecting) in [
            ("--acme-directory", "coracle server", "coracle server apiserver"),
            ("--load-balancer-range", "coracle server", "coracle server apiserver"),
            ("--expose-host-ports", "coracle agent", "coracle agent kubelet"),
        ] {
            assert!(help(accepting, "--help").contains(flag), "{accepting} {flag}");
            assert!(!help(rejecting, "--help").contains(flag), "{rejecting} {flag}");
        }
    }

    #[test]
    fn examples_are_shown_and_parse() {
        for (path, _, arguments) in EXAMPLES {
            let line = format!("{path} {arguments}");
            assert!(help(path, "-h").contains(&line), "{line}");
            command().try_get_matches_from(line.split(' ')).unwrap();
        }
    }
}
