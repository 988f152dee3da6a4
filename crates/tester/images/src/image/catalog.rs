//! Lists the images in an archive, from Docker's `manifest.json` and from the `index.json` of an OCI layout.

use std::io::Read as _;

use anyhow::{Context as _, ensure};
use oci_spec::image::{ANNOTATION_REF_NAME, Arch, Config, Descriptor, ImageIndex, ImageManifest, RootFs};
use ovid_agent::sorted::SortedMap;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::contents::Contents;
use super::stream;

/// One image for one platform.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Entry {
    /// In the form of [`Reference::tagged`], and then the digests of its index and its manifest.
    pub(super) names: Vec<String>,
    pub(super) id: String,
    pub(super) platform: String,
    /// The time of its build, as in RFC 3339.
    pub(super) created: Option<String>,
    pub(super) defaults: Defaults,
    pub(super) layers: Vec<Layer>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Layer {
    /// Its path in the archive.
    pub(super) member: String,
    /// That of the uncompressed tar file.
    pub(super) digest: String,
}

/// How an image wants to be run. Health checks are Docker's addition to the OCI's format.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Defaults {
    #[serde(flatten)]
    pub standard: Config,
    #[serde(rename = "Healthcheck")]
    pub(crate) health: Option<HealthDefaults>,
}

/// The times are in nanoseconds, and zero stands for Docker's default.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct HealthDefaults {
    pub test: Option<Vec<String>>,
    pub interval: u64,
    pub timeout: u64,
    pub start_period: u64,
    pub start_interval: u64,
    pub retries: u64,
}

/// The name of an image.
pub(super) struct Reference {
    /// With a tag, and without the registry that Docker or Podman assumes.
    pub(super) tagged: String,
    pub(super) digest: Option<String>,
}

/// An entry of `manifest.json`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Saved {
    config: String,
    repo_tags: Option<Vec<String>>,
    layers: Option<Vec<String>>,
}

/// Docker 25.0.0 to 25.0.2 may write `null` for the list.
#[derive(Deserialize)]
struct Index {
    manifests: Option<Vec<Descriptor>>,
}

#[derive(Deserialize)]
struct Configuration {
    architecture: String,
    os: String,
    created: Option<String>,
    config: Option<Defaults>,
    rootfs: RootFs,
}

/// What may still be read. An archive can refer to one document many times.
struct Room {
    manifests: u32,
    bytes: u64,
}

/// Docker's name for this machine's architecture.
pub fn architecture() -> String {
    Arch::default().to_string()
}

/// A layout may have only tags. `stem` is then the name of its images.
pub(super) fn read(contents: &Contents, stem: &str) -> anyhow::Result<Vec<Entry>> {
    ensure!(
        contents.has(MANIFEST) || contents.has(INDEX),
        "it has neither {MANIFEST} nor {INDEX}. Write it with `docker save`, not with `docker export`"
    );
    let mut entries = Vec::new();
    let room = &mut Room { manifests: MANIFESTS_MAX, bytes: TOTAL_BYTES_MAX };
    if contents.has(MANIFEST) {
        for saved in document::<Vec<Saved>>(contents, MANIFEST, room)?.0 {
            room.take_manifest()?;
            let names = saved.repo_tags.iter().flatten().map(|it| Reference::parse(it).tagged).collect();
            entries.push(Entry::read(
                contents,
                names,
                &saved.config,
                saved.layers.unwrap_or_default(),
                room,
            )?);
        }
    }
    if contents.has(INDEX) {
        for descriptor in document::<Index>(contents, INDEX, room)?.0.manifests.iter().flatten() {
            entries.extend(follow(contents, descriptor, names(descriptor, stem), room)?);
        }
    }
    Ok(entries)
}

impl Entry {
    fn read(
        contents: &Contents,
        names: Vec<String>,
        config: &str,
        members: Vec<String>,
        room: &mut Room,
    ) -> anyhow::Result<Self> {
        let (Configuration { architecture, os, created, config, rootfs }, hash) =
            document(contents, config, room)?;
        let digests = rootfs.diff_ids().iter().cloned();
        ensure!(
            digests.len() == members.len(),
            "it is damaged: a manifest and its image differ in their layers"
        );
        Ok(Self {
            names,
            id: format!("sha256:{hash}"),
            platform: format!("{os}/{architecture}"),
            created,
            defaults: config.unwrap_or_default(),
            layers: members
                .into_iter()
                .zip(digests)
                .map(|(member, digest)| Layer { member, digest })
                .collect(),
        })
    }
}

impl Room {
    fn take_manifest(&mut self) -> anyhow::Result<()> {
        self.manifests = self.manifests.checked_sub(1).context("it has too many manifests")?;
        Ok(())
    }
}

impl Reference {
    pub(super) fn parse(text: &str) -> Self {
        let (mut name, digest) = text.split_once('@').map_or((text, None), |(name, it)| (name, Some(it)));
        for prefix in ["docker.io/", "localhost/", "library/"] {
            name = name.strip_prefix(prefix).unwrap_or(name);
        }
        let has_tag = name.rsplit('/').next().is_some_and(|last| last.contains(':'));
        let tagged = if has_tag { name.to_owned() } else { format!("{name}:latest") };
        Self { tagged, digest: digest.map(str::to_owned) }
    }
}

fn names(descriptor: &Descriptor, stem: &str) -> Vec<String> {
    let notes: SortedMap<_, _> =
        descriptor.annotations().iter().flatten().map(|(key, it)| (&**key, it)).collect();
    let Some(name) = notes.get("io.containerd.image.name").or(notes.get(ANNOTATION_REF_NAME)) else {
        return vec![Reference::parse(stem).tagged];
    };
    let as_tag = (!name.contains([':', '/'])).then(|| format!("{stem}:{name}"));
    as_tag.into_iter().chain([Reference::parse(name).tagged]).collect()
}

/// The images below an entry of an index.
fn follow(
    contents: &Contents,
    descriptor: &Descriptor,
    mut names: Vec<String>,
    room: &mut Room,
) -> anyhow::Result<Vec<Entry>> {
    room.take_manifest()?;
    ensure!(names.len() < DEPTH_MAX, "its indexes are nested too deeply");
    names.push(descriptor.digest().to_string());
    let (kind, mut entries) = (descriptor.media_type().to_string(), Vec::new());
    if kind.contains(".index.") || kind.contains(".manifest.list.") {
        // An index also lists the platforms that were not saved.
        let (index, _) = document::<ImageIndex>(contents, &blob(descriptor), room)?;
        for inner in index.manifests().iter().filter(|it| contents.has(&blob(it))) {
            entries.extend(follow(contents, inner, names.clone(), room)?);
        }
    } else if kind.contains(".manifest.") {
        let (manifest, _) = document::<ImageManifest>(contents, &blob(descriptor), room)?;
        // Signatures and attestations have manifests too.
        let is_image = manifest.config().media_type().to_string().contains(".image.")
            && manifest.layers().iter().all(|it| it.media_type().to_string().contains(".tar"));
        let is_foreign =
            descriptor.platform().as_ref().is_some_and(|it| *it.architecture() != Arch::default());
        let config = blob(manifest.config());
        if is_image && (!is_foreign || contents.has(&config)) {
            entries.push(Entry::read(
                contents,
                names,
                &config,
                manifest.layers().iter().map(blob).collect(),
                room,
            )?);
        }
    }
    Ok(entries)
}

fn blob(descriptor: &Descriptor) -> String {
    format!("blobs/{}/{}", descriptor.digest().algorithm(), descriptor.digest().digest())
}

/// A JSON file and its hash. If the file is named after a hash, the two must agree.
fn document<T: DeserializeOwned>(
    contents: &Contents,
    name: &str,
    room: &mut Room,
) -> anyhow::Result<(T, String)> {
    let (mut member, mut bytes) = (contents.open(name)?, Vec::new());
    ensure!(member.limit() <= DOCUMENT_BYTES_MAX, "{name} is larger than 4 MiB");
    room.bytes =
        room.bytes.checked_sub(member.limit()).context("its manifests and configurations exceed 32 MiB")?;
    member.read_to_end(&mut bytes)?;
    let hash = stream::hash(&bytes);
    let stated = name.split(['/', '.', ':']).find(|part| part.len() == hash.len());
    ensure!(stated.is_none_or(|it| it == hash), "it is damaged: {name} has the digest sha256:{hash}");
    let value = serde_json::from_slice(&bytes).with_context(|| format!("{name} is damaged"))?;
    Ok((value, hash))
}

const MANIFEST: &str = "manifest.json";
const INDEX: &str = "index.json";
const MANIFESTS_MAX: u32 = 1000;
const DEPTH_MAX: usize = 8;
const DOCUMENT_BYTES_MAX: u64 = 4 << 20;
const TOTAL_BYTES_MAX: u64 = 32 << 20;
