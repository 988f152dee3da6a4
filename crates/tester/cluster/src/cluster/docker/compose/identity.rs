//! Checks that a request of `docker compose` means the project that runs, with the same settings.

use std::path::{Path, PathBuf};

use ovid_images::compose::{Project, default_files};

use crate::cluster::docker::request::Compose;
use crate::cluster::mailbox::Caller;
use crate::cluster::tasks::Context;
use crate::machine::FOLDER;

impl<'a> Context<'a> {
    /// `directory` is the working directory of the request. The error says what differs.
    pub(super) fn project_of(
        &self,
        request: &Compose,
        caller: Caller,
        directory: &Path,
    ) -> Result<&'a Project, String> {
        let project = self.blueprint().compose.as_ref().ok_or(OTHER_PROJECT)?;
        let (source, mounts) = (&self.blueprint().folders().source, self.origins(project, caller));
        let real = |path: &Path| {
            mounts.iter().rev().find_map(|(shown, real)| Some(real.join(path.strip_prefix(shown).ok()?)))
        };
        let is_meant = if request.file.is_empty() && request.project_name.is_none() {
            let mut folders = directory.ancestors().filter_map(real).filter(|it| it.starts_with(source));
            let nearest = folders.find_map(|it| Some(it.join(default_files(&it).first()?)));
            nearest.is_none_or(|path| has_file(project, &path))
        } else {
            request.project_name.as_ref().is_none_or(|name| *name == project.name)
                && request
                    .file
                    .iter()
                    .all(|it| real(&directory.join(it)).is_some_and(|it| has_file(project, &it)))
        };
        let is_read = |name: &&String| {
            let path = real(&directory.join(name)).and_then(|it| it.canonicalize().ok());
            path.is_some_and(|path| {
                project.env_files.iter().any(|it| it.canonicalize().is_ok_and(|it| it == path))
            })
        };
        if !is_meant {
            Err(OTHER_PROJECT.to_owned())
        } else if let Some(name) = request.profile.iter().find(|name| !project.has_profile(name)) {
            Err(format!("the profile {name} is not in `profiles`"))
        } else if let Some(name) = request.env_file.iter().find(|name| !is_read(name)) {
            Err(format!("{name} is not in `env-files`"))
        } else {
            Ok(project)
        }
    }

    /// The caller's folders that show the machine's, each with its real path, and outermost first.
    fn origins(&self, project: &Project, caller: Caller) -> Vec<(PathBuf, PathBuf)> {
        let mut mounts = Vec::new();
        if let Some(container) = self.cluster().container(caller.disk) {
            // The origin of an image's files is unknown, but they are usually a copy of the project.
            mounts.push((container.root.directory.clone(), project.folder.clone()));
            mounts.extend(
                container.binds.iter().map(|it| (it.target.clone(), project.folder.join(&it.source))),
            );
        } else {
            mounts.extend([
                ("/".into(), "/".into()),
                (FOLDER.into(), self.blueprint().folders().source.clone()),
            ]);
        }
        mounts.sort_by_key(|(shown, _)| shown.components().count());
        mounts
    }
}

/// Whether a path of this machine is one of the project's files. A saved configuration does not say from
/// which files it is, so those beside it with its stem or a usual one count too.
fn has_file(project: &Project, path: &Path) -> bool {
    let folder = |file: &Path| {
        let parent = ovid_shell::parent(file);
        parent.canonicalize().or_else(|_| std::path::absolute(parent)).ok()
    };
    project.files.iter().filter(|own| folder(own) == folder(path)).any(|own| {
        let is_saved = own.extension().is_some_and(|it| it.eq_ignore_ascii_case("json"));
        let stems = [own.file_stem(), Some("compose".as_ref()), Some("docker-compose".as_ref())];
        own.file_name() == path.file_name() || is_saved && stems.contains(&path.file_stem())
    })
}

const OTHER_PROJECT: &str = "this is not the project that `compose` names";
