//! Resolves the user and groups that a container runs as: from its configuration, else from its image.

use coracle_cri::NON_ROOT;
use coracle_cri::runtime::v1::{ContainerConfig, SupplementalGroupsPolicy};
use coracle_wasi::files::{Credentials, read_image_file};
use coracle_wasi::image::GuestImage;
use coracle_wasi::spec::SpecError;

/// The UID and GID of `nobody` on Linux.
const NOBODY: u32 = 65_534;
/// Maximum size of `/etc/passwd` or `/etc/group`.
const ACCOUNTS_BYTES_MAX: u64 = 1 << 20;
/// A container's credentials, and the owner of its image's files.
#[derive(Clone)]
pub(crate) struct Identity {
    pub(crate) credentials: Credentials,
    pub(crate) image_owner: (u32, u32),
}

impl Identity {
    /// # Errors
    /// If a group is set without a user, as CRI requires.
    pub(crate) fn new(config: &ContainerConfig, image: &GuestImage) -> Result<Self, SpecError> {
        let security = config.linux.as_ref().and_then(|linux| linux.security_context.as_ref());
        let number = |value: i64| u32::try_from(value).unwrap_or(NOBODY);
        let image_user = resolve_user(&image.user, image);
        let image_owner = if image.is_root_owned { (0, 0) } else { image_user };
        let username =
            security.map(|security| security.run_as_username.as_str()).filter(|name| !name.is_empty());
        let (mut user, mut group) = username.map_or(image_user, |name| resolve_user(name, image));
        if let Some(requested) = security.and_then(|security| security.run_as_user.as_ref()) {
            user = number(requested.value);
            group = primary_group(number(requested.value), image);
        }
        if user == 0 && config.annotations.contains_key(NON_ROOT) {
            user = NOBODY;
            group = NOBODY;
        }
        if let Some(requested) = security.and_then(|security| security.run_as_group.as_ref()) {
            if username.is_none() && security.is_some_and(|security| security.run_as_user.is_none()) {
                return Err(SpecError::GroupWithoutUser);
            }
            group = number(requested.value);
        }
        let is_strict = security.is_some_and(|security| {
            security.supplemental_groups_policy() == SupplementalGroupsPolicy::Strict
        });
        let mut groups = if is_strict { Vec::new() } else { image_groups(user, image) };
        groups
            .extend(security.iter().flat_map(|security| &security.supplemental_groups).map(|id| number(*id)));
        Ok(Self { credentials: Credentials { user, group, groups }, image_owner })
    }
}

/// Resolves an image's `USER` (`user[:group]`, as numbers or names) to a UID and GID.
fn resolve_user(text: &str, image: &GuestImage) -> (u32, u32) {
    let (user, group) = text.split_once(':').map_or((text, None), |(user, group)| (user, Some(group)));
    if user.is_empty() {
        return (0, 0);
    }
    let (user, own_group) = match user.parse() {
        Ok(number) => (number, primary_group(number, image)),
        Err(_) => {
            let found = find_entry(image, "/etc/passwd", |fields| fields.first() == Some(&user));
            found.map_or((conventional_id(user), conventional_id(user)), |fields| {
                (id_field(&fields, 2), id_field(&fields, 3))
            })
        }
    };
    let group = group.map(|group| {
        group.parse().unwrap_or_else(|_| {
            let found = find_entry(image, "/etc/group", |fields| fields.first() == Some(&group));
            found.map_or(conventional_id(group), |fields| id_field(&fields, 2))
        })
    });
    (user, group.unwrap_or(own_group))
}

/// The ID of a user or group that the image does not list. Built images lack the account files of their base image.
fn conventional_id(name: &str) -> u32 {
    match name {
        "root" => 0,
        // The user of the distroless images.
        "nonroot" => 65532,
        _ => NOBODY,
    }
}

/// The user's primary group in the image's `/etc/passwd`, or 0 if not listed.
fn primary_group(user: u32, image: &GuestImage) -> u32 {
    account(user, image).map_or(0, |fields| id_field(&fields, 3))
}

/// The groups that list the user as a member in the image's `/etc/group`.
fn image_groups(user: u32, image: &GuestImage) -> Vec<u32> {
    let Some(name) = account(user, image).and_then(|fields| fields.into_iter().next()) else {
        return Vec::new();
    };
    let text = read_accounts(image, "/etc/group").unwrap_or_default();
    let groups = text.lines().filter_map(|line| {
        let [_, _, id, members] = line.split(':').collect::<Vec<_>>()[..] else { return None };
        id.parse().ok().filter(|_| members.split(',').any(|member| member == name))
    });
    groups.collect()
}

/// The fields of the user's line in the image's `/etc/passwd`.
fn account(user: u32, image: &GuestImage) -> Option<Vec<String>> {
    let user = user.to_string();
    find_entry(image, "/etc/passwd", |fields| fields.get(2) == Some(&user.as_str()))
}

fn id_field(fields: &[String], index: usize) -> u32 {
    fields.get(index).and_then(|text| text.parse().ok()).unwrap_or(NOBODY)
}

/// Returns the fields of the first line of `passwd` or `group` that matches `predicate`.
fn find_entry(image: &GuestImage, path: &str, predicate: impl Fn(&[&str]) -> bool) -> Option<Vec<String>> {
    let text = read_accounts(image, path)?;
    let mut lines = text.lines().map(|line| line.split(':').collect::<Vec<_>>());
    let line = lines.find(|fields| predicate(fields))?;
    Some(line.into_iter().map(str::to_owned).collect())
}

fn read_accounts(image: &GuestImage, path: &str) -> Option<String> {
    let text = read_image_file(image.root.as_ref()?, path, ACCOUNTS_BYTES_MAX).ok()?;
    Some(String::from_utf8_lossy(&text).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use coracle_cri::runtime::v1::{Int64Value, LinuxContainerConfig, LinuxContainerSecurityContext};
    use coracle_images::Digest;

    #[test]
    fn container_config_overrides_image_user() {
        let image = |user: &str| GuestImage {
            id: Digest::of(b""),
            modules: Vec::new(),
            name: String::new(),
            user: user.to_owned(),
            is_root_owned: false,
            root: None,
            builtin: Vec::new(),
        };
        for (is_root_owned, owner) in [(false, (5, 6)), (true, (0, 0))] {
            let identity =
                Identity::new(&ContainerConfig::default(), &GuestImage { is_root_owned, ..image("5:6") })
                    .unwrap();
            assert_eq!((identity.credentials.user, identity.image_owner), (5, owner));
        }
        let who = |user: &str, requested: Option<i64>, non_root: bool| {
            let run_as_user = requested.map(|value| Int64Value { value });
            let security = LinuxContainerSecurityContext {
                run_as_user,
                supplemental_groups: vec![7],
                ..Default::default()
            };
            let linux = LinuxContainerConfig { security_context: Some(security), ..Default::default() };
            let annotations = non_root.then(|| (NON_ROOT.to_owned(), String::new())).into_iter().collect();
            let config = ContainerConfig { linux: Some(linux), annotations, ..Default::default() };
            let Credentials { user, group, groups } =
                Identity::new(&config, &image(user)).unwrap().credentials;
            assert_eq!(groups, [7]);
            (user, group)
        };
        assert_eq!(who("", None, false), (0, 0));
        assert_eq!(who("", None, true), (NOBODY, NOBODY));
        assert_eq!(who("1000:50", None, true), (1000, 50));
        assert_eq!(who("root", None, false), (0, 0));
        assert_eq!(who("nonroot:nonroot", None, false), (65532, 65532));
        assert_eq!(who("somebody", None, false), (NOBODY, NOBODY));
        assert_eq!(who("1000", Some(2000), false), (2000, 0));
    }
}
