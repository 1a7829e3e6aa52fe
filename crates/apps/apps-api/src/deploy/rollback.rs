//! Derives an App's next spec from an earlier release. The application keeps its data and its restrictions, and by
//! default its secrets.

use coracle_api::status::Status;
use coracle_apps_types::validation::validate_for_image;
use coracle_apps_types::{App, AppSpec, AppType, History, Release, Template};
use coracle_hint::Message;
use coracle_objects::object;
use k8s_openapi::api::core::v1::Secret;
use schemars::JsonSchema;
use serde::Deserialize;

use super::update;
use crate::application;
use crate::caller::{Client, named_path};
use crate::id::AppId;
use crate::invalid::{conflict, invalid, invalid_setting};

/// The parameters of a rollback.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Rollback {
    /// The number of a release. The default is the last healthy one with other code or settings.
    #[schemars(range(min = 1, max = 4_294_967_295_u32))]
    release: Option<u32>,
    /// Also restores the secret variables, the Secrets and the runtime configuration that the release had.
    restore_secrets: bool,
}

impl Rollback {
    /// Returns the next spec.
    pub(super) async fn prepare(&self, caller: &Client, app: &App) -> Result<AppSpec, Status> {
        let history = application::history(caller, app).await?;
        let target = self.target(app, &history)?;
        let current = application::base_spec(caller, app).await?.template;

        let mut template = target.rollback_template();
        let current_traits = history.traits_of(&current.image).unwrap_or_default();
        template.keep_volume(target.spec.traits, &current, current_traits);
        template.key_value_store = current.key_value_store;
        template.keep_restrictions(&current);
        template.restore_secrets = self.restore_secrets;
        if !self.restore_secrets {
            template.keep_secrets(&current);
            remove_hiding_variables(&caller.privileged(), app, &mut template, &current).await?;
        }
        update::retry_if_failed(&mut template, app);

        let spec = AppSpec { template, ..app.spec.clone() };
        validate_for_image(&spec, target.spec.traits).map_err(|error| invalid_setting(&error))?;
        Ok(spec)
    }

    fn target<'a>(&self, app: &App, history: &'a History) -> Result<&'a Release, Status> {
        let name = object::name(&app.metadata);
        let missing =
            |what: &str| Status::failure(404, "NotFound", format!("application {name} has no {what}"));
        if let Some(number) = self.release {
            let target = history.get(number).ok_or_else(|| missing(&format!("release {number}")))?;
            if !target.has_served() {
                return Err(invalid("release", &number.to_string(), "a release that has served"));
            }
            return Ok(target);
        }

        let target = history.previous(self.restore_secrets);
        let target =
            target.ok_or_else(|| missing("previous release that served with other code or settings"))?;
        let is_service = |release: &Release| release.app_type() == AppType::Service;
        if history.serving().is_some_and(is_service) && !is_service(target) {
            let number = target.spec.number;
            let message = Message::new(format!(
                "application {name} is a service, but release {number} does not serve HTTP"
            ));
            return Err(conflict(
                message.hint("to return to that release anyway, specify its number").to_string(),
            ));
        }
        Ok(target)
    }
}

/// Removes the variables that have since become secrets, because their old values would take precedence.
async fn remove_hiding_variables(
    privileged: &Client,
    app: &App,
    template: &mut Template,
    current: &Template,
) -> Result<(), Status> {
    let id = AppId::of(app);
    for name in current.secrets.iter().chain(&current.secret_variables) {
        let secret = privileged.read::<Secret>(&named_path::<Secret>(&id, name)).await?;
        let data = secret.and_then(|secret| secret.data).unwrap_or_default();
        template.env.retain(|name, _| !data.contains_key(name) || current.env.contains_key(name));
    }
    Ok(())
}
