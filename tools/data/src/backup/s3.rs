//! An archive in a bucket of S3. `object_store` signs the requests and follows pages.
//!
//! This module repeats whole operations, because `object_store` does not repeat an interrupted upload or deletion. That is safe: a repeated
//! upload reports that its name is taken, and the archive then compares the content.

use std::error::Error as _;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use flotilla_backup::{Sizes, Storage};
use object_store::aws::{AmazonS3, AmazonS3ConfigKey as Key, Checksum};
use object_store::client::{HttpError, HttpErrorKind};
use object_store::path::Path;
use object_store::{ClientConfigKey, Error, GetOptions, ObjectStore, PutMode, RetryConfig};
use tokio::runtime::Handle;
use tokio_stream::StreamExt;

use super::background::Background;
use super::s3_settings;
use crate::failure::{Failure, chain, warn};

/// An operation is repeated for this long, with pauses that double.
const RETRY_FOR: Duration = Duration::from_secs(180);
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(8);
/// The retries of `object_store` itself, which let a listing or a download continue where it has failed.
const QUICK_RETRIES: usize = 3;
const QUICK_RETRY_FOR: Duration = Duration::from_secs(5);
/// The objects of one deletion, which is repeated as a whole.
const DELETED_MAX: usize = 1_000;
/// The codes of errors that pass, whatever the status is. A bulk deletion reports them for single keys with the status 200.
const TRANSIENT: [&str; 7] = [
    "RequestTimeout",
    "SlowDown",
    "Throttl",
    "InternalError",
    "ServiceUnavailable",
    "IncompleteBody",
    "BadDigest",
];

pub(super) struct Bucket {
    runtime: Handle,
    /// It sends the checksums that Object Lock requires, and deletes in bulk.
    store: AmazonS3,
    /// For servers that refuse one of these.
    basic: AmazonS3,
    refuses_checksums: AtomicBool,
    refuses_bulk: AtomicBool,
    url: String,
    prefix: Path,
}

fn between<'a>(text: &'a str, start: &str, end: char) -> Option<&'a str> {
    Some(text.split_once(start)?.1.split_once(end)?.0)
}

/// The HTTP status and S3's error code. `object_store` has them only in its messages.
fn response_in(text: &str) -> (Option<u16>, &str) {
    let status = between(text, "status code: ", ' ').and_then(|status| status.parse().ok());
    let code = between(text, "<Code>", '<').or_else(|| between(text, "(code: ", ')'));
    (status, code.unwrap_or_default())
}

fn is_full(text: &str) -> bool {
    let (status, code) = response_in(text);
    status == Some(507) || code.ends_with("QuotaExceeded")
}

fn is_transient(error: &Error) -> bool {
    let text = chain(error);
    match response_in(&text) {
        _ if is_full(&text) => false,
        (_, code) if TRANSIENT.iter().any(|known| code.starts_with(known)) => true,
        (Some(status), _) => matches!(status, 408 | 409 | 429 | 500 | 502..),
        (None, _) => {
            let mut causes = std::iter::successors(error.source(), |&cause| cause.source());
            let is_misconfigured = [
                "invalid peer certificate",
                "corrupt message",
                "builder error",
            ]
            .iter()
            .any(|why| text.contains(why));
            causes.any(|cause| cause.is::<HttpError>()) && !is_misconfigured
        }
    }
}

/// Reduces an error response to its code and its message.
fn failed(error: Error) -> io::Error {
    let text = chain(&error);
    let mut shown = match (
        between(&text, "<Code>", '<'),
        between(&text, "<Message>", '<'),
    ) {
        (Some(code), Some(message)) => format!("S3 responded with {code}: {message}"),
        _ => text.split_whitespace().collect::<Vec<_>>().join(" "),
    };
    shown += match response_in(&text) {
        _ if is_full(&text) => return io::Error::new(io::ErrorKind::StorageFull, shown),
        (_, "RequestTimeTooSkewed") => "; correct this machine's clock",
        (Some(403), _) => {
            "; check the credentials, and that they may list, read, write and delete there"
        }
        _ if text.contains("redirect") || text.contains("<Region>") => {
            "; check that AWS_REGION is the region of the bucket"
        }
        _ => "",
    };
    io::Error::other(shown)
}

impl Bucket {
    /// `place` is the URL without its scheme.
    pub(super) fn open(place: &str, background: &Background) -> Result<Self, Failure> {
        let url = format!("s3://{place}");
        let wrong = |text: String| Failure::Usage(format!("{url}: {text}"));
        let (bucket, prefix) = place.split_once('/').unwrap_or((place, ""));
        // Ceph names a bucket TENANT:NAME.
        if !bucket.split(':').all(s3_settings::is_plain) {
            return Err(wrong("expected s3://BUCKET/PREFIX".to_owned()));
        }
        let retry = RetryConfig {
            max_retries: QUICK_RETRIES,
            retry_timeout: QUICK_RETRY_FOR,
            ..RetryConfig::default()
        };
        let builder = s3_settings::read(&mut std::env::vars_os()).map_err(wrong)?;
        let mut builder = builder.with_bucket_name(bucket).with_retry(retry);
        // It fails only if a provider is installed already.
        drop(rustls::crypto::ring::default_provider().install_default());
        let endpoint = [Key::S3Endpoint, Key::Endpoint]
            .iter()
            .find_map(|key| builder.get_config_value(key));
        if endpoint.is_some_and(|endpoint| endpoint.starts_with("http://")) {
            builder = builder.with_allow_http(true);
            // The machine may have no CA certificates. If it has some, the source of the credentials may need them.
            if builder.clone().build().is_err() {
                builder =
                    builder.with_config(Key::Client(ClientConfigKey::NoSystemCertificates), "true");
            }
        }
        let unusable = |error: Error| match chain(&error) {
            text if text.contains("CA certificates") => wrong(format!(
                "{text}; install them, or name a file of them in SSL_CERT_FILE"
            )),
            text => wrong(text),
        };
        let basic = builder
            .clone()
            .with_config(Key::DisableBulkDelete, "true")
            .build()
            .map_err(unusable)?;
        if builder.get_config_value(&Key::Checksum).is_none() {
            builder = builder.with_checksum_algorithm(Checksum::SHA256);
        }
        Ok(Self {
            runtime: background.handle.clone(),
            store: builder
                .with_credentials(Arc::clone(basic.credentials()))
                .build()
                .map_err(unusable)?,
            basic,
            refuses_checksums: AtomicBool::new(false),
            refuses_bulk: AtomicBool::new(false),
            prefix: Path::parse(prefix).map_err(|error| wrong(error.to_string()))?,
            url,
        })
    }

    fn retry<T>(&self, attempt: &dyn Fn() -> Result<T, Error>) -> Result<T, Error> {
        let (began, mut pause) = (Instant::now(), PAUSE_MIN);
        loop {
            match attempt() {
                Err(error) if is_transient(&error) && began.elapsed() < RETRY_FOR => {
                    if pause == PAUSE_MIN {
                        warn(&format!(
                            "{}: {}; retrying for up to {} s",
                            self.url,
                            failed(error),
                            RETRY_FOR.as_secs()
                        ));
                    }
                    std::thread::sleep(pause.min(RETRY_FOR.saturating_sub(began.elapsed())));
                    pause = PAUSE_MAX.min(2 * pause);
                }
                result => return result,
            }
        }
    }

    /// Falls back to the basic client if the server does not understand a request, and stays with it if that helps.
    fn retry_or_fall_back(
        &self,
        is_refused: &AtomicBool,
        attempt: &dyn Fn(&AmazonS3) -> Result<(), Error>,
    ) -> Result<(), Error> {
        if !is_refused.load(Ordering::Relaxed) {
            match self.retry(&|| attempt(&self.store)) {
                Err(error)
                    if matches!(response_in(&chain(&error)).0, Some(400 | 404 | 405 | 501))
                        && !is_transient(&error) => {}
                result => return result,
            }
        }
        let result = self.retry(&|| attempt(&self.basic));
        is_refused.store(
            matches!(result, Ok(()) | Err(Error::AlreadyExists { .. })),
            Ordering::Relaxed,
        );
        result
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
        let get = async || {
            let response = self.store.get_opts(&path, GetOptions::default()).await?;
            // Whatever has kept the download from resuming, it can start again.
            response.bytes().await.map_err(|error| Error::Generic {
                store: "S3",
                source: Box::new(HttpError::new(HttpErrorKind::Interrupted, error)),
            })
        };
        match self.retry(&|| self.runtime.block_on(get())) {
            Err(Error::NotFound { .. }) => Ok(None),
            result => result.map(Some).map_err(failed),
        }
    }

    fn put_new(&self, name: &str, content: Bytes) -> io::Result<bool> {
        let path = self.path(name)?;
        let put = |store: &AmazonS3| {
            let put = store.put_opts(&path, content.clone().into(), PutMode::Create.into());
            match self.runtime.block_on(put) {
                // Some servers report a taken name with 409, which in S3 asks for a retry.
                Err(error @ Error::AlreadyExists { .. })
                    if is_transient(&error) && matches!(self.get(name), Ok(Some(_))) =>
                {
                    let (path, source) = (name.to_owned(), "the object exists".into());
                    Err(Error::AlreadyExists { path, source })
                }
                result => result.map(drop),
            }
        };
        match self.retry_or_fall_back(&self.refuses_checksums, &put) {
            Err(error @ Error::AlreadyExists { .. }) if !is_transient(&error) => Ok(false),
            result => result.map(|()| true).map_err(failed),
        }
    }

    fn list(&self, folder: &str, names: Range<&str>) -> io::Result<Vec<String>> {
        Ok(self.list_sizes(folder, names)?.into_keys().collect())
    }

    fn list_sizes(&self, folder: &str, names: Range<&str>) -> io::Result<Sizes> {
        // The offset is exclusive, so it lacks the last character of the first name.
        let before = &names.start[..names.start.len().saturating_sub(1)];
        let (offset, folder) = (
            self.path(&format!("{folder}/{before}"))?,
            self.path(folder)?,
        );
        let list = async || -> Result<Sizes, Error> {
            let mut objects = match before {
                "" => self.store.list(Some(&folder)),
                _ => self.store.list_with_offset(Some(&folder), &offset),
            };
            let (mut found, start) = (Sizes::new(), format!("{folder}/"));
            while let Some(object) = objects.next().await {
                let object = object?;
                let name = object
                    .location
                    .as_ref()
                    .strip_prefix(&start)
                    .filter(|name| names.contains(name));
                found.extend(name.map(|name| (name.to_owned(), Some(object.size))));
            }
            Ok(found)
        };
        self.retry(&|| self.runtime.block_on(list()))
            .map_err(failed)
    }

    fn delete(&self, names: &[String]) -> io::Result<()> {
        for names in names.chunks(DELETED_MAX) {
            let paths = names
                .iter()
                .map(|name| self.path(name))
                .collect::<io::Result<Vec<_>>>()?;
            let delete = |store: &AmazonS3| {
                self.runtime.block_on(async {
                    let mut results =
                        store.delete_stream(Box::pin(tokio_stream::iter(paths.clone()).map(Ok)));
                    while let Some(result) = results.next().await {
                        match result {
                            // The status 404 for a bulk deletion does not say that the objects are gone.
                            Err(Error::NotFound { .. }) if std::ptr::eq(store, &self.basic) => {}
                            result => result.map(drop)?,
                        }
                    }
                    Ok(())
                })
            };
            self.retry_or_fall_back(&self.refuses_bulk, &delete)
                .map_err(failed)?;
        }
        Ok(())
    }
}
