//! `ovid maelstrom serve`: a web page for browsing the results folder.
//!
//! **Invariants.** The server listens on loopback only, and reads nothing outside of the results folder, not
//! even through a symbolic link. Files that nodes wrote are shown as plain text.

use std::fs;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::Args;
use ovid_agent::text::print_result;
use ovid_agent::{HttpRequest, HttpResponse};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

use crate::results::html::{self, escape};

#[derive(Debug, Args)]
pub struct ServeArgs {
    /// The port on 127.0.0.1; 0 picks a free one [default: 8080, or a free port if that is in use]
    #[arg(short, long)]
    port: Option<u16>,
    /// The folder with the results
    #[arg(long, value_name = "DIR", default_value = "store")]
    store: PathBuf,
}

/// The signature of `ovid_server::pages::serve`. The root package passes that function in, so that this
/// crate builds without the server.
pub type ServePages = fn(
    SocketAddr,
    bool,
    &mut dyn FnMut(SocketAddr) -> io::Result<()>,
    &mut dyn FnMut(&HttpRequest) -> HttpResponse,
) -> anyhow::Result<()>;

/// Serves the results until the process is stopped.
pub(super) fn run(args: &ServeArgs, serve_pages: ServePages) -> anyhow::Result<()> {
    let root = fs::read_dir(&args.store).and_then(|_| fs::canonicalize(&args.store)).with_context(|| {
        format!("cannot open {}; run `ovid maelstrom test` first, or use --store", args.store.display())
    })?;
    serve_pages(
        (Ipv4Addr::LOCALHOST, args.port.unwrap_or(PORT)).into(),
        args.port.is_none(),
        &mut |at| print_result(&format!("http://{at}/ shows {}; press Ctrl-C to stop", root.display())),
        &mut |request| {
            answer(&root, request)
                .with_header("x-content-type-options", "nosniff")
                .with_header("cache-control", "no-store")
        },
    )
}

/// `root` must be a canonical path.
fn answer(root: &Path, request: &HttpRequest) -> HttpResponse {
    if request.method != "GET" {
        return HttpResponse::error(405, "the results are read-only").with_header("allow", "GET, HEAD");
    }
    let name = request.path.trim_matches('/');
    let response = match resolve(root, &root.join(name)) {
        Some(path) if path == root => Some(page("Maelstrom results", &runs(root))),
        Some(path) if path.is_dir() => Some(page(name, &folder(root, &path))),
        Some(path) => file(root, &path),
        None => None,
    };
    response.unwrap_or_else(|| HttpResponse::text("The results have no such file.\n").with_status(404))
}

/// Follows all links in `path`. Returns `None` unless the result exists inside of `root`.
fn resolve(root: &Path, path: &Path) -> Option<PathBuf> {
    fs::canonicalize(path).ok().filter(|path| path.starts_with(root))
}

/// The visible files and folders in `folder`, sorted by name.
fn entries(root: &Path, folder: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(folder).into_iter().flatten().flatten();
    let paths = paths.filter(|it| !it.file_name().as_encoded_bytes().starts_with(b".")).map(|it| it.path());
    let mut paths: Vec<PathBuf> = paths.filter(|path| resolve(root, path).is_some()).collect();
    paths.sort();
    paths
}

fn page(title: &str, body: &str) -> HttpResponse {
    HttpResponse::new(HTML, html::page(title, body))
}

/// Lists the runs of all workloads, newest first.
fn runs(root: &Path) -> String {
    let workloads = entries(root, root).into_iter().filter(|workload| !workload.is_symlink());
    let mut runs: Vec<PathBuf> =
        workloads.flat_map(|workload| entries(root, &workload)).filter(|run| run.is_dir()).collect();
    if runs.is_empty() {
        return "<p>There are no results yet. <code>ovid maelstrom test</code> adds them.</p>".to_owned();
    }
    runs.sort_by(|one, other| other.file_name().cmp(&one.file_name()));
    let rows = runs.iter().take(RUNS_MAX).map(|run| {
        let results = results(root, run);
        let workload = run.parent().map_or_default(|workload| link(root, workload));
        let seed = results["seed"].as_u64().map_or_default(|seed| seed.to_string());
        format!("<tr><td>{}<td>{workload}<td>{}<td>{seed}", link(root, run), verdict(&results))
    });
    let more =
        if runs.len() > RUNS_MAX { "<p>The page of each workload lists the older runs.</p>" } else { "" };
    let rows = rows.collect::<Vec<_>>().join("\n");
    format!("<table><thead><tr><th>run<th>workload<th>verdict<th>seed<tbody>\n{rows}</table>{more}")
}

/// Lists the files in a folder. For the folder of a run, its verdict and first finding come first.
fn folder(root: &Path, folder: &Path) -> String {
    let mut parts = vec!["<p><a href=\"/\">All runs</a></p>".to_owned()];
    let results = results(root, folder);
    if results.is_object() {
        let finding = escape(results["findings"][0]["what"].as_str().unwrap_or_default());
        parts.push(format!("<p>{}</p><p class=\"finding\">{finding}</p>", verdict(&results)));
    }
    parts.push("<table>".to_owned());
    for path in entries(root, folder) {
        let size = path
            .metadata()
            .ok()
            .filter(fs::Metadata::is_file)
            .map(|file| format!("{} kB", file.len().div_ceil(1000)));
        parts.push(format!("<tr><td>{}<td class=\"soft\">{}", link(root, &path), size.unwrap_or_default()));
    }
    parts.join("\n") + "</table>"
}

/// The content of a run's `results.json`, or null.
fn results(root: &Path, run: &Path) -> Value {
    let response = resolve(root, &run.join("results.json")).and_then(|path| file(root, &path));
    response.and_then(|response| response.read().ok()).unwrap_or_default()
}

fn verdict(results: &Value) -> &'static str {
    match results["valid"].as_str() {
        Some("valid") => "<span class=\"state good\">valid</span>",
        Some("invalid") => "<span class=\"state bad\">invalid</span>",
        Some("unknown") => "<span class=\"state warn\">unknown</span>",
        _ => "<span class=\"state gone\">no result</span>",
    }
}

fn link(root: &Path, path: &Path) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'.').remove(b'-');
    let target = path.strip_prefix(root).unwrap_or(path).to_string_lossy();
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    format!("<a href=\"/{}\">{}</a>", utf8_percent_encode(&target, RESERVED), escape(&name))
}

fn file(root: &Path, path: &Path) -> Option<HttpResponse> {
    // Reading anything but a regular file could block forever.
    if path.metadata().ok().filter(fs::Metadata::is_file)?.len() > FILE_BYTES_MAX {
        let text = format!("This file is too large for a browser. Open {} directly.\n", path.display());
        return Some(HttpResponse::text(text).with_status(413));
    }
    // ovid's own files are at `WORKLOAD/RUN/FILE`. Deeper files come from the nodes and are served as plain
    // text.
    let is_own = path.strip_prefix(root).ok()?.components().count() <= 3;
    let bytes = fs::read(path).ok()?;
    Some(match path.extension().and_then(|extension| extension.to_str()) {
        Some("html") if is_own => HttpResponse::new(HTML, bytes),
        Some("svg") if is_own => HttpResponse::new("image/svg+xml", bytes),
        _ => HttpResponse::text(bytes),
    })
}

/// Maelstrom's default port.
const PORT: u16 = 8080;
const HTML: &str = "text/html; charset=utf-8";
const RUNS_MAX: usize = 500;
const FILE_BYTES_MAX: u64 = 128 << 20;

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn only_the_results_folder_is_served_and_names_stay_text() {
        let folder = tempfile::tempdir().expect("a folder");
        let outside = folder.path().canonicalize().expect("it exists");
        let (root, private) = (outside.join("store"), outside.join("store-notes.txt"));
        let run = root.join("echo/20300101T000000");
        fs::create_dir_all(run.join("nodes/n0")).expect("folders");
        fs::write(&private, r#"{"valid": "valid"}"#).expect("a file");
        fs::write(run.join("nodes/n0/<b>?.html"), "<script>").expect("a file");
        symlink(&private, run.join("results.json")).expect("a link");
        symlink(&outside, run.join("up")).expect("a link");
        symlink(&run, root.join("latest")).expect("a link");
        let get = |target: &str| answer(&root, &HttpRequest::new("GET", target));
        let text = |target| String::from_utf8_lossy(&get(target).body).into_owned();
        let absolute = format!("/{}", private.display());
        for target in [
            "/../store-notes.txt",
            "/%2e%2e/store-notes.txt",
            "/..%2Fstore-notes.txt",
            &absolute,
            "/latest/results.json",
            "/latest/up",
            "/%00",
        ] {
            assert_eq!(get(target).status, 404, "{target}");
        }
        assert_eq!(text("/").matches("no result</span>").count(), 1);
        assert!(text("/latest/nodes/n0").contains("/n0/%3Cb%3E%3F.html\">&lt;b&gt;?.html</a>"));
        assert_eq!(get("/latest/nodes/n0/%3Cb%3E%3F.html"), HttpResponse::text("<script>"));
        assert_eq!(answer(&root, &HttpRequest::new("POST", "/")).status, 405);
    }
}
