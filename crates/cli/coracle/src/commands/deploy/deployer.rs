//! Sends the requests of `coracle deploy`.

use anyhow::{Context as _, Result, anyhow, bail};
use coracle_apps_api::{AppId, Application, reason};
use coracle_apps_types::settings::Change;
use coracle_apps_types::{AppSpec, AppType, names};
use coracle_dialer::http_client::full;
use coracle_hint::WithHint as _;
use http::Method;

use super::plan::{Plan, Preview};
use super::processes;
use crate::cli::AppOutput;
use crate::commands::app::change::UserChange;
use crate::commands::app::client::{AppClient, decode, escape};
use crate::commands::app::{change, rollout, workers};
use crate::commands::connection::{Connection, status_of};
use crate::commands::output;
use crate::terminal;

/// Deploys releases of one application.
pub(super) struct Deployer {
    pub(super) plan: Plan,
    client: AppClient,
}

impl Deployer {
    pub(super) async fn new(connection: &Connection, default_namespace: &str, plan: Plan) -> Result<Self> {
        let mut client = AppClient { connection: connection.clone(), id: plan.id(default_namespace)? };
        let current = if plan.name.is_some() {
            client.find().await?
        } else {
            let (id, app) = plan.origin.select(&client).await?;
            client.id = id;
            // A token for one application cannot list the others to find the project's.
            let hint = "to select another application, pass --name, or set `name` in coracle.toml";
            if app.is_some() { app } else { client.find().await.hint(hint)? }
        };
        let current = current.map(|app| app.options);
        let mut deployer = Self { plan, client };
        let base = if deployer.plan.replaces { AppSpec::default() } else { current.unwrap_or_default() };
        // Settings that contradict each other are reported before a long build.
        if deployer.plan.preview.is_none() {
            let spec = deployer.plan.settings.apply(&base)?;
            deployer.plan.formation()?.check(&spec)?;
        }
        if let Some(dir) = &base.template.migrations {
            deployer.plan.keep_migrations(dir);
        }
        Ok(deployer)
    }

    /// Builds and deploys a release, waits until it is serving, and prints the outcome.
    pub(super) async fn deploy_once(&self) -> Result<()> {
        self.deploy(self.plan.source.body(&self.plan.selection).await?).await
    }

    /// Repeats that whenever the source changes.
    pub(super) async fn watch(&self) -> Result<()> {
        self.plan.source.watch(&self.plan.selection, async |body| self.deploy(body).await).await
    }

    async fn deploy(&self, body: Vec<u8>) -> Result<()> {
        let formation = self.plan.formation()?;
        let current = self.client.find().await?;
        let mut change = self.plan.settings.change.clone();
        if let Some(app) = &current {
            // Another project may have taken the name during the build.
            if self.plan.name.is_none() {
                self.plan.origin.check(app)?;
            }
            if app.status.serving_release.is_some() && app.status.type_ == Some(AppType::Service) {
                formation.check_replaces_service(&change)?;
            }
        }
        let project = self.plan.origin.record(self.client.id.name(), current.as_ref());
        let before = current.map(|app| app.options).unwrap_or_default();
        let defaults = AppSpec::default();
        formation.complete(&mut change, if self.plan.replaces { &defaults } else { &before });
        if let Some(preview) = &self.plan.preview {
            return self.deploy_preview(preview, &change, body).await.context("failed to deploy the preview");
        }

        let context = || format!("failed to deploy {}", self.client.id.name());
        let worker_body = if formation.workers.is_empty() { Vec::new() } else { body.clone() };
        let accepted = self.upload(&change, &project, body).await.with_context(context)?;
        if self.plan.replaces || self.plan.project_file.is_some() {
            self.report_settings(&before, &accepted.options, &change);
        }
        rollout::finish(&self.client, &accepted, self.plan.timeout, AppOutput::Text)
            .await
            .with_context(context)?;

        // Workers follow the release command, which might change the database's schema.
        for process in &formation.workers {
            let deployed = self.deploy_worker(process, &accepted.options, worker_body.clone()).await;
            deployed.with_context(|| format!("failed to deploy the {process} process"))?;
        }
        if formation.has_web {
            workers::warn_about_others(&self.client, &formation.workers).await;
        }
        Ok(())
    }

    async fn deploy_worker(&self, process: &str, main: &AppSpec, body: Vec<u8>) -> Result<()> {
        let name = workers::name(self.client.id.name(), process);
        let id = AppId::new(self.client.id.namespace(), &name)?;
        let client = AppClient { connection: self.client.connection.clone(), id };
        if let Some(existing) = client.find().await?
            && existing.options.template.args != [process]
        {
            let hint = format!("delete it, or set `{process} = \"\"` under [processes] in coracle.toml");
            bail!(anyhow!("the application {name} exists and runs something else").hint(hint));
        }

        let spinner = terminal::spinner(format!("Deploying {name}"));
        let mut query = change::query(&processes::worker_change(process, main), None)?;
        query += &format!("&copySecretsFrom={}", self.client.id.name());
        let accepted = decode(client.send(Method::PATCH, &query, full(body)).await?).await?;
        drop(spinner);
        rollout::finish(&client, &accepted, self.plan.timeout, AppOutput::Text).await
    }

    async fn deploy_preview(&self, preview: &Preview, change: &Change, body: Vec<u8>) -> Result<()> {
        let original = &self.client.id;
        let id = AppId::new(original.namespace(), &names::preview(original.name(), &preview.suffix))?;
        let mut query = change::query(change, self.plan.source.image())?;
        query += &format!("&copySecrets={}", preview.copies_secrets);
        query.extend(preview.expires_in.as_deref().map(|time| format!("&expiresIn={}", escape(time))));

        let spinner = terminal::spinner(format!("Deploying {}", id.name()));
        let response =
            self.client.send(Method::PUT, &format!("/previews/{}{query}", preview.suffix), full(body)).await;
        let accepted: Application = decode(response.map_err(|error| self.explain(error))?).await?;
        drop(spinner);
        terminal::note(format_args!(
            "{} expires at {}",
            id.name(),
            output::time(accepted.options.expires_at)
        ));

        let client = AppClient { connection: self.client.connection.clone(), id };
        rollout::finish(&client, &accepted, self.plan.timeout, AppOutput::Text).await
    }

    async fn upload(&self, change: &Change, project: &str, body: Vec<u8>) -> Result<Application> {
        let _spinner = terminal::spinner(format!("Deploying {}", self.client.id.name()));
        let mut query = change::query(change, self.plan.source.image())?;
        query += &format!("&project={}", escape(project));
        let mut method = Method::PATCH;
        if self.plan.replaces {
            method = Method::PUT;
            query += "&replace=true";
        }
        let response = self.client.send(method, &query, full(body)).await;
        decode(response.map_err(|error| self.explain(error))?).await
    }

    fn report_settings(&self, before: &AppSpec, after: &AppSpec, change: &Change) {
        let (kept, removed) = UserChange::from_flags(change.clone()).kept_and_removed(before, after);
        if !removed.is_empty() {
            terminal::note(format_args!("removing settings: {}", removed.join(", ")));
        }
        if kept.is_empty() {
            return;
        }
        let which = if self.plan.project_file.is_some() { " that are not in coracle.toml" } else { "" };
        terminal::note(format_args!("keeping settings{which}: {}", kept.join(", ")));
        let or_all = if self.plan.replaces { "" } else { ", or all with --replace" };
        terminal::hint(format_args!("remove one with --unset SETTING{or_all}"));
    }

    fn explain(&self, error: anyhow::Error) -> anyhow::Error {
        let Some(status) = status_of(&error) else {
            let command = self.client.command("releases");
            return error.hint(format!("check whether the release was created with {command}"));
        };
        let message = self.plan.settings.reword(status);
        if status.reason != reason::NAME_CONFLICT {
            return message.into_error();
        }
        let or_file = if self.plan.project_file.is_some() { " or in coracle.toml" } else { "" };
        message.hint(format!("choose another name with --name{or_file}")).into_error()
    }
}
