//! User and group lookup in the image's `/etc/passwd` and `/etc/group`, and the `id` and `whoami` tools.

use std::fs;

use crate::CommandResult;
use crate::files::options;
use crate::host::permissions;
use crate::io::Io;

const USERS: &str = "/etc/passwd";
const GROUPS: &str = "/etc/group";
/// Fallback users and groups for images without those files.
const DEFAULT_ACCOUNTS: [(&str, u32); 2] = [("root", 0), ("nobody", 65_534)];

/// Returns the fields of the first matching line.
fn entry(file: &str, matches: impl Fn(&[&str]) -> bool) -> Option<Vec<String>> {
    let text = fs::read_to_string(file).ok()?;
    let mut lines = text.lines().map(|line| line.split(':').collect::<Vec<_>>());
    lines.find(|fields| matches(fields)).map(|fields| fields.into_iter().map(str::to_owned).collect())
}

fn name(file: &str, id: u32) -> String {
    let known = entry(file, |fields| fields.get(2).is_some_and(|field| field.parse() == Ok(id)));
    let known = known.and_then(|fields| fields.into_iter().next());
    let fallback =
        DEFAULT_ACCOUNTS.iter().find(|(_, fallback)| *fallback == id).map(|(name, _)| (*name).to_owned());
    known.or(fallback).unwrap_or_else(|| id.to_string())
}

pub fn user_name(id: u32) -> String {
    name(USERS, id)
}

pub fn group_name(id: u32) -> String {
    name(GROUPS, id)
}

/// Resolves a user or group, given by name or numeric ID.
fn id_of(file: &str, name: &str) -> Option<u32> {
    let known = entry(file, |fields| fields.first() == Some(&name));
    let known = known.and_then(|fields| fields.get(2)?.parse().ok());
    let fallback = DEFAULT_ACCOUNTS.iter().find(|(fallback, _)| *fallback == name).map(|(_, id)| *id);
    known.or_else(|| name.parse().ok()).or(fallback)
}

pub fn user_id(name: &str) -> Result<u32, String> {
    id_of(USERS, name).ok_or(format!("unknown user {name}"))
}

pub fn group_id(name: &str) -> Result<u32, String> {
    id_of(GROUPS, name).ok_or(format!("unknown group {name}"))
}

/// Returns the home directory of `user`, or of the current user.
pub fn home(user: Option<&str>) -> Option<String> {
    let own = permissions::own_identity().user.to_string();
    let known = entry(USERS, |fields| match user {
        Some(name) => fields.first() == Some(&name),
        None => fields.get(2) == Some(&own.as_str()),
    });
    known.and_then(|fields| fields.get(5).cloned()).filter(|dir| !dir.is_empty())
}

/// Returns a user's primary group, followed by the supplementary groups.
fn groups_of(name: &str, user: u32) -> Vec<u32> {
    let own =
        entry(USERS, |fields| fields.first() == Some(&name)).and_then(|fields| fields.get(3)?.parse().ok());
    let text = fs::read_to_string(GROUPS).unwrap_or_default();
    let others = text.lines().filter_map(|line| {
        let fields: Vec<&str> = line.split(':').collect();
        fields.get(3)?.split(',').any(|member| member == name).then(|| fields[2].parse().ok())?
    });
    let own = own.unwrap_or(user);
    std::iter::once(own).chain(others.filter(|group| *group != own)).collect()
}

/// `id [-ugGnr] [USER]`
pub fn id(args: &[String], io: &mut Io) -> CommandResult {
    let (flags, names) = options(args, "ugGnr")?;
    let (user, groups) = match names.first() {
        Some(name) => {
            let user = user_id(name)?;
            (user, groups_of(name, user))
        }
        None => {
            let own = permissions::own_identity();
            (own.user, std::iter::once(own.group).chain(own.groups.iter().copied()).collect())
        }
    };
    let named =
        |id: u32, name: fn(u32) -> String| if flags.contains('n') { name(id) } else { id.to_string() };
    let text = match () {
        () if flags.contains('u') => named(user, user_name),
        () if flags.contains('g') => named(groups[0], group_name),
        () if flags.contains('G') => {
            groups.iter().map(|group| named(*group, group_name)).collect::<Vec<_>>().join(" ")
        }
        () => {
            let shown = |id: &u32| format!("{id}({})", group_name(*id));
            let all = groups.iter().map(shown).collect::<Vec<_>>().join(",");
            format!("uid={user}({}) gid={} groups={all}", user_name(user), shown(&groups[0]))
        }
    };
    io.println(&text).map(|()| 0)
}

pub fn whoami(_: &[String], io: &mut Io) -> CommandResult {
    io.println(&user_name(permissions::own_identity().user)).map(|()| 0)
}
