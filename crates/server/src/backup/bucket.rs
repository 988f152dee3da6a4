//! The objects of one log, in a store like S3 or in a folder.

use std::fs::DirBuilder;
use std::future::ready;
use std::os::unix::fs::DirBuilderExt as _;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use object_store::aws::AmazonS3Builder;
use object_store::client::HttpConnector;
use object_store::local::LocalFileSystem;
use object_store::path::{Path, PathPart};
use object_store::prefix::PrefixStore;
use object_store::{ObjectStore, ObjectStoreExt as _, RetryConfig};
use tokio::runtime::{Builder, Runtime};

use crate::config::BackupPlace;

/// Blocking access to the objects of one log. Names are relative to its folder.
pub struct Bucket {
    store: Arc<dyn ObjectStore>,
    runtime: Runtime,
    /// Whether listings are in the order of the names.
    is_sorted: bool,
    /// Stores repeat parts of a request in their errors.
    secrets: Vec<String>,
    /// How many more objects can be written or deleted.
    #[cfg(test)]
    pub(super) changes_left: std::cell::Cell<usize>,
}

impl Bucket {
    /// Makes the folder for backups, if the place is one. Only its owner can read it.
    pub(crate) fn prepare(place: &BackupPlace) -> anyhow::Result<()> {
        let BackupPlace::Folder(path) = place else { return Ok(()) };
        let made = DirBuilder::new().recursive(true).mode(0o700).create(path);
        made.with_context(|| format!("cannot make the folder {place}"))
    }

    /// Sends no request. `variable` reads the environment.
    pub(crate) fn open(
        place: &BackupPlace,
        log: &str,
        variable: impl Fn(&str) -> Option<String>,
        connector: impl HttpConnector,
    ) -> anyhow::Result<Self> {
        let log = PathPart::from(log);
        match place {
            BackupPlace::Folder(path) => {
                path.read_dir().with_context(|| format!("cannot read the folder {place}"))?;
                let store =
                    LocalFileSystem::new_with_prefix(path)?.with_fsync(true).with_automatic_cleanup(true);
                Self::of(Arc::new(PrefixStore::new(store, Path::from_iter([log]))))
            }
            BackupPlace::S3 { bucket, prefix } => {
                let variable = |name: &str| variable(name).filter(|value| !value.is_empty());
                let builder = s3_builder(variable).with_context(|| format!("cannot use {place}"))?;
                let store = builder.with_bucket_name(bucket).with_http_connector(connector).build()?;
                let prefix: Path = Path::from(prefix.as_str()).parts().chain([log]).collect();
                let secrets = [SECRET, TOKEN].into_iter().filter_map(variable).collect();
                Ok(Self { is_sorted: true, secrets, ..Self::of(Arc::new(PrefixStore::new(store, prefix)))? })
            }
        }
    }

    pub(super) fn of(store: Arc<dyn ObjectStore>) -> anyhow::Result<Self> {
        Ok(Self {
            store,
            runtime: Builder::new_current_thread().enable_all().build().context("no runtime for backups")?,
            is_sorted: false,
            secrets: Vec::new(),
            #[cfg(test)]
            changes_left: usize::MAX.into(),
        })
    }

    /// Writes an object, whole or not at all.
    pub(super) fn put(&self, name: &str, bytes: Vec<u8>) -> anyhow::Result<()> {
        #[cfg(test)]
        self.changes_left.set(self.changes_left.get().checked_sub(1).context("the store is down")?);
        self.wait("write", self.store.put(&name.into(), bytes.into())).map(drop)
    }

    /// Reads an object; `None` if it is missing.
    pub(super) fn get(&self, name: &str) -> anyhow::Result<Option<Bytes>> {
        self.wait("read", self.fetch(name))
    }

    /// Reads objects in order, a few of them ahead.
    pub(super) fn get_all(&self, names: &[String]) -> impl Iterator<Item = anyhow::Result<Option<Bytes>>> {
        names.chunks(READS_MAX).flat_map(|names| {
            let reads = stream::iter(names).map(|name| self.fetch(name)).buffered(READS_MAX);
            let results: Vec<_> = self.runtime.block_on(reads.collect());
            results.into_iter().map(|result| result.map_err(|error| self.explain("read", &error)))
        })
    }

    /// The folders at the top.
    pub(super) fn folders(&self) -> anyhow::Result<Vec<String>> {
        let found = self.wait("list", self.store.list_with_delimiter(None))?;
        Ok(found.common_prefixes.iter().map(ToString::to_string).collect())
    }

    /// What `parse` makes of the names and lengths of the objects in a folder, sorted. Names lie between the limits.
    pub(super) fn list<T: Ord>(
        &self,
        folder: &str,
        (after, before): (Option<String>, Option<String>),
        parse: impl Fn(&str, u64) -> Option<T>,
    ) -> anyhow::Result<Vec<T>> {
        let objects = match after {
            Some(after) => {
                self.store.list_with_offset(Some(&folder.into()), &format!("{folder}/{after}").into())
            }
            None => self.store.list(Some(&folder.into())),
        };
        let is_wanted = |name: &str| before.as_deref().is_none_or(|before| name < before);
        let parsed = objects
            .map_ok(|object| (object.location.filename().unwrap_or_default().to_owned(), object.size))
            .try_take_while(|(name, _)| ready(Ok(!self.is_sorted || is_wanted(name))))
            .try_filter_map(|(name, bytes)| ready(Ok(parse(&name, bytes).filter(|_| is_wanted(&name)))));
        let mut all: Vec<T> = self.wait("list", parsed.try_collect())?;
        all.sort();
        Ok(all)
    }

    /// Deletes objects, in any order.
    pub(super) fn delete(&self, names: impl IntoIterator<Item = String>) -> anyhow::Result<()> {
        let names: Vec<_> = names.into_iter().map(|name| Ok(Path::from(name))).collect();
        #[cfg(test)]
        self.changes_left.set(self.changes_left.get().checked_sub(names.len()).context("the store is down")?);
        self.wait("delete", async {
            let mut results = self.store.delete_stream(stream::iter(names).boxed());
            while let Some(result) = results.next().await {
                unless_missing(result)?;
            }
            Ok(())
        })
    }

    async fn fetch(&self, name: &str) -> object_store::Result<Option<Bytes>> {
        match unless_missing(self.store.get(&name.into()).await)? {
            Some(object) => object.bytes().await.map(Some),
            None => Ok(None),
        }
    }

    fn wait<T>(&self, doing: &str, work: impl Future<Output = object_store::Result<T>>) -> anyhow::Result<T> {
        self.runtime.block_on(work).map_err(|error| self.explain(doing, &error))
    }

    /// One short line without secrets.
    fn explain(&self, doing: &str, error: &object_store::Error) -> anyhow::Error {
        let cause = anyhow::Chain::new(error).next_back().map(ToString::to_string).unwrap_or_default();
        let cause = self.secrets.iter().fold(cause, |cause, secret| cause.replace(secret, "..."));
        let element = |name: &str| Some(cause.split_once(&format!("<{name}>"))?.1.split_once('<')?.0);
        let short =
            element("Code").zip(element("Message")).map(|(code, message)| format!("{code}: {message}"));
        let line = short.unwrap_or(cause).replace(char::is_control, " ");
        anyhow!("cannot {doing} objects: {line:.300}")
    }
}

fn unless_missing<T>(result: object_store::Result<T>) -> object_store::Result<Option<T>> {
    match result {
        Err(object_store::Error::NotFound { .. }) => Ok(None),
        other => other.map(Some),
    }
}

/// The library would ask the metadata service of a cloud for missing keys, and take Amazon for a missing address. Here
/// requests go only where the environment says.
pub(super) fn s3_builder(variable: impl Fn(&str) -> Option<String>) -> anyhow::Result<AmazonS3Builder> {
    let (Some(key), Some(secret)) = (variable(KEY), variable(SECRET)) else {
        bail!("there are no credentials: set {KEY} and {SECRET}");
    };
    // The library panics at values that do not fit into a header.
    for name in [KEY, TOKEN].into_iter().chain(REGIONS) {
        let is_plain = variable(name).is_none_or(|value| value.bytes().all(|byte| byte.is_ascii_graphic()));
        ensure!(is_plain, "{name} has a space, a line break or a character that is not ASCII");
    }
    let region = REGIONS.into_iter().find_map(&variable);
    let endpoint = ENDPOINTS.into_iter().find_map(&variable);
    let endpoint = endpoint.or_else(|| Some(format!("https://s3.{}.amazonaws.com", region.as_ref()?)));
    let endpoint =
        endpoint.context("no store is named: set AWS_ENDPOINT_URL, or AWS_REGION for Amazon S3")?;
    let is_address = endpoint.parse::<http::Uri>().is_ok_and(|uri| {
        let has_host = uri
            .authority()
            .is_some_and(|at| !at.host().is_empty() && (at == at.host() || at.port().is_some()));
        has_host && matches!(uri.scheme_str(), Some("http" | "https")) && !endpoint.contains(['@', '?', '#'])
    });
    ensure!(is_address, "expected https://HOST[:PORT] or http://HOST[:PORT] as AWS_ENDPOINT_URL");
    let retry =
        RetryConfig { max_retries: 4, retry_timeout: Duration::from_secs(20), ..RetryConfig::default() };
    let builder = AmazonS3Builder::new()
        .with_access_key_id(key)
        .with_secret_access_key(secret)
        .with_region(region.as_deref().unwrap_or("us-east-1"))
        .with_allow_http(endpoint.starts_with("http:"))
        .with_endpoint(endpoint)
        .with_retry(retry);
    Ok(variable(TOKEN).into_iter().fold(builder, AmazonS3Builder::with_token))
}

const KEY: &str = "AWS_ACCESS_KEY_ID";
const SECRET: &str = "AWS_SECRET_ACCESS_KEY";
const TOKEN: &str = "AWS_SESSION_TOKEN";
const REGIONS: [&str; 2] = ["AWS_REGION", "AWS_DEFAULT_REGION"];
const ENDPOINTS: [&str; 3] = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"];
/// How many objects are read at a time.
const READS_MAX: usize = 8;
