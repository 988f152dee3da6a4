//! Backup objects in S3-compatible object storage.

mod client;

use std::future::ready;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use object_store::aws::AmazonS3Builder;
use object_store::path::{Path, PathPart};
use object_store::prefix::PrefixStore;
use object_store::{ObjectStore, ObjectStoreExt as _, RetryConfig};
use tokio::runtime::{Builder, Runtime};

use self::client::ObjectConnector;
use super::{READS_MAX, Store};

/// Opens the objects of `log` without sending a request.
pub(super) fn open(
    bucket: &str,
    prefix: &str,
    log: &str,
    env_var: impl Fn(&str) -> Option<String>,
) -> anyhow::Result<Box<dyn Store>> {
    let env_var = |name: &str| env_var(name).filter(|value| !value.is_empty());
    let store = builder(env_var)?.with_bucket_name(bucket).with_http_connector(ObjectConnector).build()?;
    let prefix: Path = Path::from(prefix).parts().chain([PathPart::from(log)]).collect();
    let secrets = [SECRET, TOKEN].into_iter().filter_map(env_var).collect();
    Ok(Box::new(S3 { secrets, ..S3::new(PrefixStore::new(store, prefix))? }))
}

pub(in crate::backup) struct S3 {
    /// The store must list objects in lexicographic order.
    store: Box<dyn ObjectStore>,
    runtime: Runtime,
    /// Secrets to redact from errors, because a store's error response may echo parts of the request.
    secrets: Vec<String>,
}

impl Store for S3 {
    fn put(&self, name: &str, bytes: Vec<u8>) -> anyhow::Result<()> {
        self.wait("write", self.store.put(&name.into(), bytes.into())).map(drop)
    }

    fn get(&self, names: &[String]) -> Vec<anyhow::Result<Option<Bytes>>> {
        let reads = stream::iter(names).map(|name| self.fetch(name)).buffered(READS_MAX);
        let results: Vec<_> = self.runtime.block_on(reads.collect());
        results
            .into_iter()
            .map(|result| result.map_err(|error| self.describe_error("read", &error)))
            .collect()
    }

    fn has_all(&self, names: &[String]) -> anyhow::Result<bool> {
        let exists = async |name: &String| unless_missing(self.store.head(&name.as_str().into()).await);
        let found = stream::iter(names).map(exists).buffered(READS_MAX);
        Ok(self.wait("read", found.try_collect::<Vec<_>>())?.iter().all(Option::is_some))
    }

    fn folders(&self) -> anyhow::Result<Vec<String>> {
        let found = self.wait("list", self.store.list_with_delimiter(None))?;
        Ok(found.common_prefixes.iter().map(ToString::to_string).collect())
    }

    fn list(
        &self,
        folder: &str,
        after: Option<&str>,
        before: Option<&str>,
        visit: &mut dyn FnMut(&str, u64),
    ) -> anyhow::Result<()> {
        let objects = match after {
            Some(after) => {
                self.store.list_with_offset(Some(&folder.into()), &format!("{folder}/{after}").into())
            }
            None => self.store.list(Some(&folder.into())),
        };
        let visited = objects
            .map_ok(|object| (object.location.filename().unwrap_or_default().to_owned(), object.size))
            .try_take_while(|(name, _)| ready(Ok(before.is_none_or(|before| name.as_str() < before))))
            .try_for_each(|(name, bytes)| {
                visit(&name, bytes);
                ready(Ok(()))
            });
        self.wait("list", visited)
    }

    fn delete(&self, names: Vec<String>) -> anyhow::Result<()> {
        let names = names.into_iter().map(|name| Ok(Path::from(name)));
        self.wait("delete", async {
            let mut results = self.store.delete_stream(stream::iter(names).boxed());
            while let Some(result) = results.next().await {
                unless_missing(result)?;
            }
            Ok(())
        })
    }
}

impl S3 {
    pub(in crate::backup) fn new(store: impl ObjectStore) -> anyhow::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build();
        let runtime = runtime.context("cannot start the backup runtime")?;
        Ok(Self { store: Box::new(store), runtime, secrets: Vec::new() })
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
        let cause = anyhow::Chain::new(error).next_back().map_or_default(ToString::to_string);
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
pub(in crate::backup) fn builder(
    env_var: impl Fn(&str) -> Option<String>,
) -> anyhow::Result<AmazonS3Builder> {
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
