//! Reads configuration files.

use std::fs;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use ovid_agent::{Registry, text};
use ovid_server::config::{self, Configuration, Finding, Format};
use thiserror::Error;

use crate::nodes::{ServeOptions, configuration_of};

/// The maximum size of a configuration file.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// Why a configuration file cannot be used.
#[derive(Debug, Error)]
pub enum FileError {
    /// The file cannot be read, or is not text.
    #[error("cannot read the configuration {}: {why}", path.display())]
    Unreadable { path: PathBuf, why: String },
    /// The configuration is invalid.
    #[error("the configuration {} is invalid\n{}", path.display(), lines(path, findings).join("\n"))]
    Mistakes {
        path: PathBuf,
        /// The errors, in file order.
        findings: Vec<Finding>,
    },
}

/// Formats the errors one per line, as `FILE:line:column: field: message`.
pub(super) fn lines(path: &Path, findings: &[Finding]) -> Vec<String> {
    findings.iter().map(|finding| format!("{}:{finding}", path.display())).collect()
}

/// Reads and validates the configuration in `path`.
pub(super) fn read(path: &Path, registry: &Registry) -> Result<Configuration, FileError> {
    let configuration = read_as(path, |text, format| config::read(text, format, registry))?;
    Ok(Configuration { folder: path.parent().unwrap_or(Path::new("")).to_owned(), ..configuration })
}

/// Reads and validates the configuration of a running grid. Also accepts a nodes file, which lists the
/// servers of `ovid chat`.
pub fn read_running(path: &Path, registry: &Registry) -> anyhow::Result<Configuration> {
    read_with_group_tag(path, registry).map(|(configuration, _)| configuration)
}

/// Like [`read_running`], but also returns the `groupTag` if the file is a nodes file.
pub(crate) fn read_with_group_tag(
    path: &Path,
    registry: &Registry,
) -> anyhow::Result<(Configuration, Option<String>)> {
    let as_grid = match read(path, registry) {
        Ok(configuration) => return Ok((configuration, None)),
        Err(error) => error,
    };
    let FileError::Mistakes { findings, .. } = &as_grid else { return Err(as_grid.into()) };
    // Retry as a nodes file only if one of the errors reports an unexpected list. In a grid's configuration
    // each entry is an object, whereas a nodes file has a list of servers.
    let is_list = |finding: &Finding| finding.field.len() < 2 && finding.what.ends_with("found a list");
    if !findings.iter().any(is_list) {
        return Err(as_grid.into());
    }
    let nodes = read_as(path, config::read_nodes_file)?;
    Ok((configuration_of(path, &nodes, ServeOptions::default(), registry)?, Some(nodes.group_tag.clone())))
}

/// Reads the file `path` and parses its text with `check`.
pub fn read_as<T>(
    path: &Path,
    check: impl FnOnce(&str, Format) -> Result<T, Vec<Finding>>,
) -> Result<T, FileError> {
    let unreadable = |why: String| FileError::Unreadable { path: path.to_owned(), why };
    let file = fs::File::open(path).map_err(|error| unreadable(error.to_string()))?;
    let mut bytes = Vec::new();
    file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(|error| unreadable(error.to_string()))?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(unreadable(format!("it is larger than {FILE_BYTES_MAX} bytes")));
    }
    let text = text::plain(&bytes).map_err(|error| unreadable(error.to_string()))?;
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let Some(format) = Format::of(&text, &name) else {
        return Err(unreadable("it is empty, or has only comments".to_owned()));
    };
    check(&text, format).map_err(|findings| FileError::Mistakes { path: path.to_owned(), findings })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_of_an_unreadable_file_has_the_reason() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("grid.json");
        let error = |path: &Path| read(path, &crate::stand_ins::registry()).expect_err("wrong").to_string();
        assert!(error(&path).contains("No such file"), "{}", error(&path));
        assert!(error(folder.path()).contains("directory"), "{}", error(folder.path()));
        fs::write(&path, b"{\n\"a\xff").expect("written");
        assert!(error(&path).contains(": line 2 has the byte \\xff "), "{}", error(&path));
        for empty in ["", "\u{feff}\r\n", "# nothing yet\n"] {
            fs::write(&path, empty).expect("written");
            assert!(
                error(&path).ends_with("grid.json: it is empty, or has only comments"),
                "{}",
                error(&path)
            );
        }
        fs::write(&path, "{\n 1}").expect("written");
        let place = format!("\n{}:2:2: invalid JSON: ", path.display());
        assert!(error(&path).contains(&place), "{}", error(&path));
    }
}
