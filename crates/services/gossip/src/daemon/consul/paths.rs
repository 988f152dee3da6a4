//! The plain form of a path. Consul redirects every other spelling to it, so its clients can name only keys
//! that have this form.

/// Removes leading and repeated slashes, and resolves `.` and `..`. Returns `None` if the path leads above
/// its root.
pub(crate) fn resolve(path: &str) -> Option<String> {
    let mut segments = Vec::new();
    for segment in path.split('/') {
        match segment {
            "" | "." => {}
            ".." => _ = segments.pop()?,
            name => segments.push(name),
        }
    }
    if path.ends_with('/') && !segments.is_empty() {
        segments.push("");
    }
    Some(segments.join("/"))
}

pub(in crate::daemon) fn has_dots(path: &str) -> bool {
    path.split('/').any(|segment| matches!(segment, "." | ".."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slashes_and_dots_are_resolved_and_names_with_dots_are_kept() {
        for (path, plain) in [
            ("/a//b/", Some("a/b/")),
            ("a/./b/../c", Some("a/c")),
            ("a/b/..", Some("a")),
            ("a/../", Some("")),
            (".a/.../b..", Some(".a/.../b..")),
            ("a/../../b", None),
        ] {
            assert_eq!(resolve(path).as_deref(), plain, "{path}");
        }
    }
}
