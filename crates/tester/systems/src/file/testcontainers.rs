//! Gives a suite without a file its containers, if its project uses a library for them.
//!
//! Other suites must not find a daemon, or the variables that lead to one.

use std::collections::VecDeque;
use std::fs;
use std::path::{Path, PathBuf};

use ovid_cluster::Kind;
use ovid_images::image::Images;
use serde_json::json;

use super::System;

impl System {
    /// The system of a command in the working directory, with the values of `--faults` and `--images`.
    pub(crate) fn of_command(line: &str, faults: &[Kind], images: &[String]) -> Self {
        if faults.is_empty() && images.is_empty() && !names_library(Path::new(".")) {
            return Self::of_suite(line);
        }
        // These values are TOML too.
        let kinds = json!(faults.iter().map(|kind| kind.name(&[])).collect::<Vec<_>>());
        let mut system =
            Self::of_suite_with(line, &format!("faults = {kinds}\ncontainers.count = {COUNT}\n"));
        system.containers.lacks_count = !faults.is_empty();
        let is_implied = images.is_empty() && Path::new(ARCHIVE).exists();
        system.images =
            Images::of_machine(&if is_implied { vec![ARCHIVE.to_owned()] } else { images.into() });
        system
    }
}

/// Reads the lists of dependencies and the tests that are nearest to the top.
fn names_library(project: &Path) -> bool {
    let (mut folders, mut room) = (VecDeque::from([project.to_owned()]), ENTRIES_MAX);
    while let Some(folder) = folders.pop_front().filter(|_| room > 0) {
        let mut paths: Vec<PathBuf> =
            fs::read_dir(folder).into_iter().flatten().flatten().map(|it| it.path()).collect();
        paths.sort();
        paths.truncate(room);
        room -= paths.len();
        for path in paths {
            let name = path.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
            let Ok(facts) = path.symlink_metadata() else { continue };
            if facts.is_dir() {
                let is_foreign =
                    name.starts_with('.') || FOREIGN.contains(&&*name) || path.join("pyvenv.cfg").exists();
                folders.extend((!is_foreign).then_some(path));
            } else if facts.is_file() && facts.len() <= BYTES_MAX && may_name_library(&name) {
                let text = fs::read_to_string(path).unwrap_or_default();
                if SIGNS.iter().any(|sign| text.contains(sign)) {
                    return true;
                }
            }
        }
    }
    false
}

fn may_name_library(name: &str) -> bool {
    let (stem, ending) = name.rsplit_once('.').unwrap_or((name, ""));
    let is_test = stem.contains("test") || stem.contains("spec");
    let is_manifest =
        MANIFESTS.contains(&name) || MANIFEST_ENDINGS.contains(&ending) || stem.contains("requirements");
    is_manifest || is_test && SOURCES.contains(&ending)
}

const ARCHIVE: &str = "images.tar";
const COUNT: u32 = 32;
const SIGNS: [&str; 8] = [
    "testcontainers",
    "Testcontainers",
    "docker.from_env",
    "DockerClient",
    "dockerode",
    "docker-java",
    "Docker.DotNet",
    "ory/dockertest",
];
const MANIFESTS: [&str; 19] = [
    "build.gradle",
    "build.gradle.kts",
    "build.sbt",
    "cargo.toml",
    "composer.json",
    "deno.json",
    "deps.edn",
    "gemfile",
    "go.mod",
    "libs.versions.toml",
    "mix.exs",
    "package.json",
    "packages.config",
    "pipfile",
    "pom.xml",
    "project.clj",
    "pyproject.toml",
    "setup.cfg",
    "setup.py",
];
const MANIFEST_ENDINGS: [&str; 6] = ["cabal", "csproj", "fsproj", "gemspec", "props", "vbproj"];
const SOURCES: [&str; 12] = ["cjs", "cs", "go", "java", "js", "kt", "mjs", "php", "py", "rb", "scala", "ts"];
const FOREIGN: [&str; 5] = ["__pycache__", "build", "node_modules", "target", "vendor"];
const ENTRIES_MAX: usize = 2000;
const BYTES_MAX: u64 = 256 << 10;
