//! A store in a bucket: S3 and compatible services, Google Cloud Storage, Azure Blob Storage.
//!
//! The crate `object_store` implements the protocols, reads credentials from the environment, and retries temporary
//! failures. It is asynchronous and [`Store`] is not: requests run on the store's own runtime while the calling thread
//! waits.

use super::store::{Store, StoreError, check_name};
use bytes::Bytes;
use futures::TryStreamExt;
use object_store::{ObjectStore, ObjectStoreExt, PutMode, PutPayload, WriteMultipart, parse_url_opts, path::Path};
use std::{io, time::Duration};
use tokio::{runtime::Runtime, time::timeout};
use url::Url;

/// Size of one part of a large object in bytes. S3 requires at least 5 MiB, and a part must be sent within the time
/// limit of one request.
const PART: usize = 8 << 20;
/// Number of parts that are uploaded at the same time.
const CONCURRENT_PARTS: usize = 4;
/// Prefixes of the environment variables that configure a store.
const PREFIXES: [&str; 3] = ["AWS_", "GOOGLE_", "AZURE_"];

/// Objects under a prefix of a bucket.
pub struct RemoteStore {
    objects: Box<dyn ObjectStore>,
    prefix: Path,
    url: String,
    /// Time limit of one operation, retries included.
    deadline: Duration,
    /// `Some` until the store is dropped.
    runtime: Option<Runtime>,
}

impl std::fmt::Debug for RemoteStore {
    /// Shows the URL, and no credentials.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RemoteStore").field("url", &self.url).finish_non_exhaustive()
    }
}

impl Drop for RemoteStore {
    fn drop(&mut self) {
        // Dropping a runtime would block, which is not allowed in an async task; no request is running any more.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl RemoteStore {
    /// The store at a URL such as `s3://bucket/prefix`. Variables in `environment` that begin with `AWS_`, `GOOGLE_` or
    /// `AZURE_` configure access, as the documentation of `object_store` describes. No operation takes longer than
    /// `deadline`. This call does not use the network.
    ///
    /// # Errors
    /// [`StoreError::Unavailable`] when the URL does not name a bucket, or a setting in the environment is invalid.
    pub fn open(
        url: &str,
        environment: impl IntoIterator<Item = (String, String)>,
        deadline: Duration,
    ) -> Result<Self, StoreError> {
        let failed = |source| StoreError::Unavailable { action: "open", name: url.to_owned(), source };
        let parsed = Url::parse(url).map_err(|error| failed(io::Error::other(error)))?;
        // reqwest uses the installed provider. Another part of the process may have installed it already.
        let _ = rustls::crypto::ring::default_provider().install_default();
        let ours = |key: &str| PREFIXES.iter().any(|prefix| key.starts_with(prefix));
        let options = environment.into_iter().filter(|(key, _)| ours(key));
        let (objects, prefix) = parse_url_opts(&parsed, options).map_err(|error| failed(describe(&error)))?;
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("store")
            .enable_all()
            .build()
            .map_err(failed)?;
        Ok(Self { objects, prefix, url: url.trim_end_matches('/').to_owned(), deadline, runtime: Some(runtime) })
    }

    fn path(&self, name: &str) -> Result<Path, StoreError> {
        check_name(name)?;
        Ok(name.split('/').fold(self.prefix.clone(), |path, segment| path.join(segment)))
    }

    /// Runs a request to its end or until the deadline.
    fn call<T>(
        &self,
        action: &'static str,
        name: &str,
        request: impl Future<Output = object_store::Result<T>>,
    ) -> Result<T, StoreError> {
        let failed = |source| StoreError::Unavailable { action, name: format!("{}/{name}", self.url), source };
        let runtime = self.runtime.as_ref().ok_or_else(|| failed(io::Error::other("the store is closed")))?;
        match runtime.block_on(async { timeout(self.deadline, request).await }) {
            Ok(Ok(answer)) => Ok(answer),
            // An object that is being written cannot be missing: the bucket is.
            Ok(Err(object_store::Error::NotFound { .. })) if matches!(action, "read" | "delete") => {
                Err(StoreError::NotFound(name.to_owned()))
            }
            Ok(Err(object_store::Error::AlreadyExists { .. })) => Err(StoreError::Exists(name.to_owned())),
            Ok(Err(error)) => Err(failed(describe(&error))),
            Err(_) => {
                let message = format!("no answer within {} s", self.deadline.as_secs_f64());
                Err(failed(io::Error::new(io::ErrorKind::TimedOut, message)))
            }
        }
    }

    /// Uploads a large object in parts. It becomes visible when the last part has arrived.
    async fn put_in_parts(&self, path: &Path, bytes: &[u8]) -> object_store::Result<()> {
        let upload = self.objects.put_multipart(path).await?;
        let mut write = WriteMultipart::new_with_chunk_size(upload, PART);
        for part in bytes.chunks(PART) {
            write.wait_for_capacity(CONCURRENT_PARTS - 1).await?;
            write.write(part);
        }
        write.finish().await.map(drop)
    }
}

impl Store for RemoteStore {
    fn place(&self) -> String {
        self.url.clone()
    }

    fn put(&self, name: &str, bytes: &[u8]) -> Result<(), StoreError> {
        let path = self.path(name)?;
        self.call("write", name, async {
            if bytes.len() > PART {
                return self.put_in_parts(&path, bytes).await;
            }
            self.objects.put(&path, PutPayload::from(bytes.to_vec())).await.map(drop)
        })
    }

    fn create(&self, name: &str, bytes: &[u8]) -> Result<(), StoreError> {
        let path = self.path(name)?;
        let payload = PutPayload::from(bytes.to_vec());
        self.call("create", name, self.objects.put_opts(&path, payload, PutMode::Create.into())).map(drop)
    }

    fn get(&self, name: &str) -> Result<Bytes, StoreError> {
        let path = self.path(name)?;
        self.call("read", name, async { self.objects.get(&path).await?.bytes().await })
    }

    fn list(&self, prefix: &str) -> Result<Vec<String>, StoreError> {
        let path = if prefix.is_empty() { self.prefix.clone() } else { self.path(prefix)? };
        let found: Vec<_> = self.call("list", prefix, self.objects.list(Some(&path)).try_collect())?;
        let relative = |object: &object_store::ObjectMeta| {
            let segments: Vec<_> = object.location.prefix_match(&self.prefix)?.collect();
            Some(segments.iter().map(AsRef::as_ref).collect::<Vec<&str>>().join("/"))
        };
        // Foreign objects in the bucket are ignored.
        let mut names: Vec<String> =
            found.iter().filter_map(relative).filter(|name| check_name(name).is_ok()).collect();
        names.sort_unstable();
        Ok(names)
    }

    fn delete(&self, name: &str) -> Result<(), StoreError> {
        let path = self.path(name)?;
        match self.call("delete", name, self.objects.delete(&path)) {
            Err(StoreError::NotFound(_)) => Ok(()),
            deleted => deleted,
        }
    }
}

/// The error text with its innermost cause, such as an untrusted certificate. Queries of URLs are removed because they
/// may hold credentials.
fn describe(error: &object_store::Error) -> io::Error {
    let mut reason: &dyn std::error::Error = error;
    while let Some(source) = reason.source() {
        reason = source;
    }
    let (mut text, reason) = (error.to_string(), reason.to_string());
    if !text.contains(&reason) {
        text = format!("{text}: {reason}");
    }
    let mut pieces = text.split('?');
    let first = pieces.next().unwrap_or_default().to_owned();
    io::Error::other(pieces.fold(first, |mut told, piece| {
        told.push_str("?...");
        told.push_str(piece.find([' ', ')', '"', '\n']).map_or("", |end| &piece[end..]));
        told
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queries_of_addresses_are_not_told() {
        let source = "HTTP error: request (https://a.b/c?sig=SECRET&x=1) failed: timeout".into();
        let told = describe(&object_store::Error::Generic { store: "Azure", source }).to_string();
        assert!(!told.contains("SECRET"), "{told}");
        assert!(told.contains("https://a.b/c?...) failed: timeout"), "{told}");
    }
}
