//! The backup objects of one log, in S3-compatible object storage or in a folder.

use std::fs::DirBuilder;
use std::future::ready;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;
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

use crate::config::BackupDestination;

/// Blocking access to the objects of one log. Object names are relative to the log's folder.
pub struct Bucket {
    store: Arc<dyn ObjectStore>,
    runtime: Runtime,
    /// Whether the store lists objects in lexicographic order.
    is_sorted: bool,
    /// For a folder: its configured path, and where symbolic links led when it was opened.
    folder: Option<(PathBuf, PathBuf)>,
    /// Secrets to redact from errors, because a store's error response may echo parts of the request.
    secrets: Vec<String>,
    /// Fault injection: how many more writes and deletions will succeed.
    #[cfg(test)]
    pub(super) changes_left: std::cell::Cell<usize>,
}

impl Bucket {
    /// Creates the backup folder, readable only by its owner. Does nothing for S3.
    pub(crate) fn prepare(place: &BackupDestination) -> anyhow::Result<()> {
        let BackupDestination::Folder(path) = place else { return Ok(()) };
        let created = DirBuilder::new().recursive(true).mode(0o700).create(path);
        created.with_context(|| format!("cannot create the folder {place}"))
    }

    /// Opens the bucket without sending a request. `env_var` looks up an environment variable.
    pub(crate) fn open(
        place: &BackupDestination,
        log: &str,
        env_var: impl Fn(&str) -> Option<String>,
        connector: impl HttpConnector,
    ) -> anyhow::Result<Self> {
        let log = PathPart::from(log);
        match place {
            BackupDestination::Folder(path) => {
                let real = path.read_dir().and_then(|_| path.canonicalize());
                let real = real.with_context(|| format!("cannot read the folder {place}"))?;
                let store =
                    LocalFileSystem::new_with_prefix(&real)?.with_fsync(true).with_automatic_cleanup(true);
                let store = Arc::new(PrefixStore::new(store, Path::from_iter([log])));
                Ok(Self { folder: Some((path.clone(), real)), ..Self::of(store)? })
            }
            BackupDestination::S3 { bucket, prefix } => {
                let env_var = |name: &str| env_var(name).filter(|value| !value.is_empty());
                let builder = s3_builder(env_var).with_context(|| format!("cannot use {place}"))?;
                let store = builder.with_bucket_name(bucket).with_http_connector(connector).build()?;
                let prefix: Path = Path::from(prefix.as_str()).parts().chain([log]).collect();
                let secrets = [SECRET, TOKEN].into_iter().filter_map(env_var).collect();
                Ok(Self { is_sorted: true, secrets, ..Self::of(Arc::new(PrefixStore::new(store, prefix)))? })
            }
        }
    }

    pub(super) fn of(store: Arc<dyn ObjectStore>) -> anyhow::Result<Self> {
        Ok(Self {
            store,
            runtime: Builder::new_current_thread()
                .enable_all()
                .build()
                .context("cannot start the backup runtime")?,
            is_sorted: false,
            folder: None,
            secrets: Vec::new(),
            #[cfg(test)]
            changes_left: usize::MAX.into(),
        })
    }

    /// Writes an object atomically.
    pub(super) fn put(&self, name: &str, bytes: Vec<u8>) -> anyhow::Result<()> {
        #[cfg(test)]
        self.changes_left.set(self.changes_left.get().checked_sub(1).context("the store is down")?);
        self.wait("write", self.store.put(&name.into(), bytes.into())).map(drop)
    }

    /// Reads an object; `None` if it is missing.
    pub(super) fn get(&self, name: &str) -> anyhow::Result<Option<Bytes>> {
        self.wait("read", self.fetch(name))
    }

    /// Whether all these objects exist.
    pub(super) fn has_all(&self, names: &[String]) -> anyhow::Result<bool> {
        let exists = async |name: &String| unless_missing(self.store.head(&name.as_str().into()).await);
        let found = stream::iter(names).map(exists).buffered(READS_MAX);
        Ok(self.wait("read", found.try_collect::<Vec<_>>())?.iter().all(Option::is_some))
    }

    pub(super) fn is_folder(&self) -> bool {
        self.folder.is_some()
    }

    /// Whether the configured path no longer leads to the folder that was opened.
    pub(super) fn has_moved(&self) -> bool {
        self.folder.as_ref().is_some_and(|(path, real)| !path.canonicalize().is_ok_and(|now| now == *real))
    }

    /// Reads objects in order, prefetching a few at a time.
    pub(super) fn get_all(&self, names: &[String]) -> impl Iterator<Item = anyhow::Result<Option<Bytes>>> {
        names.chunks(READS_MAX).flat_map(|names| {
            let reads = stream::iter(names).map(|name| self.fetch(name)).buffered(READS_MAX);
            let results: Vec<_> = self.runtime.block_on(reads.collect());
            results.into_iter().map(|result| result.map_err(|error| self.describe_error("read", &error)))
        })
    }

    /// Lists the top-level folders.
    pub(super) fn folders(&self) -> anyhow::Result<Vec<String>> {
        let found = self.wait("list", self.store.list_with_delimiter(None))?;
        Ok(found.common_prefixes.iter().map(ToString::to_string).collect())
    }

    /// Lists the objects in `folder` whose names lie between `after` and `before`. Passes each object's name
    /// and size to `parse`, and sorts the results.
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

    fn wait<T>(
        &self,
        operation: &str,
        work: impl Future<Output = object_store::Result<T>>,
    ) -> anyhow::Result<T> {
        self.runtime.block_on(work).map_err(|error| self.describe_error(operation, &error))
    }

    /// Converts an error into one short line with secrets redacted.
    fn describe_error(&self, operation: &str, error: &object_store::Error) -> anyhow::Error {
        let cause = anyhow::Chain::new(error).next_back().map(ToString::to_string).unwrap_or_default();
        let cause = self.secrets.iter().fold(cause, |cause, secret| cause.replace(secret, "..."));
        let element = |name: &str| Some(cause.split_once(&format!("<{name}>"))?.1.split_once('<')?.0);
        let short =
            element("Code").zip(element("Message")).map(|(code, message)| format!("{code}: {message}"));
        let line = short.unwrap_or(cause).replace(char::is_control, " ");
        anyhow!("cannot {operation} objects: {line:.300}")
    }
}

fn unless_missing<T>(result: object_store::Result<T>) -> object_store::Result<Option<T>> {
    match result {
        Err(object_store::Error::NotFound { .. }) => Ok(None),
        other => other.map(Some),
    }
}

/// Configures the S3 client from the environment only, and fails if the credentials or the endpoint are
/// missing. Left to its defaults, the library would query the cloud metadata service for missing credentials,
/// and use Amazon S3 if no endpoint is set.
pub(super) fn s3_builder(env_var: impl Fn(&str) -> Option<String>) -> anyhow::Result<AmazonS3Builder> {
    let (Some(key), Some(secret)) = (env_var(KEY), env_var(SECRET)) else {
        bail!("no credentials found: set {KEY} and {SECRET}");
    };
    // The library panics on values that are not valid in an HTTP header.
    for name in [KEY, TOKEN].into_iter().chain(REGIONS) {
        let is_plain = env_var(name).is_none_or(|value| value.bytes().all(|byte| byte.is_ascii_graphic()));
        ensure!(is_plain, "{name} contains a space, a line break or a non-ASCII character");
    }
    let region = REGIONS.into_iter().find_map(&env_var);
    let endpoint = ENDPOINTS.into_iter().find_map(&env_var);
    let endpoint = endpoint.or_else(|| Some(format!("https://s3.{}.amazonaws.com", region.as_ref()?)));
    let endpoint = endpoint
        .context("no S3 endpoint is configured: set AWS_ENDPOINT_URL, or AWS_REGION for Amazon S3")?;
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
    Ok(env_var(TOKEN).into_iter().fold(builder, AmazonS3Builder::with_token))
}

const KEY: &str = "AWS_ACCESS_KEY_ID";
const SECRET: &str = "AWS_SECRET_ACCESS_KEY";
const TOKEN: &str = "AWS_SESSION_TOKEN";
const REGIONS: [&str; 2] = ["AWS_REGION", "AWS_DEFAULT_REGION"];
const ENDPOINTS: [&str; 3] = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"];
/// The number of concurrent reads.
const READS_MAX: usize = 8;
