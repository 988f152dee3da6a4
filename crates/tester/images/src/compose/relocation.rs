//! Compose writes absolute paths, and does not say where the project was. A saved file must work in another
//! checkout too, and must then use that checkout's files.

use std::path::{Path, PathBuf};

use serde_json::Value;

/// Rewrites the paths of the project's own files, which are now in `folder`.
pub(super) fn make_relative(document: &mut Value, folder: &Path, may_have_moved: bool) {
    let former = may_have_moved.then(|| former_folder(document, folder)).flatten();
    let mut has_moved = false;
    for value in sources(document) {
        let Some(path) = value.as_str().map(Path::new).filter(|path| path.is_absolute()) else { continue };
        let ancestors = former.as_deref().unwrap_or(folder).ancestors().filter(|it| it.parent().is_some());
        let nearest = ancestors.enumerate().find_map(|(up, it)| Some((up, path.strip_prefix(it).ok()?)));
        let Some((up, rest)) = nearest else { continue };
        let relative = Path::new(&if up == 0 { ".".to_owned() } else { "../".repeat(up) }).join(rest);
        if up == 0 || folder.join(&relative).exists() {
            *value = relative.to_string_lossy().into();
            has_moved = true;
        }
    }
    if let Some(former) = former.filter(|_| has_moved) {
        super::note(&format!(
            "The project was saved in {}. Its files are read from {}.",
            former.display(),
            folder.display()
        ));
    }
}

/// The folder that, when `folder` replaces it, makes the most paths lead to files. `None` if it is the same.
fn former_folder(document: &mut Value, folder: &Path) -> Option<PathBuf> {
    let mut paths: Vec<PathBuf> =
        sources(document).iter().filter_map(|it| Some(it.as_str()?.into())).collect();
    let builds = document["services"].as_object()?.values().map(|service| &service["build"]);
    paths.extend(
        builds.filter_map(|it| Some(Path::new(it["context"].as_str()?).join(it["dockerfile"].as_str()?))),
    );
    if paths.iter().any(|path| path.is_relative() && !path.to_string_lossy().contains(':')) {
        // It was saved with --no-path-resolution, so the absolute paths are meant.
        return None;
    }
    // A project is named after its folder by default.
    let letters = |name: &str| name.to_lowercase().replace(|it: char| !it.is_ascii_alphanumeric(), "");
    let name = letters(document["name"].as_str()?);
    let evidence = |former: &Path| {
        let inside = paths.iter().filter_map(|path| path.strip_prefix(former).ok());
        let found = inside.filter(|rest| !rest.as_os_str().is_empty() && folder.join(rest).exists()).count();
        let is_namesake = former.file_name().is_some_and(|it| letters(&it.to_string_lossy()) == name);
        let is_whole = is_namesake && paths.iter().any(|it| it == former) && !former.exists();
        let is_copy = is_namesake && super::default_files(former).iter().any(|it| folder.join(it).exists());
        (found > 0 || former == folder || is_whole || is_copy).then_some((
            found,
            former == folder,
            is_namesake,
        ))
    };
    let candidates = paths.iter().flat_map(|path| path.ancestors()).filter(|it| it.parent().is_some());
    // Otherwise ./a/x, which may be missing, could be taken for ./x.
    let is_here = paths.iter().any(|path| path.starts_with(folder) && path.exists());
    let (_, best) = candidates.filter_map(|it| Some((evidence(it)?, it))).max().filter(|_| !is_here)?;
    (best != folder).then(|| best.to_owned())
}

/// The sources of binds, and the files of secrets and configs.
fn sources(document: &mut Value) -> Vec<&mut Value> {
    let mut found = Vec::new();
    for (section, entries) in document.as_object_mut().into_iter().flatten() {
        for (_, entry) in entries.as_object_mut().into_iter().flatten() {
            if section == "services" {
                let volumes = entry.get_mut("volumes").and_then(Value::as_array_mut).into_iter().flatten();
                found.extend(volumes.filter(|it| it["type"] == "bind").filter_map(|it| it.get_mut("source")));
            } else if section == "secrets" || section == "configs" {
                found.extend(entry.get_mut("file"));
            }
        }
    }
    found
}
