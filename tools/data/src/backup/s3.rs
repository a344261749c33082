//! An archive in a bucket of S3. `object_store` signs the requests, follows pages, and retries after throttling and server errors.

use std::io;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use flotilla_backup::Storage;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key};
use object_store::path::Path;
use object_store::{ClientConfigKey, GetOptions, ObjectStore, PutMode, RetryConfig};
use tokio::runtime::Handle;
use tokio_stream::StreamExt;

use super::background::Background;
use crate::failure::Failure;

/// One of these names the source of the credentials. The instance's metadata service is used only on request, so that missing credentials
/// are an error at once.
const CREDENTIALS: [&str; 5] = [
    "AWS_ACCESS_KEY_ID",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
    "AWS_METADATA_ENDPOINT",
];
const RETRIES_MAX: usize = 10;
const RETRY_FOR: Duration = Duration::from_secs(180);
/// The limit for one request, which carries about 16 MiB.
const REQUEST_TIMEOUT: &str = "120s";

pub(super) struct Bucket {
    runtime: Handle,
    store: AmazonS3,
    url: String,
    prefix: Path,
}

/// Reduces an error response to its code and its message.
fn failed(error: object_store::Error) -> io::Error {
    let text = crate::failure::chain(&error);
    let element = |name: &str| {
        let (_, rest) = text.split_once(&format!("<{name}>"))?;
        Some(rest.split_once('<')?.0)
    };
    let mut shown = match (element("Code"), element("Message")) {
        (Some(code), Some(message)) => format!("S3 responded with {code}: {message}"),
        _ => text.split_whitespace().collect::<Vec<_>>().join(" "),
    };
    // The errors of a listing have no kind.
    if text.contains("403 Forbidden") {
        shown += "; check the credentials, and that they may list, read, write and delete there";
    } else if text.contains("redirect") || element("Region").is_some() {
        shown += "; check that AWS_REGION is the region of the bucket";
    }
    io::Error::other(shown)
}

impl Bucket {
    /// `place` is the URL without its scheme.
    pub(super) fn open(place: &str, background: &Background) -> Result<Self, Failure> {
        let url = format!("s3://{place}");
        let wrong = |text: String| Failure::Usage(format!("{url}: {text}"));
        let (bucket, prefix) = place.split_once('/').unwrap_or((place, ""));
        if bucket.is_empty() {
            return Err(wrong("expected s3://BUCKET/PREFIX".to_owned()));
        }
        if CREDENTIALS
            .iter()
            .all(|name| std::env::var_os(name).is_none_or(|value| value.is_empty()))
        {
            let text = "no credentials; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or see docs/reference/backup.md for roles";
            return Err(wrong(text.to_owned()));
        }
        // It fails only if a provider is installed already.
        drop(rustls::crypto::ring::default_provider().install_default());
        let retry = RetryConfig {
            max_retries: RETRIES_MAX,
            retry_timeout: RETRY_FOR,
            ..RetryConfig::default()
        };
        let mut builder = AmazonS3Builder::from_env()
            .with_bucket_name(bucket)
            .with_retry(retry);
        if std::env::var_os("AWS_TIMEOUT").is_none() {
            builder = builder.with_config(Key::Client(ClientConfigKey::Timeout), REQUEST_TIMEOUT);
        }
        let endpoint = [Key::S3Endpoint, Key::Endpoint]
            .iter()
            .find_map(|key| builder.get_config_value(key));
        match endpoint
            .as_deref()
            .map(|endpoint| endpoint.split_once("://"))
        {
            None | Some(Some(("https", _))) => {}
            Some(Some(("http", _))) => builder = builder.with_allow_http(true),
            Some(_) => {
                return Err(wrong(
                    "AWS_ENDPOINT_URL must start with https:// or http://".to_owned(),
                ));
            }
        }
        Ok(Self {
            runtime: background.handle.clone(),
            store: builder.build().map_err(|error| wrong(error.to_string()))?,
            prefix: Path::parse(prefix).map_err(|error| wrong(error.to_string()))?,
            url,
        })
    }

    fn path(&self, name: &str) -> io::Result<Path> {
        Path::parse(format!("{}/{name}", self.prefix)).map_err(io::Error::other)
    }
}

impl Storage for Bucket {
    fn location(&self) -> String {
        self.url.clone()
    }

    fn get(&self, name: &str) -> io::Result<Option<Bytes>> {
        let path = self.path(name)?;
        match self.runtime.block_on(async {
            self.store
                .get_opts(&path, GetOptions::default())
                .await?
                .bytes()
                .await
        }) {
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            result => result.map(Some).map_err(failed),
        }
    }

    fn put_new(&self, name: &str, content: Bytes) -> io::Result<bool> {
        let path = self.path(name)?;
        let put = async {
            self.store
                .put_opts(&path, content.into(), PutMode::Create.into())
                .await
        };
        match self.runtime.block_on(put) {
            // The status 412, or 409 during a concurrent write.
            Err(object_store::Error::AlreadyExists { .. }) => Ok(false),
            result => result.map(|_| true).map_err(failed),
        }
    }

    fn list(&self, folder: &str, names: Range<&str>) -> io::Result<Vec<String>> {
        // The offset is exclusive, so it lacks the last character of the first name.
        let before = &names.start[..names.start.len().saturating_sub(1)];
        let (offset, folder) = (
            self.path(&format!("{folder}/{before}"))?,
            self.path(folder)?,
        );
        self.runtime.block_on(async {
            let mut objects = match before {
                "" => self.store.list(Some(&folder)),
                _ => self.store.list_with_offset(Some(&folder), &offset),
            };
            let (mut found, start) = (Vec::new(), format!("{folder}/"));
            while let Some(object) = objects.next().await {
                let path = object.map_err(failed)?.location;
                match path.as_ref().strip_prefix(&start) {
                    Some(name) if names.contains(&name) => found.push(name.to_owned()),
                    _ => {}
                }
            }
            // Directory buckets list in no order.
            found.sort_unstable();
            Ok(found)
        })
    }

    fn delete(&self, names: &[String]) -> io::Result<()> {
        let paths = names.iter().map(|name| self.path(name).map(Ok));
        let paths = tokio_stream::iter(paths.collect::<io::Result<Vec<_>>>()?);
        self.runtime.block_on(async {
            let mut results = self.store.delete_stream(Box::pin(paths));
            while let Some(result) = results.next().await {
                match result {
                    Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
                    Err(error) => return Err(failed(error)),
                }
            }
            Ok(())
        })
    }
}
