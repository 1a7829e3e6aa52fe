//! `coracle fault`, `clock`, `reset` and `snapshot`.

use anyhow::{Context as _, Result};
use coracle_client::controls::{Controls, Fault, RequestFault, RequestMatch};
use coracle_client::user_agent;

use crate::cli::{ControlCommand, FaultCommand, KubeconfigFlag, MatchArgs};

pub(super) async fn run(command: ControlCommand) -> Result<()> {
    match command {
        ControlCommand::Fault { cluster, command } => fault(&connect(cluster).await?, command).await,
        ControlCommand::Reset { cluster, namespace } => {
            Ok(connect(cluster).await?.reset_namespace(&namespace).await?)
        }
        ControlCommand::Snapshot { cluster, directory } => {
            Ok(connect(cluster).await?.snapshot(&directory).await?)
        }
        ControlCommand::Clock { cluster, advance } => {
            let controls = connect(cluster).await?;
            let now = match advance {
                Some(by) => controls.advance_clock(by).await?,
                None => controls.now().await?,
            };
            println!("{}", coracle_api::time::format_seconds(now));
            Ok(())
        }
    }
}

async fn connect(cluster: KubeconfigFlag) -> Result<Controls> {
    let path = cluster.explicit_path();
    let path = path.context(
        "no cluster specified\n\
         hint: set --kubeconfig or KUBECONFIG to the path printed by `coracle up --ephemeral`",
    )?;
    Ok(Controls::new(coracle_client::remote(path, &user_agent("controls")).await?))
}

async fn fault(controls: &Controls, command: FaultCommand) -> Result<()> {
    let to_match = |MatchArgs { resources, namespace, user }| RequestMatch {
        resources: resources.iter().map(|name| plural(name)).collect(),
        namespace,
        user,
    };
    let fault = match command {
        FaultCommand::NodeDown { name } => Fault::NodeDown(name),
        FaultCommand::NodeUp { name } => Fault::NodeUp(name),
        FaultCommand::Webhook { name } => Fault::Webhook(name),
        FaultCommand::Api { matching, verbs, delay, status, times } => {
            let delay_ms = delay.unwrap_or_default().as_millis().try_into()?;
            Fault::Api(RequestFault { matching: to_match(matching), verbs, delay_ms, status, times })
        }
        FaultCommand::ExpireWatches(matching) => {
            let injected = controls.inject(Fault::ExpireWatches(to_match(matching))).await?;
            println!("watches expired: {}", injected.expired_watches);
            return Ok(());
        }
        FaultCommand::Ls => {
            println!("{}", serde_json::to_string_pretty(&controls.faults().await?)?);
            return Ok(());
        }
        FaultCommand::Clear => return Ok(controls.clear_faults().await?),
    };
    controls.inject(fault).await?;
    Ok(())
}

/// Resolves any kubectl-style name (`deploy`, `Deployment`, `deployments.apps/status`) to the plural used in
/// request paths.
fn plural(name: &str) -> String {
    let (resource, subresource) = name.split_at(name.find('/').unwrap_or(name.len()));
    let resource = resource.split('.').next().unwrap_or_default().to_ascii_lowercase();
    let mut builtin = coracle_api::resource::builtin().iter();
    let resolved =
        builtin.find(|it| it.singular == resource || it.short_names.iter().any(|short| *short == resource));
    format!("{}{subresource}", resolved.map_or(&*resource, |it| &it.plural))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolves_kubectl_resource_names() {
        for (name, expected) in [
            ("deploy", "deployments"),
            ("Deployment", "deployments"),
            ("deployments.apps/status", "deployments/status"),
            ("boats.example.com", "boats"),
        ] {
            assert_eq!(plural(name), expected);
        }
    }
}
