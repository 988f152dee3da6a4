//! Finds the user with which a program starts in a container's /etc/passwd and /etc/group, as Docker does.

use std::io::Read as _;
use std::path::Path;

use ovid_sorted::SortedSet;

use crate::linux::kernel::credentials::Credentials;
use crate::{Error, Files, Root};

/// Returns the credentials and the home folder. `text` is as [`Root::user`].
pub(super) fn log_in(files: &Files, root: &Root, text: &str) -> Result<(Credentials, String), Error> {
    let (user, group) = text.split_once(':').unwrap_or((text, ""));
    let (users, groups) = (read(files, "/etc/passwd"), read(files, "/etc/group"));
    let (user, account) = find(&users, if user.is_empty() { "0" } else { user }, "user")?;
    let field = |index: usize| account.and_then(|fields| fields.get(index));
    let mut others = SortedSet::new();
    let group = if group.is_empty() {
        let has_user = |line: &&Vec<String>| {
            line.get(3).zip(field(0)).is_some_and(|(members, name)| members.split(',').any(|it| it == name))
        };
        others.extend(groups.iter().filter(has_user).filter_map(|line| id_of(line)));
        field(3).and_then(|id| id.parse().ok()).unwrap_or(0)
    } else {
        find(&groups, group, "group")?.0
    };
    others.insert(group);
    for name in &root.groups {
        others.insert(find(&groups, name, "group")?.0);
    }
    let mut credentials = Credentials::new(user, group, others.into_iter().collect(), root.capabilities);
    credentials.has_no_new_privileges = !root.allows_new_privileges;
    Ok((credentials, field(5).map_or("/", |home| home).to_owned()))
}

/// The id for a name or a number, and its line. A number needs none.
fn find<'a>(
    lines: &'a [Vec<String>],
    name: &str,
    kind: &str,
) -> Result<(u32, Option<&'a Vec<String>>), Error> {
    let number = name.parse().ok().filter(|&id| id != u32::MAX);
    let line =
        lines.iter().find(|line| if number.is_some() { id_of(line) == number } else { line[0] == name });
    let id = number.or_else(|| id_of(line?));
    Ok((id.ok_or_else(|| Error::Start(format!("the image has no {kind} `{name}`")))?, line))
}

fn id_of(line: &[String]) -> Option<u32> {
    line.get(2)?.parse().ok()
}

/// The fields of each line. An image need not have these files.
fn read(files: &Files, path: &str) -> Vec<Vec<String>> {
    let mut bytes = Vec::new();
    if let Err(error) =
        files.open(Path::new(path)).and_then(|it| it.take(FILE_BYTES_MAX).read_to_end(&mut bytes))
    {
        log::debug!("stepper: no accounts in {path}: {error}");
    }
    String::from_utf8_lossy(&bytes)
        .lines()
        .map(|line| line.trim().split(':').map(str::to_owned).collect())
        .collect()
}

const FILE_BYTES_MAX: u64 = 16 << 20;
