//! Keeps build tools from answering with the results of earlier runs, also behind a script such as `make
//! test`.
//!
//! Flags cannot reach a tool there, so its surroundings change instead. That happens only in a project of
//! that tool, and any other command sees nothing of it.

use std::fs;
use std::path::Path;

use ovid_shell::Command;

use crate::FOLDER;

/// The tools whose files are in or near the suite's folder.
#[derive(Clone, Copy, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent facts")]
pub(super) struct BuildTools {
    has_go: bool,
    pub(super) has_gradle: bool,
    has_maven_cache: bool,
    /// Whether it has tests for Perl's harness. Many other suites start Perl as a tool.
    pub(super) has_perl: bool,
    /// Whether the project chooses the order of `JUnit`'s tests, which a flag would override.
    pub(super) orders_junit: bool,
}

impl BuildTools {
    pub(super) fn of(base: &Path) -> Self {
        let mut tools = Self::default();
        base.ancestors().skip(1).for_each(|folder| tools.look_in(folder, 0));
        tools.look_in(base, DEPTH_MAX);
        tools
    }

    /// Makes Gradle and Maven run their tests, without compiling anything again.
    pub(super) fn forget_results(self, command: &mut Command) {
        let mut steps = String::new();
        if self.has_gradle {
            // A task with missing outputs is not up to date. Its XML stays, since a test may have such data.
            steps += "find . -name src -prune -o -path '*/test-results/*/binary/*.bin' ";
            steps += "-exec rm -f {} + 2>/dev/null || :; ";
            steps += "export GRADLE_OPTS=\"${GRADLE_OPTS-} -Dorg.gradle.caching=false\"; ";
        }
        if self.has_maven_cache {
            steps += "export MAVEN_OPTS=\"${MAVEN_OPTS-} -Dmaven.build.cache.enabled=false\"; ";
        }
        command.text.insert_str(0, &steps);
    }

    /// Makes each `go test` of a command run its tests and name them. `GOFLAGS` cannot do that, because many
    /// Makefiles pass its value to `go build`. Returns whether the command needs the wrapper.
    pub(super) fn wrap_go(self, command: &mut Command) -> bool {
        if self.has_go {
            // The wrapper compares its standard output with that of this shell.
            let step = format!(
                "echo $$ >/tmp/{FOLDER}/shell; \
                 ! command -v go >/dev/null || export PATH=/tmp/{FOLDER}:\"$PATH\"; "
            );
            command.text.insert_str(0, &step);
            let report = format!("/tmp/{FOLDER}/gotestsum.xml");
            command.env.entry("GOTESTSUM_JUNITFILE".to_owned()).or_insert(report);
        }
        self.has_go
    }

    fn look_in(&mut self, folder: &Path, depth: usize) {
        let has = |names: &[&str]| names.iter().any(|name| folder.join(name).is_file());
        self.has_go |= has(&["go.mod", "go.work"]);
        self.has_perl |= has(&["Makefile.PL", "Build.PL"]);
        self.has_gradle |=
            has(&["settings.gradle", "settings.gradle.kts", "build.gradle", "build.gradle.kts"]);
        self.has_maven_cache |=
            fs::read_to_string(folder.join(".mvn/extensions.xml")).is_ok_and(|it| it.contains("build-cache"));
        let sets_order = |text: String| text.contains(".order.default") || text.contains("runOrder");
        self.orders_junit |=
            JUNIT_FILES.iter().any(|it| fs::read_to_string(folder.join(it)).is_ok_and(sets_order));
        if depth == 0 {
            return;
        }
        for entry in folder.read_dir().into_iter().flatten().flatten() {
            let name = entry.file_name();
            self.has_perl |= name.as_encoded_bytes().ends_with(b".t");
            let is_foreign = name.as_encoded_bytes().starts_with(b".") || name == "node_modules";
            if !is_foreign && entry.file_type().is_ok_and(|it| it.is_dir()) {
                self.look_in(&entry.path(), depth - 1);
            }
        }
    }
}

const DEPTH_MAX: usize = 3;
const JUNIT_FILES: [&str; 5] = [
    "junit-platform.properties",
    "src/test/resources/junit-platform.properties",
    "pom.xml",
    "build.gradle",
    "build.gradle.kts",
];
