//! Calls the applications API with curl and an access token, as its users do.

use coracle_api::encoding::decode_base64;
use kube::config::Kubeconfig;
use serde_json::Value;

use super::Cluster;

/// The CA certificate in the home directory. An ephemeral cluster has it only in its kubeconfig.
const CA_FILE: &str = "cluster-ca.crt";

/// A client with a token.
pub(crate) struct Rest<'a> {
    cluster: &'a Cluster,
    pub(crate) token: String,
}

impl Cluster {
    /// Creates a token with these arguments of `coracle admin token create`.
    pub(crate) fn rest(&self, arguments: &str) -> Rest<'_> {
        let server = Kubeconfig::read_from(self.kubeconfig()).unwrap().clusters.remove(0).cluster.unwrap();
        let ca_pem = decode_base64(&server.certificate_authority_data.unwrap()).unwrap();
        std::fs::write(self.path(CA_FILE), ca_pem).unwrap();

        Rest { cluster: self, token: self.sh(&format!("coracle admin token create {arguments}")) }
    }
}

impl Rest<'_> {
    /// A curl command for `request`, which is a method and a path. A relative path is in the test's namespace.
    pub(crate) fn curl(&self, request: &str, flags: &str) -> String {
        let (method, path) = request.split_once(' ').unwrap();
        let prefix = match path.starts_with('/') {
            true => String::new(),
            false => format!("/coracle/v1/namespaces/{}/", self.cluster.namespace()),
        };
        format!(
            "curl -sS -g --cacert {} -H 'Authorization: Bearer {}' -X {method} {flags} '{}{prefix}{path}'",
            self.cluster.path(CA_FILE).display(),
            self.token,
            self.cluster.url(),
        )
    }

    /// Returns the status code and the body. A body that is not JSON becomes a string.
    pub(crate) fn send(&self, request: &str, flags: &str) -> (u16, Value) {
        let printed = self.cluster.sh(&self.curl(request, &format!("{flags} -w '%{{http_code}}'")));
        let (body, code) = printed.split_at(printed.len() - 3);
        (code.parse().unwrap(), serde_json::from_str(body).unwrap_or_else(|_| body.into()))
    }

    #[track_caller]
    pub(crate) fn expect(&self, expected: u16, request: &str, flags: &str) -> Value {
        let (code, body) = self.send(request, flags);
        assert_eq!(code, expected, "{request} {flags}: {body:#}");
        body
    }
}
