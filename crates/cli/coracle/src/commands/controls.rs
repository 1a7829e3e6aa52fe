//! `coracle cluster fault`, `clock`, `reset` and `snapshot`.

use anyhow::Result;
use coracle_client::controls::{Controls, Fault, RequestFault, RequestMatch};

use super::target::Target;
use crate::cli::{ClusterArgs, ControlCommand, FaultCommand, MatchArgs};

pub(super) async fn run(command: ControlCommand) -> Result<()> {
    match command {
        ControlCommand::Fault { cluster, command } => {
            let is_change = !matches!(command, FaultCommand::List);
            fault(&connect(&cluster, is_change).await?, command).await
        }
        ControlCommand::Reset { cluster, namespace } => {
            Ok(connect(&cluster, true).await?.reset_namespace(&namespace).await?)
        }
        ControlCommand::Snapshot { cluster, directory } => {
            Ok(connect(&cluster, false).await?.snapshot(&directory).await?)
        }
        ControlCommand::Clock { cluster, advance } => {
            let controls = connect(&cluster, advance.is_some()).await?;
            let now = match advance {
                Some(by) => controls.advance_clock(by).await?,
                None => controls.now().await?,
            };
            println!("{}", coracle_api::time::format_seconds(now));
            Ok(())
        }
    }
}

async fn connect(cluster: &ClusterArgs, is_change: bool) -> Result<Controls> {
    let target = Target::resolve(cluster)?;
    Ok(Controls::new(if is_change {
        target.announce("controls").await?
    } else {
        target.check("controls").await?
    }))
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
        FaultCommand::List => {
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
    let resolved = builtin.find(|candidate| {
        candidate.singular == resource || candidate.short_names.iter().any(|short| *short == resource)
    });
    format!("{}{subresource}", resolved.map_or(&*resource, |resolved| &resolved.plural))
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
