//! The applications that run the workers of another application's `Procfile`.

use coracle_apps_types::AppType;

use super::client::{AppClient, list_apps};
use crate::commands::connection::status_of;
use crate::terminal;

/// The name of the application that runs a process type of `app`.
pub(in crate::commands) fn name(app: &str, process: &str) -> String {
    // Consecutive dashes are reserved for previews.
    let words: Vec<_> = process.split(['-', '_']).filter(|word| !word.is_empty()).collect();
    format!("{app}-{}", words.join("-").to_ascii_lowercase())
}

/// Warns about the application's workers whose process types are not in `expected`, because nothing stops them.
pub(in crate::commands) async fn warn_about_others(client: &AppClient, expected: &[String]) {
    let namespace = client.id.namespace();
    let apps = match list_apps(&client.connection, namespace).await {
        Ok(apps) => apps,
        // A user who is limited to one application cannot deploy workers.
        Err(error) if status_of(&error).is_some_and(|status| status.code == 403) => return,
        Err(error) => return terminal::warning(format!("failed to list workers: {error:#}")),
    };

    for app in apps.iter().filter(|app| app.options.template.type_ == Some(AppType::Worker)) {
        if let [process] = &app.options.template.args[..]
            && app.name == name(client.id.name(), process)
            && !expected.contains(process)
        {
            let worker = &app.name;
            terminal::warning(format!("the {process} process remains deployed as {worker}"));
            terminal::hint(format_args!("delete it with `coracle app delete -a {worker} -n {namespace}`"));
        }
    }
}
