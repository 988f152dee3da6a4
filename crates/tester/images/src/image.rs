//! Container images. An [`archive`] has their files as its [`contents`], and its [`catalog`] says which
//! belong to which name. [`unpacking`] puts each [`layer`] into the [`cache`] once, and merges the [`layers`]
//! of each image there. [`pruning`] removes them. Only names that follow the [`grammar`] reach Docker.
//!
//! **Invariant.** Whatever is used of an image has the digest that its configuration states, and the digest
//! of that configuration is the image's id.

mod archive;
pub mod cache;
mod catalog;
mod contents;
mod grammar;
mod layer;
mod layers;
mod node;
mod pruning;
mod stream;
mod unpacking;

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use anyhow::{Context as _, bail};
use ovid_agent::sorted::SortedMap;
use ovid_agent::text::{listed, print_note};
use ovid_engine::FileAttributes;
use serde::{Deserialize, Serialize};

use self::archive::{Archive, Origin};
pub(crate) use self::catalog::HealthDefaults;
pub use self::catalog::{Defaults, architecture};
use self::catalog::{Entry, Reference};
pub use self::grammar::unambiguous;
use self::layers::Tree;
pub use self::pruning::prune;
use self::unpacking::Unpacked;
use crate::tools;

/// The images that a system can use.
#[derive(Debug)]
pub struct Images {
    /// Archives and OCI layouts. With `None`, the local Docker or Podman has the images.
    pub paths: Option<Vec<PathBuf>>,
    /// The names that the images in some of the paths get in place of their own.
    names: Vec<(String, PathBuf)>,
    /// Whether an image that is not in the paths may come from Docker, Podman or the cache.
    looks_further: bool,
    /// The largest size of one image, or of a compressed archive, when it is unpacked.
    bytes_max: u64,
    state: Mutex<State>,
}

#[derive(Debug)]
pub struct Image {
    pub name: String,
    pub digests: Digests,
    pub created: Option<jiff::Timestamp>,
    pub defaults: Defaults,
    pub root: ovid_engine::Image,
    entry: Entry,
    folder: PathBuf,
    tree: Arc<Tree>,
    /// Keeps it in the cache.
    _claim: File,
}

/// What a report records of an image.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Digests {
    pub id: String,
    /// Those of the uncompressed layers, from the lowest.
    pub layers: Vec<String>,
}

#[derive(Debug, Default)]
struct State {
    /// Those of the paths that have been opened.
    archives: Vec<Archive>,
    found: SortedMap<String, Option<Arc<Image>>>,
    /// What Docker and Podman have said about each name that they lack.
    refusals: SortedMap<String, String>,
}

impl Images {
    pub fn new(paths: Option<Vec<PathBuf>>, bytes_max: u64) -> Self {
        Self { paths, names: Vec::new(), looks_further: false, bytes_max, state: Mutex::default() }
    }

    /// Takes the values of `--images`.
    pub fn given(values: &[String], bytes_max: u64) -> Self {
        let mut images = Self::new(Some(Vec::new()), bytes_max);
        for value in values {
            let named = value.split_once('=').filter(|_| !value.starts_with('/'));
            images.names.extend(named.map(|(name, path)| (tagged(name), path.into())));
            images.paths.get_or_insert_default().push(named.map_or(value.as_str(), |it| it.1).into());
        }
        images
    }

    /// Like [`Images::given`], followed by whatever else the machine has.
    pub fn of_machine(values: &[String]) -> Self {
        Self { looks_further: true, ..Self::given(values, MIB_MAX << 20) }
    }

    /// Unpacks the image unless the cache has it. A name gives the same result for the whole session.
    pub fn find(&self, name: &str) -> anyhow::Result<Option<Arc<Image>>> {
        let mut state = self.state();
        if let Some(known) = state.found.get(name) {
            return Ok(known.clone());
        }
        let image = match &self.paths {
            Some(paths) => {
                for path in &paths[state.archives.len()..] {
                    state.archives.push(self.open(path)?);
                }
                find_saved(&state.archives, name)?
            }
            None => self.find_local(name, &mut state)?,
        };
        let image = if self.looks_further { self.find_further(name, image, &mut state)? } else { image };
        Ok(state.found.entry(name.to_owned()).or_insert(image.map(Arc::new)).clone())
    }

    /// Like [`Images::find`], but a missing image is an error that says how to get it.
    pub fn require(&self, name: &str) -> anyhow::Result<Arc<Image>> {
        if let Some(image) = self.find(name)? {
            return Ok(image);
        }
        let state = self.state();
        if let Some(refusal) = state.refusals.get(name) {
            bail!(
                "neither Docker nor Podman has the image {name}. Build or pull it first, or list archives \
                 from `docker save` in `images`.{refusal}"
            );
        }
        let mut known: Vec<_> = entries(&state.archives).filter_map(|(_, it)| it.names.first()).collect();
        known.retain(|name| !name.starts_with("sha256:"));
        known.sort();
        known.dedup();
        let known = match known.len() {
            0 => "no named image".to_owned(),
            1..=5 => listed(known),
            count => format!("{count} others, such as {}", known[0]),
        };
        let advice = match Reference::parse(name) {
            Reference { tagged, digest: Some(_) } => format!(
                "Docker may save an image without its name if that has a digest, so run `docker tag {name} \
                 {tagged}`, and add {tagged} with `docker save`"
            ),
            _ => "Add it with `docker save`".to_owned(),
        };
        bail!("the image {name} is not in `images`, which has {known}. {advice}")
    }

    /// Those that have been asked for, by name.
    pub fn digests(&self) -> SortedMap<String, Digests> {
        self.state().found.values().flatten().map(|it| (it.name.clone(), it.digests.clone())).collect()
    }

    /// A given name hides any other image with that name.
    fn open(&self, path: &Path) -> anyhow::Result<Archive> {
        let mut archive = Archive::open(Origin::Path(path.to_owned()), self.bytes_max)?;
        for entry in &mut archive.entries {
            entry.names.retain(|own| self.names.iter().all(|(name, other)| name != own && other != path));
            entry.names.extend(self.names.iter().filter(|it| it.1 == path).map(|it| it.0.clone()));
        }
        Ok(archive)
    }

    /// The cache comes last, because a name may stand for a newer image by now.
    fn find_further(
        &self,
        name: &str,
        saved: Option<Image>,
        state: &mut State,
    ) -> anyhow::Result<Option<Image>> {
        let origin = Origin::Cache(Reference::parse(name).digest.unwrap_or_else(|| tagged(name)));
        if let Some(image) = saved.map_or_else(|| self.find_local(name, state), |it| Ok(Some(it)))? {
            // A cache may be read-only.
            let _ = cache::store_catalog(&origin.to_string(), std::slice::from_ref(&image.entry));
            return Ok(Some(image));
        }
        let archive = Archive::open(origin, self.bytes_max);
        let image = archive.and_then(|it| choose(name, &entries(&[it]).collect::<Vec<_>>())).ok().flatten();
        Ok(image
            .inspect(|_| print_note(&format!("Note: only ovid's cache has {name}, from an earlier test."))))
    }

    fn find_local(&self, name: &str, state: &mut State) -> anyhow::Result<Option<Image>> {
        let Some(checked) = unambiguous(name) else {
            state.refusals.insert(name.to_owned(), "\n  This is not a valid name of an image.".to_owned());
            return Ok(None);
        };
        let mut refusals = String::new();
        for program in ["docker", "podman"] {
            match tools::output(&[program, "image", "inspect", "--format", "{{.Id}}", &checked]) {
                Ok((id, _)) => {
                    let origin = Origin::Engine { program, id: id.trim().to_owned() };
                    let archive = Archive::open(origin, self.bytes_max)?;
                    return choose(name, &entries(&[archive]).collect::<Vec<_>>());
                }
                Err(error) => refusals.extend(["\n  ", program, ": ", &format!("{error:#}")]),
            }
        }
        state.refusals.insert(name.to_owned(), refusals);
        Ok(None)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no thread panics with the lock")
    }
}

impl Image {
    /// The names in a folder, each with its `st_mode`. Links are followed inside the image.
    pub fn list(&self, folder: &Path) -> Vec<(String, u32)> {
        self.tree.list(folder)
    }

    /// The permissions of a file or folder, if the image has it.
    pub fn mode(&self, path: &Path) -> Option<u32> {
        Some(self.tree.get(&self.tree.resolve(path).ok()?)?.mode)
    }

    /// The folder at a path, if the image has one.
    pub fn part(&self, path: &Path) -> Option<ovid_engine::Image> {
        let path = self.tree.resolve(path).ok()?;
        self.tree.get(&path).filter(|node| node.kind == node::Kind::Folder)?;
        self.root.part(&path).ok()
    }

    /// The text of a small file.
    pub fn read(&self, path: &Path) -> Option<String> {
        let file = File::open(self.folder.join(self.tree.resolve(path).ok()?)).ok()?;
        io::read_to_string(file.take(1 << 20)).ok()
    }

    fn unpack(name: &str, archive: &Archive, entry: &Entry) -> anyhow::Result<Self> {
        let Unpacked { root: folder, tree, claim } = unpacking::root(name, archive, entry)?;
        let tree = Arc::new(tree);
        let table = Arc::clone(&tree);
        let root = ovid_engine::Image::of_root(&folder, move |path| {
            let node = table.get(path)?;
            let mut attributes = FileAttributes::new(node.mode, node.user, node.group, node.modified_seconds);
            attributes.other_links = node.other_links;
            Some(attributes)
        })?;
        let layers = entry.layers.iter().map(|layer| layer.digest.clone()).collect();
        let digests = Digests { id: entry.id.clone(), layers };
        let created = entry.created.as_ref().and_then(|text| text.parse().ok());
        Ok(Self {
            name: name.to_owned(),
            digests,
            created,
            defaults: entry.defaults.clone(),
            root,
            entry: entry.clone(),
            folder,
            tree,
            _claim: claim,
        })
    }
}

/// The form in which the names of images are compared.
pub fn tagged(name: &str) -> String {
    Reference::parse(name).tagged
}

/// Fills the cache, so that runs with these values of `--images` only read it.
pub fn unpack_all(values: &[String]) -> anyhow::Result<()> {
    let (images, own) = (Images::given(values, MIB_MAX << 20), format!("linux/{}", architecture()));
    for path in images.paths.iter().flatten() {
        let archive = images.open(path)?;
        for entry in archive.entries.iter().filter(|entry| entry.platform == own) {
            unpacking::root(entry.names.first().unwrap_or(&entry.id), &archive, entry)?;
        }
    }
    Ok(())
}

fn entries(archives: &[Archive]) -> impl Iterator<Item = (&Archive, &Entry)> {
    archives.iter().flat_map(|archive| archive.entries.iter().map(move |entry| (archive, entry)))
}

fn find_saved(archives: &[Archive], name: &str) -> anyhow::Result<Option<Image>> {
    let Reference { tagged, digest } = Reference::parse(name);
    let named = |name: &String| -> Vec<_> {
        entries(archives).filter(|(_, it)| it.names.contains(name) || it.id == *name).collect()
    };
    let mut matches = digest.as_ref().map_or_default(named);
    if matches.is_empty() {
        matches = named(&tagged);
        if digest.is_some() && !matches.is_empty() {
            print_note(&format!("Note: `images` does not have the digest in {name}, so {tagged} is used."));
        }
    }
    choose(name, &matches)
}

/// Takes the image for this machine among those with one name.
fn choose(name: &str, matches: &[(&Archive, &Entry)]) -> anyhow::Result<Option<Image>> {
    let Some((_, any)) = matches.first() else { return Ok(None) };
    let own = format!("linux/{}", architecture());
    let mut native = matches.iter().filter(|(_, entry)| entry.platform == own);
    let Some(&(archive, entry)) = native.next() else {
        bail!(
            "the image {name} is for {}, but this machine runs {own}. Build or pull it with --platform {own}",
            any.platform
        );
    };
    if let Some((other, _)) = native.find(|(other, it)| other.origin != archive.origin && it.id != entry.id) {
        bail!("{} and {} have different images named {name}; remove one", archive.origin, other.origin);
    }
    let image = Image::unpack(name, archive, entry);
    image.map(Some).with_context(|| format!("cannot unpack the image {name} from {}", archive.origin))
}

/// The default of `image-limit`.
pub const MIB_MAX: u64 = 16_384;
