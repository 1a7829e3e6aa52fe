//! `coracle deploy`: deploys code and settings through the applications API and reports the outcome.
//!
//! `plan` combines the flags with `coracle.toml`, `naming` selects the application if they do not, `source` builds the
//! request body, and `deployer` sends it.

mod deployer;
mod identity;
mod naming;
mod plan;
mod processes;
pub(super) mod source;

use std::io::Write as _;

use anyhow::{Result, ensure};
use coracle_apps_types::{App, AppSpec};
use coracle_build::sources::Sources;
use serde_json::json;

use self::deployer::Deployer;
use self::plan::Plan;
use super::connection::Connection;
use super::shutdown_signal;
use super::target::Target;
use crate::cli::{DeployArgs, DryRun, Output};
use crate::terminal;

pub(super) async fn run(arguments: DeployArgs) -> Result<()> {
    ensure!(!arguments.watch || arguments.dry_run == DryRun::None, "--watch cannot be used with --dry-run");
    let plan = Plan::read(&arguments)?;
    if arguments.dry_run == DryRun::Client {
        return print_app(&plan, arguments.output).await;
    }
    let target = Target::resolve(&arguments.cluster)?;
    let namespace = target.announce("deploy").await?.default_namespace().to_owned();
    let connection = Connection::new(target.config().await?, "deploy")?;
    let deployer = Deployer::new(&connection, &namespace, plan).await?;
    if !arguments.watch {
        return deployer.deploy_once().await;
    }
    tokio::select! {
        failed = watch(&arguments, &connection, &namespace, deployer) => failed,
        signaled = shutdown_signal() => signaled,
    }
}

/// Redeploys whenever the source changes, and starts over whenever `coracle.toml` does.
async fn watch(
    arguments: &DeployArgs,
    connection: &Connection,
    namespace: &str,
    first: Deployer,
) -> Result<()> {
    let Some(path) = first.plan.project_file.clone() else { return first.watch().await };
    let mut file = Sources::read(std::slice::from_ref(&path));
    let mut current: Result<Deployer> = Ok(first);
    loop {
        match &current {
            Ok(deployer) => tokio::select! {
                failed = deployer.watch() => return failed,
                () = file.changed() => {}
            },
            Err(error) => {
                terminal::error(error);
                terminal::note(format_args!("Waiting for changes to {}", path.display()));
                file.changed().await;
            }
        }
        let reread = async {
            let plan = Plan::read(arguments)?;
            // Otherwise, the source would be deployed under another name.
            ensure!(
                plan.project_file.as_ref() == Some(&path),
                "{} no longer applies to {}",
                path.display(),
                arguments.source
            );
            Deployer::new(connection, namespace, plan).await
        };
        current = reread.await;
    }
}

/// Prints the App of a new application, without contacting a cluster.
async fn print_app(plan: &Plan, output: Output) -> Result<()> {
    let id = plan.id("default")?;
    plan.settings.apply(&AppSpec::default())?;
    let mut change = plan.settings.change.clone();
    plan.formation()?.complete(&mut change, &AppSpec::default());
    let mut app = App { spec: change.apply(&AppSpec::default())?, ..App::default() };
    app.metadata.name = Some(id.name().to_owned());
    // Otherwise, kubectl chooses the namespace. The name of an uploaded image contains it.
    if plan.namespace.is_some() || plan.source.image().is_none() {
        app.metadata.namespace = Some(id.namespace().to_owned());
    }
    app.spec.template.image = match plan.source.image() {
        Some(image) => image.to_owned(),
        None => {
            terminal::note("a dry run does not upload the image that the App refers to");
            id.image(&source::digest(plan.source.body(&plan.selection).await?)?)
        }
    };
    let text = match output {
        Output::Json => format!("{:#}\n", json!(app)),
        Output::Yaml => coracle_json::yaml::to_string(&json!(app))?,
    };
    Ok(std::io::stdout().write_all(text.as_bytes())?)
}
