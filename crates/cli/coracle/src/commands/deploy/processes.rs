//! Converts a project's process types to the settings of applications. This module does no I/O.
//!
//! The image has the start commands, and a container selects one by its name. The `web` process is the application
//! itself, `release` is its release command, and each other type is a worker with the same image.

use anyhow::{Result, anyhow, ensure};
use coracle_apps_types::settings::{self, Change};
use coracle_apps_types::{AppSpec, AppType};
use coracle_build::processes::RELEASE;
use coracle_hint::WithHint as _;

/// The settings that workers have in common with their application.
const SHARED: [&str; 7] =
    ["configMaps", "cpu", "env", "memory", "runtimeConfig", "secrets", "serviceAccount"];

/// How long Heroku lets a `web` process start, which can include commands such as a migration.
const BOOT_TIMEOUT: &str = "60s";

/// Which process types a project has.
pub(super) struct Formation {
    /// `None` for a module or an image, whose process types the CLI does not read.
    has_release: Option<bool>,
    pub(super) has_web: bool,
    /// The worker that the application itself runs, if there is no `web` process.
    main_worker: Option<String>,
    /// The workers that are separate applications.
    pub(super) workers: Vec<String>,
    /// The label of a SQLite database that the project declares.
    pub(super) database: Option<String>,
    /// Whether the `web` process runs schedules itself.
    pub(super) has_timers: bool,
}

impl Formation {
    pub(super) fn new(has_web: bool, has_release: bool, mut workers: Vec<String>) -> Self {
        let main_worker = (!has_web && !workers.is_empty()).then(|| workers.remove(0));
        Self { has_release: Some(has_release), has_web, main_worker, workers, ..Self::unknown() }
    }

    pub(super) fn unknown() -> Self {
        Self {
            has_release: None,
            has_web: false,
            main_worker: None,
            workers: Vec::new(),
            database: None,
            has_timers: false,
        }
    }

    /// Rejects settings with which the project would not work.
    pub(super) fn check(&self, spec: &AppSpec) -> Result<()> {
        ensure!(
            !self.has_timers || spec.scale_to_zero.is_none(),
            anyhow!("cron triggers need a running pod, so the application cannot scale to zero")
                .hint("remove the setting with --unset scale-to-zero")
        );
        Ok(())
    }

    /// Rejects turning a service into a worker, unless the user's `change` names the type.
    pub(super) fn check_replaces_service(&self, change: &Change) -> Result<()> {
        ensure!(
            self.main_worker.is_none() || change.names("type"),
            anyhow!("the application is a service, but the project has no web process")
                .hint("add a web process, or stop serving HTTP with --type worker")
        );
        Ok(())
    }

    /// Adds what the user has not specified to the change of the application, whose settings are `current`.
    pub(super) fn complete(&self, change: &mut Change, current: &AppSpec) {
        let release_command = &current.template.release_command;
        let is_from_procfile = *release_command == [RELEASE];
        if self.has_release == Some(true) && (release_command.is_empty() || is_from_procfile) {
            set_default(change, "releaseCommand", RELEASE);
        } else if self.has_release == Some(false) && is_from_procfile {
            change.unset.extend(settings::find("releaseCommand").map(|setting| (setting, None)));
        }
        // The project has gained a `web` process, so its worker moves to a separate application.
        if matches!(&current.template.args[..], [only] if self.workers.contains(only))
            && self.main_worker.is_none()
        {
            change.unset.extend(
                ["args", "type"].into_iter().filter_map(settings::find).map(|setting| (setting, None)),
            );
        }
        if let Some(worker) = &self.main_worker {
            set_default(change, "args", worker);
            if current.template.type_.is_none() {
                set_default(change, "type", "worker");
            }
        }
        if let (Some(database), None) = (&self.database, &current.template.sqlite) {
            set_default(change, "sqlite", database);
        }
        let is_service = change
            .apply(current)
            .is_ok_and(|spec| spec.template.type_.unwrap_or_default() == AppType::Service);
        let has_own_timeout =
            current.template.health_timeout.as_ref().is_some_and(|time| time != BOOT_TIMEOUT);
        if self.has_web && is_service && !has_own_timeout {
            set_default(change, "healthTimeout", BOOT_TIMEOUT);
        }
    }
}

/// The change that makes an application run `process` with the settings of `main`. Its other settings remain.
pub(super) fn worker_change(process: &str, main: &AppSpec) -> Change {
    let mut change = Change::default();
    set_default(&mut change, "type", "worker");
    set_default(&mut change, "args", process);
    change.unset.extend(SHARED.into_iter().filter_map(settings::find).map(|setting| (setting, None)));
    change
        .set
        .extend(settings::list(main).into_iter().filter(|(setting, _)| SHARED.contains(&setting.field)));
    change
}

fn set_default(change: &mut Change, field: &str, text: &str) {
    if let Some(setting) = settings::find(field)
        && !change.sets(setting)
        && !change.unsets(field)
    {
        change.set.push((setting, text.to_owned()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn complete(formation: &Formation, current: &AppSpec) -> AppSpec {
        let mut change = Change::default();
        formation.complete(&mut change, current);
        change.apply(current).unwrap()
    }

    #[test]
    fn release_command_follows_the_procfile_unless_the_user_set_one() {
        let with_release = Formation::new(true, true, Vec::new());
        let without_release = Formation::new(true, false, Vec::new());
        let mut spec = complete(&with_release, &AppSpec::default());
        assert_eq!(spec.template.release_command, ["release"]);
        assert!(complete(&without_release, &spec).template.release_command.is_empty());

        spec.template.release_command = vec!["own".to_owned()];
        for formation in [with_release, without_release] {
            assert_eq!(complete(&formation, &spec).template.release_command, ["own"]);
        }
    }

    #[test]
    fn project_without_a_web_process_is_a_worker() {
        let formation = Formation::new(false, false, vec!["bot".to_owned(), "clock".to_owned()]);
        let spec = complete(&formation, &AppSpec::default());
        assert_eq!(spec.template.type_, Some(AppType::Worker));
        assert_eq!(spec.template.args, ["bot"]);
        assert_eq!(formation.workers, ["clock"]);

        let mut change = Change::default();
        formation.check_replaces_service(&change).unwrap_err();
        set_default(&mut change, "type", "worker");
        formation.check_replaces_service(&change).unwrap();

        let with_web = complete(&Formation::new(true, false, vec!["bot".to_owned()]), &spec);
        assert_eq!(with_web.template.type_, None);
        assert!(with_web.template.args.is_empty());
        assert_eq!(with_web.template.health_timeout.as_deref(), Some("60s"));
    }

    #[test]
    fn declared_database_is_granted_and_cron_triggers_exclude_scaling_to_zero() {
        let formation =
            Formation { database: Some("shop".to_owned()), has_timers: true, ..Formation::unknown() };
        let mut spec = complete(&formation, &AppSpec::default());
        assert_eq!(spec.template.sqlite.as_deref(), Some("shop"));
        formation.check(&spec).unwrap();

        spec.scale_to_zero = Some("5m".to_owned());
        assert!(formation.check(&spec).is_err());
    }

    #[test]
    fn worker_gets_the_configuration_but_not_the_hosts() {
        let mut main = AppSpec { hosts: vec!["shop.test".to_owned()], ..AppSpec::default() };
        main.template.env.insert("MODE".to_owned(), "live".to_owned());
        let mut earlier = AppSpec { replicas: Some(3), ..AppSpec::default() };
        earlier.template.secrets.push("shop-1".to_owned());

        let worker = worker_change("worker", &main).apply(&earlier).unwrap();
        assert_eq!(worker.template.env, main.template.env);
        assert!(worker.template.secrets.is_empty());
        assert_eq!(worker.replicas, Some(3));
        assert!(worker.hosts.is_empty());
    }
}
