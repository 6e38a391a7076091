//! Resolves the user of an image: `user`, `uid`, `user:group` or `uid:gid`.
//!
//! The files are opened inside the image's root, so that links cannot lead to files of the host.

use super::StartError;
use holdfast_agent_images::ImageConfig;
use holdfast_types::plan::{InstanceSpec, Reason};
use std::{io::Read, path::Path};

/// The user and groups of a process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Identity {
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    pub(crate) groups: Vec<u32>,
}

/// The user or group does not exist in the image.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{user:?} is not in the image's {file}")]
pub(crate) struct UnknownUser {
    user: String,
    file: &'static str,
}

/// The part of a passwd or group file that is read.
const FILE_BYTES: u64 = 1 << 20;

/// The user of an instance whose image has this root: that of its manifest, else that of the image.
pub(super) fn of_instance(
    root: &Path,
    spec: &InstanceSpec,
    image: &ImageConfig,
) -> Result<Identity, StartError> {
    resolve(root, spec.user.as_ref().unwrap_or(&image.user)).map_err(|error| {
        let text = match spec.user {
            Some(_) => format!("user = {error}; use a name that it has, or numbers, as in \"1000:1000\""),
            None => format!("the image's USER {error}; set `user` in the manifest"),
        };
        StartError::new(Reason::ImageInvalid, &text)
    })
}

/// Resolves a user in the image with this root.
pub(crate) fn resolve(root: &Path, user: &str) -> Result<Identity, UnknownUser> {
    if user.is_empty() {
        return Ok(Identity::default());
    }
    find(user, &read(root, "etc/passwd"), &read(root, "etc/group"))
}

/// The ids of all users and groups that the image with this root has accounts for.
pub(super) fn account_ids(root: &Path) -> Vec<u32> {
    let accounts = [read(root, "etc/passwd"), read(root, "etc/group")].join("\n");
    rows(&accounts).flat_map(|row| [field(&row, 2), field(&row, 3)]).flatten().collect()
}

/// Resolves `configured`, which is `user` or `user:group`. `passwd` and `group` are the contents of the image's
/// `/etc/passwd` and `/etc/group`.
fn find(configured: &str, passwd: &str, group: &str) -> Result<Identity, UnknownUser> {
    let (user, named_group) = match configured.split_once(':') {
        Some((user, group)) => (user, Some(group)),
        None => (configured, None),
    };

    // A row of `/etc/passwd` is `name:password:uid:gid:…`.
    const UID_FIELD: usize = 2;
    const GID_FIELD: usize = 3;

    // A numeric user is valid even if it has no account.
    let numeric_uid = user.parse::<u32>().ok();
    let account = rows(passwd).find(|row| {
        let has_name = row.first() == Some(&user);
        let has_uid = numeric_uid.is_some() && field(row, UID_FIELD) == numeric_uid;
        has_name || has_uid
    });
    let account_uid = account.as_ref().and_then(|row| field(row, UID_FIELD));
    let Some(uid) = numeric_uid.or(account_uid) else {
        return Err(UnknownUser { user: configured.to_owned(), file: "/etc/passwd" });
    };

    // An explicit group replaces all groups of the account.
    if let Some(name) = named_group {
        let Some(gid) = group_id(name, group) else {
            return Err(UnknownUser { user: configured.to_owned(), file: "/etc/group" });
        };
        return Ok(Identity { uid, gid, groups: Vec::new() });
    }

    match account {
        Some(row) => {
            let gid = field(&row, GID_FIELD).unwrap_or(0);
            let account_name = row[0];
            Ok(Identity { uid, gid, groups: groups_with_member(account_name, group) })
        }
        None => Ok(Identity { uid, gid: 0, groups: Vec::new() }),
    }
}

/// The id of a group that is given by its number or its name.
fn group_id(name: &str, group: &str) -> Option<u32> {
    if let Ok(gid) = name.parse() {
        return Some(gid);
    }
    let row = rows(group).find(|row| row.first() == Some(&name))?;
    field(&row, 2)
}

fn groups_with_member(name: &str, group: &str) -> Vec<u32> {
    rows(group)
        .filter(|row| row.get(3).is_some_and(|members| members.split(',').any(|member| member == name)))
        .filter_map(|row| field(&row, 2))
        .collect()
}

fn rows(text: &str) -> impl Iterator<Item = Vec<&str>> {
    text.lines().map(|line| line.split(':').collect())
}

fn field(row: &[&str], index: usize) -> Option<u32> {
    row.get(index)?.trim().parse().ok()
}

/// The start of a file of the image; empty if it is no regular file or cannot be read.
fn read(root: &Path, path: &str) -> String {
    let mut bytes = Vec::new();
    if let Ok(file) = holdfast_guest::shared::open_to_read(root, Path::new(path))
        && file.metadata().is_ok_and(|metadata| metadata.is_file())
        && file.take(FILE_BYTES).read_to_end(&mut bytes).is_ok()
    {
        return String::from_utf8_lossy(&bytes).into_owned();
    }
    String::new()
}

#[cfg(test)]
mod tests {
    use super::*;

    const PASSWD: &str = "root:x:0:0::/root:/bin/sh\nweb:x:1000:1001::/:/bin/sh\n";
    const GROUP: &str = "root:x:0:\nweb:x:1001:\nlogs:x:1002:other,web\n";

    #[test]
    fn users_are_found_by_name_and_number() {
        let web = Identity { uid: 1000, gid: 1001, groups: vec![1002] };
        assert_eq!(find("web", PASSWD, GROUP), Ok(web.clone()));
        assert_eq!(find("1000", PASSWD, GROUP), Ok(web));
        assert_eq!(find("web:logs", PASSWD, GROUP), Ok(Identity { uid: 1000, gid: 1002, groups: vec![] }));
        assert_eq!(find("7:8", PASSWD, GROUP), Ok(Identity { uid: 7, gid: 8, groups: vec![] }));
        assert_eq!(find("7", "", ""), Ok(Identity { uid: 7, gid: 0, groups: vec![] }));
    }

    #[test]
    fn an_unknown_user_is_an_error() {
        assert!(find("nobody", PASSWD, GROUP).expect_err("unknown").to_string().contains("nobody"));
        assert!(find("web:nogroup", PASSWD, GROUP).expect_err("unknown").to_string().contains("/etc/group"));
    }

    #[test]
    fn links_cannot_lead_to_files_of_the_host() {
        let root = tempfile::tempdir().expect("a directory");
        std::fs::create_dir(root.path().join("etc")).expect("etc");
        std::os::unix::fs::symlink("/etc/passwd", root.path().join("etc/passwd")).expect("a link");
        assert_eq!(read(root.path(), "etc/passwd"), "", "the link leads to itself inside the image");
        assert!(resolve(root.path(), "daemon").is_err());
    }
}
