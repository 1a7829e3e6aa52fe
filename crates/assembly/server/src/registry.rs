//! The cluster's own image registry, mounted in the API server: the same port, the same credentials, the
//! same roles. So it costs nothing at start-up, and agents behind NAT reach it as they reach the server.

use std::collections::HashSet;
use std::error::Error;
use std::sync::Arc;

use axum::body::Body;
use axum::response::IntoResponse as _;
use coracle_api::user::UserInfo;
use coracle_apiserver::config::{Access, Mount};
use coracle_apiserver::request::Verb;
use coracle_apps_types::runner::DATA_REPOSITORY;
use coracle_cluster_migration::Migration;
use coracle_images::{CLUSTER_REGISTRY, ClusterRegistry, Reference};
use coracle_registry::{AccessDenied, Config, Peers, RetainedImages, Service};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::{Method, Request, Response, StatusCode};

use crate::config::ServerConfig;
use crate::controllers::CONTROLLER_MANAGER_USER;
use crate::store::Store;

/// The API group and resource that represent a repository in RBAC rules.
const RESOURCE: (&str, &str) = ("registry.coracle.dev", "repositories");
const MIGRATION_PENDING: &str = "unused images are retained until the cluster's upgrade is complete";

/// Creates a server's registry. `tls` authenticates it to the other servers.
pub(crate) fn service(config: &ServerConfig, store: &Store, tls: Arc<rustls::ClientConfig>) -> Service {
    Service::new(Config {
        dir: config.dir.join("registry"),
        durable: !config.ephemeral,
        quota_bytes: config.registry.quota_bytes,
        kv: store.kv(),
        peers: Arc::new(Servers { store: store.clone(), tls }),
    })
}

/// Serves a registry on the API server's port.
pub(crate) fn mount(service: Service, migration: Arc<Migration>) -> Arc<dyn Mount> {
    Arc::new(RegistryMount { service, migration })
}

/// Makes a registry keep the images that workloads name. The result must live as long as the server.
pub(crate) fn retain_used_images(
    service: &Service,
    handler: coracle_apps_api::Handler,
    migration: Arc<Migration>,
) -> Arc<dyn RetainedImages> {
    let user = UserInfo::new("system:registry", [UserInfo::MASTERS]);
    let client = coracle_client::in_process(handler, user, "coracle-registry");
    let images: Arc<dyn RetainedImages> = Arc::new(UsedImages { client, migration });
    service.set_retained(&images);
    images
}

struct UsedImages {
    client: kube::Client,
    migration: Arc<Migration>,
}

impl RetainedImages for UsedImages {
    fn list(&self) -> BoxFuture<'_, Result<HashSet<Reference>, Box<dyn Error + Send + Sync>>> {
        Box::pin(async move {
            if self.migration.is_pending() {
                return Err(MIGRATION_PENDING.into());
            }
            coracle_apps_controller::images_in_use(&self.client).await.map_err(Into::into)
        })
    }
}

struct RegistryMount {
    service: Service,
    migration: Arc<Migration>,
}

impl Mount for RegistryMount {
    fn serves(&self, path: &str) -> bool {
        Service::serves(path)
    }

    fn uses_dedicated_port(&self) -> bool {
        true
    }

    fn handle<'a>(&'a self, access: &'a dyn Access, request: Request<Body>) -> BoxFuture<'a, Response<Body>> {
        let prunes = |query: &str| query.split('&').any(|parameter| parameter == "prune=true");
        if self.migration.is_pending()
            && request.method() == Method::DELETE
            && request.uri().query().is_some_and(prunes)
        {
            return std::future::ready((StatusCode::CONFLICT, MIGRATION_PENDING).into_response()).boxed();
        }
        async move { self.service.handle(&Authorizer(access), request).await }.boxed()
    }

    fn unauthorized(&self) -> Response<Body> {
        Service::unauthorized()
    }
}

/// Authorizes registry requests through the API server.
struct Authorizer<'a>(&'a dyn Access);

impl Authorizer<'_> {
    /// Whether the caller is a node that needs this repository for a pod that may use it.
    fn is_for_node(&self, namespace: Option<&str>, name: &str) -> bool {
        let path = namespace.map_or_else(|| name.to_owned(), |namespace| format!("{namespace}/{name}"));
        let is_in_repository = |image: &str| {
            image
                .parse::<Reference>()
                .is_ok_and(|reference| reference.domain() == CLUSTER_REGISTRY && reference.path() == path)
        };
        let user = self.0.user();
        // Certificates not bound to a Node were issued on a server; its in-process nodes pull with one of
        // them.
        user.in_group("system:nodes")
            && (user.uid.is_empty()
                || path == coracle_upgrade::REPOSITORY
                || self.0.runs_image(namespace, &is_in_repository))
    }
}

impl coracle_registry::Access for Authorizer<'_> {
    fn authorize<'a>(
        &'a self,
        verb: &'static str,
        namespace: Option<&'a str>,
        name: Option<&'a str>,
    ) -> BoxFuture<'a, Result<(), AccessDenied>> {
        async move {
            if namespace.is_some() && name == Some(DATA_REPOSITORY) && !may_use_run_data(self.0.user()) {
                let reason =
                    format!("repository {DATA_REPOSITORY} is reserved for the input and output of runs");
                return Err(AccessDenied { reason });
            }
            if verb == "get" && name.is_some_and(|name| self.is_for_node(namespace, name)) {
                return Ok(());
            }
            let verb = match verb {
                "get" => Verb::Get,
                "list" => Verb::List,
                "delete" => Verb::Delete,
                _ => Verb::Update,
            };
            self.0
                .authorize(verb, RESOURCE, namespace, name)
                .await
                .map_err(|status| AccessDenied { reason: status.message })
        }
        .boxed()
    }

    fn is_anonymous(&self) -> bool {
        self.0.user().in_group(UserInfo::UNAUTHENTICATED)
    }
}

/// Runs can be private, so no role grants access to their data. The Run controller, the REST API and the replication
/// between servers are members of `system:masters`.
fn may_use_run_data(user: &UserInfo) -> bool {
    user.in_group(UserInfo::MASTERS) || user.name == CONTROLLER_MANAGER_USER
}

/// Lists the running servers as registry peers. That includes this one, which just reports a miss.
struct Servers {
    store: Store,
    tls: Arc<rustls::ClientConfig>,
}

impl Peers for Servers {
    fn servers(&self) -> BoxFuture<'_, Result<Vec<ClusterRegistry>, coracle_store::Error>> {
        async move {
            let mut servers = coracle_apiserver::servers(&*self.store.kv()).await?;
            // The record of a replaced server may have the same address as its replacement's.
            servers.sort_unstable();
            servers.dedup();
            let to_registry =
                |address| ClusterRegistry { url: format!("https://{address}"), tls: (*self.tls).clone() };
            Ok(servers.into_iter().map(to_registry).collect())
        }
        .boxed()
    }

    fn voters(&self) -> Option<usize> {
        Some(self.store.embedded()?.members().iter().filter(|member| member.is_voter).count())
    }
}

#[cfg(test)]
mod tests {
    use coracle_api::status::Status;
    use coracle_apps_api::Handler;
    use coracle_registry::Access as _;
    use tokio_util::sync::CancellationToken;

    use super::*;

    /// A user whose roles allow everything, and who runs every image if it is a node.
    struct Unrestricted(UserInfo);

    impl Access for Unrestricted {
        fn user(&self) -> &UserInfo {
            &self.0
        }

        fn runs_image(&self, _: Option<&str>, _: &dyn Fn(&str) -> bool) -> bool {
            true
        }

        fn authorize<'a>(
            &'a self,
            _: Verb,
            _: (&'a str, &'a str),
            _: Option<&'a str>,
            _: Option<&'a str>,
        ) -> BoxFuture<'a, Result<(), Status>> {
            Box::pin(async { Ok(()) })
        }

        fn handler(&self) -> Handler {
            unreachable!()
        }

        fn authorized_handler(&self) -> Handler {
            unreachable!()
        }

        fn share(&self) -> Arc<dyn Access> {
            unreachable!()
        }

        fn shutdown_token(&self) -> CancellationToken {
            unreachable!()
        }
    }

    // Threat model: Runs
    #[tokio::test]
    async fn only_the_control_plane_uses_the_data_of_runs() {
        for (name, group, expected) in [
            ("ann", "admins", false),
            ("system:node:a", "system:nodes", false),
            ("system:apiserver-kubelet-client", UserInfo::MASTERS, true),
            (CONTROLLER_MANAGER_USER, UserInfo::AUTHENTICATED, true),
        ] {
            let access = Unrestricted(UserInfo::new(name, [group]));
            let authorizer = Authorizer(&access);
            for verb in ["get", "update", "delete"] {
                let outcome = authorizer.authorize(verb, Some("team"), Some(DATA_REPOSITORY)).await;
                assert_eq!(outcome.is_ok(), expected, "{name} {verb}");
                authorizer.authorize(verb, Some("team"), Some("web")).await.unwrap();
            }
        }
    }
}
