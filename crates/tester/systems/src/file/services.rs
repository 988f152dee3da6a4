//! The keys that name images and a Compose project, and the servers that its services become.

use std::path::Path;
use std::sync::Arc;

use ovid_agent::sorted::SortedMap;
use ovid_agent::text::listed;
use ovid_cluster::{Kind, Server};
use ovid_images::compose::{Project, Service, Settings};
use ovid_images::container::Container;
use ovid_images::image::Images;
use ovid_shell::{Command, unknown};

use super::command::{Scope, expand};
use super::test::LOAD_KEYS;
use super::{Group, HOSTS_MAX, System, fault_kinds, server};
use crate::file::document::{Item, Mistake, Table};

/// What reading a file may do beyond that.
#[derive(Clone, Copy, Default)]
pub(crate) struct Permissions<'a> {
    /// Whether to run `build`, which must come before the images are read.
    pub(crate) builds: bool,
    pub(crate) asks_docker: bool,
    /// What the grader has prepared in place of the file's `images` and `compose`.
    pub(crate) images: &'a [String],
    pub(crate) compose: Option<&'a Path>,
    /// The services that are left out in addition to those in the file.
    pub(crate) omitted: &'a [String],
}

/// A container of the project, with the table `[services.NAME]` of its service.
pub(super) struct Member<'a> {
    pub(super) id: u32,
    pub(super) service: Arc<Service>,
    pub(super) table: Table<'a>,
    pub(super) starts: bool,
    is_job: bool,
    /// Whether `[test]` names its service.
    has_test: bool,
}

pub(super) fn are_used(top: &Table<'_>, roles: &[Group<'_>]) -> bool {
    top.get("compose").or(top.get("images")).is_some()
        || roles.iter().any(|it| it.table.get("image").is_some())
}

/// Runs the test's `build`. The hosts are not known yet, so it has no placeholders.
pub(super) fn build(top: &Table<'_>, base: &Path) -> Result<(), Mistake> {
    let Some(item) = test_key(top, "build")? else { return Ok(()) };
    let own = test_key(top, "env")?.map_or(Ok(Vec::new()), Item::entries)?;
    let scope = Scope { variables: SortedMap::new(), env: SortedMap::new(), service: None };
    let command = scope.with_env([top.entries("env")?, own].concat(), false)?.script(item)?;
    ovid_suites::build(Some(&command), &Path::new(".").join(base)).map_err(|error| item.failure(&error))
}

pub(super) fn images(top: &Table<'_>, base: &Path, permissions: Permissions<'_>) -> Result<Images, Mistake> {
    let paths = texts(top, "images")?.or((!permissions.asks_docker).then(Vec::new));
    let mib =
        top.get("image-limit").map_or(Ok(ovid_images::image::MIB_MAX), |item| item.integer(1..=1 << 24))?;
    if !permissions.images.is_empty() {
        return Ok(Images::given(permissions.images, mib << 20));
    }
    Ok(Images::new(paths.map(|all| all.iter().map(|it| base.join(it)).collect()), mib << 20))
}

/// `servers` is the number of the file's other servers.
pub(super) fn project(
    top: &Table<'_>,
    base: &Path,
    images: &Images,
    servers: u32,
    permissions: Permissions<'_>,
) -> Result<Option<Project>, Mistake> {
    let Some(item) = top.get("compose") else {
        let keys = ["profiles", "env-files", "ignore", "omit", "services", "longest-start", "probe-ports"];
        return match keys.iter().find_map(|key| top.get(key)) {
            None if !permissions.omitted.is_empty() => {
                Err(top.whole.mistake("--omit has no effect without `compose`"))
            }
            Some(item) => Err(item.mistake(format!("`{}` has no effect without `compose`", item.key))),
            None => Ok(None),
        };
    };
    if let Some(item) = top.get("env-files").filter(|_| permissions.compose.is_some()) {
        return Err(item.mistake("`env-files` has no effect in a lab, where Compose reads only .env"));
    }
    let mut omitted = texts(top, "omit")?.unwrap_or_default();
    omitted.extend(permissions.omitted.iter().map(String::as_str));
    let settings = Settings {
        env_files: texts(top, "env-files")?.iter().flatten().map(|name| base.join(name)).collect(),
        prepared: permissions.compose,
        files: texts(top, "compose")?.iter().flatten().map(|name| base.join(name)).collect(),
        profiles: texts(top, "profiles")?,
        ignored: texts(top, "ignore")?.unwrap_or_default(),
        omitted,
        images,
        containers_max: u32::try_from(HOSTS_MAX).expect("a small number") - servers,
    };
    let project = Project::read(&settings).map_err(|error| item.failure(&error))?;
    if let Some(name) = permissions.omitted.iter().find(|&name| !project.inactive.contains(name)) {
        let names: Vec<_> = project.services.iter().filter(|it| it.number == 1).map(|it| &it.name).collect();
        return Err(item.mistake(unknown("service", name, &names)));
    }
    Ok(Some(project))
}

pub(super) fn members<'a>(
    top: &Table<'a>,
    project: Option<&Project>,
    first_id: u32,
) -> Result<Vec<Member<'a>>, Mistake> {
    let Some((project, compose)) = project.zip(top.get("compose")) else { return Ok(Vec::new()) };
    let names: Vec<_> = project.services.iter().filter(|it| it.number == 1).map(|it| &*it.name).collect();
    let tables = top.entries("services")?;
    if let Some(item) = tables.iter().find(|item| !names.contains(&item.key)) {
        return Err(item.mistake(unknown("service", item.key, &names)));
    }
    let tester = test_key(top, "service")?.map(Item::text).transpose()?;
    let has_commands = top.entries("test")?.iter().any(|item| LOAD_KEYS.contains(&item.key));
    let mut members = Vec::new();
    for (id, service) in (first_id..).zip(&project.services) {
        let table = match tables.iter().find(|item| item.key == service.name) {
            Some(item) => {
                item.table(&SERVICE_KEYS, |key| super::is_general(key).then_some("belongs above the tables"))?
            }
            None => Table::empty(compose),
        };
        let has_test = tester == Some(&service.name) && service.number == 1;
        let starts = table.get("start").map_or(Ok(true), Item::boolean)? && (has_commands || !has_test);
        let is_job = project.is_job(&service.name) || has_test && !starts;
        members.push(Member { id, service: Arc::clone(service), table, starts, is_job, has_test });
    }
    for member in members.iter().filter(|it| it.starts) {
        let is_needed = |name| member.service.dependencies.iter().any(|it| it.service == name);
        if let Some(other) = members.iter().find(|it| !it.starts && is_needed(it.service.name.as_str())) {
            let (name, other) = (&member.service.name, &other.service.name);
            return Err(compose.mistake(format!(
                "{name} depends on {other}, which only the test starts. Give [test] a command, or set \
                 `start = false` under [services.{name}]"
            )));
        }
    }
    Ok(members)
}

/// The container of a server with an `image`.
pub(super) fn container(
    role: &Table<'_>,
    scope: &Scope,
    images: &Images,
) -> Result<Option<Arc<Container>>, Mistake> {
    let Some(item) = role.get("image") else { return Ok(None) };
    let image = images.require(&expand(item, &scope.variables)?);
    let container = image.and_then(|image| Container::new(image, &scope.variables["name"]));
    let mut container = container.map_err(|error| item.failure(&error))?;
    container.restart = None;
    if let Some(run) = role.get("run") {
        let Command { text, .. } = scope.line(run)?;
        container.check_line(&text).map_err(|error| run.failure(&error))?;
        // A shell would keep the stop signal from the server.
        let is_plain = |words: &Vec<String>| {
            words.first().is_some_and(|it| it != "exec" && !it.contains('=')) && !text.contains(SHELL_SYNTAX)
        };
        container.arguments = shlex::split(&text).filter(is_plain).unwrap_or(container.shell_words(&text));
        container.health = None;
        container.root.has_init = true;
    } else if container.arguments.is_empty() {
        return Err(item.mistake("the image has no command, so the server needs `run`"));
    }
    container.env.extend(scope.env.clone());
    Ok(Some(Arc::new(container)))
}

/// The midnight after the newest image was built. Earlier, its files would be from the future.
pub(super) fn epoch_ns(servers: &[Server]) -> u64 {
    let times = servers.iter().filter_map(|server| server.container.as_ref()?.image.created);
    let times = times.filter_map(|it| u64::try_from(it.as_nanosecond()).ok()).filter(|&it| it < YEAR_2200_NS);
    times.map(|ns| (ns / DAY_NS + 1) * DAY_NS).fold(ovid_engine::EPOCH_NS, u64::max)
}

impl Member<'_> {
    pub(super) fn server(&self, top: &Table<'_>, scope: &Scope) -> Result<Server, Mistake> {
        let mut server =
            server::read(self.id, &self.table, top, scope, Some(Arc::clone(&self.service.container)))?;
        server.stop_timeout = self.service.stop_timeout;
        server.service = Some(Arc::clone(&self.service));
        if self.table.get("faults").is_none() {
            // Other faults would hit the test itself.
            server.faults.retain(|kind| !self.is_job && (!self.has_test || kind.hits_links()));
        }
        Ok(server)
    }
}

impl System {
    /// Refuses the faults that would have no victim, or would fail a test inside a service by themselves.
    pub(super) fn check_faults_of_services(&self, top: &Table<'_>) -> Result<(), Mistake> {
        if let Some((item, id)) = test_key(top, "service")?.zip(self.test.service)
            && self.test.suite.is_some()
            && self
                .server(id)
                .faults
                .iter()
                .any(|it| it.is_crash() || matches!(it, Kind::Terminate | Kind::SyncError))
        {
            return Err(
                item.mistake("a fault that stops this service would stop the suite; give it other `faults`")
            );
        }
        let Some(item) = top.get("faults") else { return Ok(()) };
        if self.test.is_inside() && self.test_faults.contains(&Kind::ClientPause) {
            return Err(item.mistake(
                "client-pause cannot hit a command inside a service; list `pause` for that service",
            ));
        }
        let mut unused = fault_kinds::list(Some(item), self.custom_faults())?;
        unused.retain(|kind| self.compose.is_some() && !self.faults().contains(kind));
        if unused.is_empty() {
            return Ok(());
        }
        Err(item.mistake(format!(
            "{} would hit no service. A job and the test's service are spared, unless they have their own \
             `faults`",
            listed(unused.into_iter().map(|kind| self.fault_name(kind)))
        )))
    }
}

fn test_key<'a>(top: &Table<'a>, key: &str) -> Result<Option<Item<'a>>, Mistake> {
    Ok(top.entries("test")?.into_iter().find(|item| item.key == key))
}

fn texts<'a>(table: &Table<'a>, key: &str) -> Result<Option<Vec<&'a str>>, Mistake> {
    table.get(key).map(|item| item.list().into_iter().map(Item::text).collect()).transpose()
}

/// The general keys.
pub(super) const KEYS: [&str; 12] = [
    "compose",
    "profiles",
    "env-files",
    "longest-start",
    "keep-addresses",
    "probe-ports",
    "ignore",
    "omit",
    "services",
    "images",
    "image-limit",
    "containers",
];
const SERVICE_KEYS: [&str; 6] = ["faults", "ready", "ready-timeout", "client", "start", "restart"];
const DAY_NS: u64 = 86_400_000_000_000;
const YEAR_2200_NS: u64 = 84_006 * DAY_NS;
const SHELL_SYNTAX: [char; 12] = ['$', '`', ';', '&', '|', '<', '>', '(', '*', '?', '[', '~'];
