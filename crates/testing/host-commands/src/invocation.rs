//! Computes a host command's arguments and environment from its rule and its container. No I/O.
//!
//! What comes from the pod has its paths mapped into the container's directory. What comes from the rule is not
//! mapped, and can refer to the `CORACLE_` variables as `$(NAME)` instead.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};

use coracle_cri::runtime::v1::ContainerConfig;
use coracle_image_rules::HostCommand;

/// The command's `PATH`, unless the rule sets one.
const PATH_DEFAULT: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// Prefixes of the variables with which a dynamic loader or a shell would run code of the pod's choice.
const LOADER_PREFIXES: [&str; 3] = ["LD_", "DYLD_", "BASH_FUNC_"];
/// Other such variables, of the C library, OpenSSL and common interpreters.
const LOADER_VARIABLES: &[&str] = &[
    "BASH_ENV",
    "BASHOPTS",
    "CLASSPATH",
    "DOTNET_STARTUP_HOOKS",
    "GCONV_PATH",
    "GLIBC_TUNABLES",
    "JAVA_TOOL_OPTIONS",
    "JDK_JAVA_OPTIONS",
    "LOCPATH",
    "NLSPATH",
    "NODE_OPTIONS",
    "NODE_PATH",
    "OPENSSL_CONF",
    "OPENSSL_ENGINES",
    "OPENSSL_MODULES",
    "PERL5LIB",
    "PERL5OPT",
    "PERLLIB",
    "PS4",
    "PYTHONHOME",
    "PYTHONPATH",
    "PYTHONSTARTUP",
    "PYTHONUSERBASE",
    "PYTHONWARNINGS",
    "RUBYLIB",
    "RUBYOPT",
    "SHELLOPTS",
    "ZDOTDIR",
    "_JAVA_OPTIONS",
];

/// Where a container is on this machine. All paths except `mounts` are host paths.
pub(super) struct Placement {
    pub(super) root: String,
    /// The mount paths in the container.
    pub(super) mounts: Vec<String>,
    pub(super) temp_dir: String,
    pub(super) kubeconfig: String,
    /// Where the command reaches the API server.
    pub(super) api: SocketAddr,
    /// A loopback address at which no other container listens.
    pub(super) bind_address: Ipv4Addr,
    pub(super) namespace: String,
    pub(super) hostname: String,
}

/// The arguments and environment of a container's processes.
pub(super) struct Invocation {
    /// The rule's executable and leading arguments.
    command: Vec<String>,
    /// The first element of the container's command, which `command` replaces.
    replaced: Option<String>,
    /// The container's other arguments, and the rule's extra ones.
    args: Vec<String>,
    env: BTreeMap<String, String>,
    paths: PathMap,
}

impl Invocation {
    pub(super) fn new(
        action: &HostCommand,
        default_env: &[(String, String)],
        config: &ContainerConfig,
        placement: Placement,
    ) -> Self {
        let Placement { root, mut mounts, temp_dir, kubeconfig, api, bind_address, namespace, hostname } =
            placement;
        let placeholders = [
            ("CORACLE_CONTAINER_ROOT", root.clone()),
            ("CORACLE_BIND_ADDRESS", bind_address.to_string()),
            ("CORACLE_POD_NAMESPACE", namespace),
            ("CORACLE_RULES_DIR", action.rules_dir.to_string_lossy().into_owned()),
        ];
        let expand = |text: &String| {
            placeholders
                .iter()
                .fold(text.clone(), |text, (name, value)| text.replace(&format!("$({name})"), value))
        };
        let fixed = [
            ("PATH", PATH_DEFAULT.to_owned()),
            ("HOME", root.clone()),
            // Python would otherwise load code from mounts below `HOME`.
            ("PYTHONNOUSERSITE", "1".to_owned()),
            ("TMPDIR", temp_dir),
            ("KUBECONFIG", kubeconfig),
            ("KUBERNETES_SERVICE_HOST", api.ip().to_string()),
            ("KUBERNETES_SERVICE_PORT", api.port().to_string()),
            ("KUBERNETES_SERVICE_PORT_HTTPS", api.port().to_string()),
        ];
        mounts.extend_from_slice(&action.paths);
        let paths = PathMap { root, prefixes: mounts };

        let mut env: BTreeMap<String, String> = default_env.iter().cloned().collect();
        env.insert("HOSTNAME".to_owned(), hostname);
        let from_pod = config.envs.iter().filter(|variable| is_passed(&variable.key));
        env.extend(from_pod.map(|variable| (variable.key.clone(), paths.map(&variable.value))));
        env.extend(
            fixed.iter().chain(&placeholders).map(|(name, value)| ((*name).to_owned(), value.clone())),
        );
        env.extend(action.env.iter().map(|(name, value)| (name.clone(), expand(value))));

        let args = config.command.iter().skip(1).chain(&config.args).map(|argument| paths.map(argument));
        Self {
            command: action.command.iter().map(expand).collect(),
            replaced: config.command.first().cloned(),
            args: args.chain(action.extra_args.iter().map(expand)).collect(),
            env,
            paths,
        }
    }

    pub(super) fn main_argv(&self) -> Vec<String> {
        [&self.command[..], &self.args].concat()
    }

    /// Maps the command of an exec request. The container's own executable stands for the rule's.
    pub(super) fn exec_argv(&self, args: &[String]) -> Vec<String> {
        let (command, args) = match args.split_first() {
            Some((first, rest)) if Some(first) == self.replaced.as_ref() => (&self.command[..], rest),
            _ => (&[][..], args),
        };
        command.iter().cloned().chain(args.iter().map(|argument| self.paths.map(argument))).collect()
    }

    pub(super) fn env(&self) -> &BTreeMap<String, String> {
        &self.env
    }
}

/// Whether a variable of the pod reaches the command. A name with `=` would set another variable.
fn is_passed(name: &str) -> bool {
    let is_loader =
        LOADER_VARIABLES.contains(&name) || LOADER_PREFIXES.iter().any(|prefix| name.starts_with(prefix));
    !is_loader && !name.is_empty() && !name.contains('=')
}

/// Maps the paths at or below `prefixes` into `root`.
struct PathMap {
    root: String,
    prefixes: Vec<String>,
}

impl PathMap {
    /// Maps every such path that is delimited within `text`, as in `--dir=/data` or `/data/a:/data/b`.
    fn map(&self, text: &str) -> String {
        let mut mapped = String::new();
        let mut copied = 0;
        for (at, _) in text.match_indices('/') {
            let (before, rest) = text.split_at(at);
            let starts_path = before.is_empty()
                || before.ends_with(is_delimiter)
                || ["file://", "unix://"].iter().any(|scheme| before.ends_with(scheme));
            if starts_path && self.covers(rest) {
                mapped.extend([&text[copied..at], self.root.as_str()]);
                copied = at;
            }
        }
        mapped + &text[copied..]
    }

    fn covers(&self, path: &str) -> bool {
        let mut tails = self.prefixes.iter().filter_map(|prefix| path.strip_prefix(prefix.as_str()));
        tails.any(|tail| tail.chars().next().is_none_or(|next| next == '/' || is_delimiter(next)))
    }
}

fn is_delimiter(character: char) -> bool {
    character.is_whitespace() || "=,:;\"'<>()|&".contains(character)
}

#[cfg(test)]
mod tests {
    use coracle_cri::runtime::v1::KeyValue;

    use super::*;

    fn strings(texts: &[&str]) -> Vec<String> {
        texts.iter().map(|text| (*text).to_owned()).collect()
    }

    fn invocation(config: &ContainerConfig) -> Invocation {
        let action = HostCommand {
            command: strings(&["/bin/manager", "-v"]),
            extra_args: strings(&["--probe=$(CORACLE_BIND_ADDRESS):8081", "/data"]),
            env: [("LD_LIBRARY_PATH".to_owned(), "$(CORACLE_CONTAINER_ROOT)/lib".to_owned())].into(),
            paths: strings(&["/run/app"]),
            ..HostCommand::default()
        };
        let placement = Placement {
            root: "/root".to_owned(),
            mounts: strings(&["/data"]),
            temp_dir: "/root/tmp".to_owned(),
            kubeconfig: "/root/kubeconfig".to_owned(),
            api: ([127, 0, 0, 1], 1234).into(),
            bind_address: Ipv4Addr::new(127, 1, 2, 200),
            namespace: "ci".to_owned(),
            hostname: "pod".to_owned(),
        };
        Invocation::new(&action, &[], config, placement)
    }

    // Threat model: Host command rules
    #[test]
    fn the_rule_replaces_the_executable() {
        let command = strings(&["/manager", "run"]);
        let args = strings(&["--dir=/run/app"]);
        let invocation = invocation(&ContainerConfig { command, args, ..Default::default() });
        assert_eq!(
            invocation.main_argv(),
            ["/bin/manager", "-v", "run", "--dir=/root/run/app", "--probe=127.1.2.200:8081", "/data"]
        );
        assert_eq!(invocation.exec_argv(&strings(&["/manager", "check"])), ["/bin/manager", "-v", "check"]);
        assert_eq!(invocation.exec_argv(&strings(&["ls", "/data"])), ["ls", "/root/data"]);
    }

    // Threat model: Host command environment
    #[test]
    fn pods_cannot_set_loader_variables_or_the_path() {
        let names =
            ["A", "LD_PRELOAD", "LD_PRELOAD=", "LD_LIBRARY_PATH", "BASH_ENV", "PATH", "HOME", "KUBECONFIG"];
        let envs = names.map(|name| KeyValue { key: name.to_owned(), value: "/data/x".to_owned() }).into();
        let invocation = invocation(&ContainerConfig { envs, ..Default::default() });
        let from_pod = invocation.env().iter().filter(|(_, value)| value.contains("/data/x"));
        assert_eq!(from_pod.map(|(name, _)| name.as_str()).collect::<Vec<_>>(), ["A"]);
        assert_eq!(invocation.env()["LD_LIBRARY_PATH"], "/root/lib");
        assert_eq!(invocation.env()["PYTHONNOUSERSITE"], "1");
    }

    #[test]
    fn maps_only_whole_paths_at_or_below_a_prefix() {
        let paths = PathMap { root: "/r".to_owned(), prefixes: strings(&["/data"]) };
        for (text, expected) in [
            ("/data", "/r/data"),
            ("--dir=/data/a,/data/b:/etc", "--dir=/r/data/a,/r/data/b:/etc"),
            ("cat '/data/é' >/data; ls", "cat '/r/data/é' >/r/data; ls"),
            ("file:///data/a", "file:///r/data/a"),
            ("/data/data", "/r/data/data"),
            (
                "/database /var/data http://data/ http://host/data",
                "/database /var/data http://data/ http://host/data",
            ),
        ] {
            assert_eq!(paths.map(text), expected);
        }
    }
}
