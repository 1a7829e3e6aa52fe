//! A server and devices as processes on dedicated loopback addresses, so that each can restart unchanged.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Result, ensure};
use coracle_pki::{CertRequest, Credential, Pki, Usage, tls};
use coracle_test_support::isolated;
use coracle_testkit::eventually;
use http::Request;
use serde_json::{Value, json};

use super::{
    Process, agent_token, client_of, cold, coracle, device_token, get_ok, ready_condition, send_json,
    unique_ip,
};

pub(crate) struct Testbed {
    pub(crate) dir: tempfile::TempDir,
    /// The first address of a block, used by the server.
    first: Ipv4Addr,
    has_cold_caches: bool,
}

impl Testbed {
    pub(crate) fn new() -> Self {
        tls::install();
        Self { dir: tempfile::tempdir().unwrap(), first: unique_ip(), has_cold_caches: false }
    }

    /// A testbed whose machines compile every module and store the code in their data directories.
    pub(crate) fn with_cold_caches() -> Self {
        Self { has_cold_caches: true, ..Self::new() }
    }

    pub(crate) fn ip(&self, index: u8) -> String {
        Ipv4Addr::from_bits(self.first.to_bits() + u32::from(index)).to_string()
    }

    fn command(&self, machine: &str, arguments: &[&str]) -> Command {
        let command = coracle(&self.data(machine), arguments);
        if self.has_cold_caches { cold(command) } else { command }
    }

    /// The data directory of `server`, or of a node.
    pub(crate) fn data(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(crate) fn url(&self) -> String {
        format!("https://{}:6443", self.ip(0))
    }

    pub(crate) fn start_server(&self) -> Process {
        Process::start(&mut self.server_command())
    }

    pub(crate) fn server_command(&self) -> Command {
        let arguments = ["server", "--name", "m", "--bind-address", &self.ip(0), "--peer-port", "2380"];
        self.command("server", &arguments)
    }

    pub(crate) fn token(&self) -> String {
        agent_token(&self.data("server"))
    }

    /// Creates a device token, with further `flags` of `coracle join-token create`.
    pub(crate) fn device_token(&self, flags: &[&str]) -> String {
        device_token(&self.data("server"), flags)
    }

    /// Removes the taint of a device, so that pods need no toleration.
    pub(crate) async fn untaint(&self, device: &str) -> Result<()> {
        let path = format!("/api/v1/nodes/{device}");
        self.ready(&path).await?;
        let (code, body) =
            send_json(&self.admin().await, "PATCH", &path, &json!({"spec": {"taints": null}})).await?;
        ensure!(code == 200, "{body}");
        Ok(())
    }

    /// Starts the agent of the node `name`, at the address `index`.
    pub(crate) fn start_agent(&self, name: &str, index: u8, token: &str, more: &[&str]) -> Process {
        Process::start(
            self.agent_command(name, index).args(["--server", &self.url(), "--token", token]).args(more),
        )
    }

    /// The command that joins an agent under a resource limit, given as arguments of `ulimit`.
    pub(crate) fn limited_agent_command(&self, name: &str, index: u8, limit: &str) -> Command {
        let agent = self.agent_command(name, index);
        let mut limited = isolated("sh");
        limited.args(["-c", &format!("ulimit {limit} && exec \"$@\""), "sh"]);
        limited.arg(agent.get_program()).args(agent.get_args());
        limited.args(["--server", &self.url(), "--token", &self.token()]);
        limited.envs(agent.get_envs().filter_map(|(name, value)| Some((name, value?))));
        limited
    }

    /// The command for an agent that has already joined.
    pub(crate) fn agent_command(&self, name: &str, index: u8) -> Command {
        self.command(name, &["agent", "--node-name", name, "--node-ip", &self.ip(index)])
    }

    pub(crate) async fn admin(&self) -> kube::Client {
        client_of(&self.data("server")).await
    }

    /// The path of a file in a node's `pki` directory.
    pub(crate) fn key_file(&self, node: &str, file: &str) -> PathBuf {
        self.data(node).join(node).join("pki").join(file)
    }

    /// A node's client credential, as an attacker would read it from disk.
    pub(crate) fn credential(&self, node: &str) -> Credential {
        let read = |file| std::fs::read_to_string(self.key_file(node, file)).unwrap();
        Credential { cert_pem: read("client.crt"), key_pem: read("client.key") }
    }

    /// A client with an optional certificate, optionally impersonating a user.
    pub(crate) fn client(&self, credential: Option<&Credential>, as_user: Option<&str>) -> kube::Client {
        let ca_pem = std::fs::read_to_string(self.data("server").join("pki/ca.crt")).unwrap();
        let servers = coracle_client::ApiServers::new(&[self.url()]).unwrap();
        let tls = tls::client(credential, &ca_pem).unwrap();
        match as_user {
            Some(user) => coracle_client::remote_impersonating(&servers, tls, user, "test").unwrap(),
            None => coracle_client::remote_with_tls(&servers, tls, None, "test").unwrap(),
        }
    }

    pub(crate) async fn apply(&self, manifest: &str) -> Result<()> {
        let file = self.dir.path().join("manifest.yaml");
        let client = self.admin().await;
        std::fs::write(&file, manifest)?;
        for document in coracle_client::manifest::read(&file)? {
            // A pod waits for the ServiceAccount of its namespace.
            eventually("the object to be created", || async {
                Ok(coracle_client::manifest::apply(&client, &document).await?)
            })
            .await?;
        }
        Ok(())
    }

    /// Waits until the object at `path` satisfies `condition`.
    pub(crate) async fn until(&self, path: &str, condition: impl Fn(&Value) -> bool) -> Result<Value> {
        let client = self.admin().await;
        eventually(path, || async {
            let object: Value = client.request(Request::get(path).body(Vec::new())?).await?;
            ensure!(condition(&object), "{object}");
            Ok(object)
        })
        .await
    }

    /// Waits until a Node or a pod is Ready.
    pub(crate) async fn ready(&self, path: &str) -> Result<Value> {
        self.until(path, |object| ready_condition(object)["status"] == "True").await
    }

    /// Runs the hello sample behind a node port, and returns that port on the agent at address 2.
    pub(crate) async fn serve_hello(&self, namespace: &str) -> Result<String> {
        let manifest = format!(
            "{{apiVersion: v1, kind: Pod, metadata: {{namespace: {namespace}, name: web, labels: {{app: web}}}},
  spec: {{containers: [{{name: c, image: coracle.local/samples/hello}}]}}}}
---
{{apiVersion: v1, kind: Service, metadata: {{namespace: {namespace}, name: web}},
  spec: {{type: NodePort, selector: {{app: web}}, ports: [{{port: 8080}}]}}}}"
        );
        self.apply(&manifest).await?;
        let service = self.until(&format!("/api/v1/namespaces/{namespace}/services/web"), |_| true).await?;
        let address = format!("{}:{}", self.ip(2), service["spec"]["ports"][0]["nodePort"]);
        eventually("a response", || get_ok(&address)).await?;
        Ok(address)
    }

    /// Replaces the certificates of `node` with expired ones.
    pub(crate) fn expire_certificates(&self, node: &str, uid: &Value) -> Result<()> {
        let pki = Pki::load_or_create(Some(&self.data("server").join("pki")))?;
        let client = CertRequest::client(&format!("system:node:{node}"), Some("system:nodes"));
        let serving = CertRequest { sans: vec![coracle_pki::nodes::serving_name(node)], ..client.clone() };
        for (name, request, usage) in [("client", client, Usage::Client), ("serving", serving, Usage::Server)]
        {
            let request = request
                .to_pkcs10_with(&std::fs::read_to_string(self.key_file(node, &format!("{name}.key")))?)?;
            std::fs::write(
                self.key_file(node, &format!("{name}.crt")),
                pki.sign_with_uid(&request, usage, -60, uid.as_str())?,
            )?;
        }
        Ok(())
    }
}
