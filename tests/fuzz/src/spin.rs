//! Targets for the descriptions of Spin applications.

use coracle_spin::cron::Timer;
use coracle_spin::{App, ComponentLayout, EventSource, Manifest};
use jiff::Timestamp;

/// Parses a `spin.toml`. Its locked application must be accepted after a round trip through JSON.
pub fn spin_manifest(data: &[u8]) -> bool {
    let Ok(text) = std::str::from_utf8(data) else { return false };
    let Ok(manifest) = Manifest::parse(text) else { return false };
    let digests = manifest.components.iter().map(|inputs| (inputs.id.clone(), Default::default())).collect();
    let json = serde_json::to_vec(&manifest.lock(&digests)).unwrap();
    run(&App::from_json(&json).expect("a node should accept what was packed"));
    true
}

/// Parses the locked application of an image.
pub fn spin_application(data: &[u8]) -> bool {
    let _ = ComponentLayout::list(data);
    App::from_json(data).map(|app| run(&app)).is_ok()
}

/// Evaluates an application's variables, outbound hosts, schedules and routes.
fn run(app: &App) {
    let variable = |_: &str| Some("example.com".to_owned());
    for settings in app.settings(variable).unwrap_or_default().values() {
        let _ = settings.allowed_hosts.allows("https", "a.example.com", Some(443));
        let _ = settings.allowed_hosts.allows("mqtt", "10.0.0.1", None);
    }
    for trigger in app.event_triggers(variable).unwrap_or_default() {
        if let EventSource::Cron(schedule) = &trigger.source {
            let _ = Timer::new(schedule, Timestamp::UNIX_EPOCH).poll(Timestamp::UNIX_EPOCH);
        }
    }
    for path in ["", "/", "/a", "/shop/users/7/a.b", "//é/%2f/"] {
        if let Some(matched) = app.router.route(path) {
            let _ = matched.headers("http", "example.com", path, ([192, 0, 2, 1], 1).into());
        }
    }
    let _ = app.info("sha256:0");
}
