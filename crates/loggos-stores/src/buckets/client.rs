//! A client for one bucket, which adapts to new credentials and to a required checksum.
//!
//! When a request fails, the configuration is read again. If it has changed, the client is rebuilt
//! and the request is repeated once.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};
use std::{fs, io};

use object_store::aws::AmazonS3Builder;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::path::Path;
use object_store::{Error, ObjectStore, ObjectStoreScheme, RetryConfig};
use reqwest::Url;

use super::aws::Options;
use super::errors::{demands_checksum, is_throttled, with_cause};

const CHECKSUM: &str = "aws_checksum_algorithm";
/// The options that name key files, which `object_store` reads only when it builds a client.
const KEY_FILES: [&str; 3] =
    ["google_application_credentials", "google_service_account", "google_service_account_path"];
/// How long a command repeats a request that the store throttles.
const THROTTLED_TIME_MAX: Duration = Duration::from_mins(2);
const THROTTLED_PAUSE_MIN: Duration = Duration::from_millis(250);
const THROTTLED_PAUSE_MAX: Duration = Duration::from_secs(10);

/// How a tier's requests differ from a backup's.
#[derive(Default)]
pub struct Tuning {
    pub retry: RetryConfig,
    pub unsigned_payload: bool,
    /// The caller must answer in time, so it cannot wait for throttling to end.
    pub has_deadline: bool,
}

#[derive(PartialEq)]
struct Configuration {
    options: Options,
    key_files: [Option<Vec<u8>>; KEY_FILES.len()],
}

impl Configuration {
    fn read(url: &Url, needs_checksum: bool) -> io::Result<Configuration> {
        let mut options = super::prepare(url)?;
        // Checksums are off by default: they cost CPU, and some S3 servers reject the header.
        if needs_checksum {
            options.entry(CHECKSUM.to_owned()).or_insert_with(|| "sha256".to_owned());
        }
        let key_files = KEY_FILES.map(|name| fs::read(options.get(name)?).ok());
        Ok(Configuration { options, key_files })
    }
}

pub struct BucketClient {
    url: Url,
    pub prefix: Path,
    tuning: Tuning,
    current: RefCell<(Configuration, Rc<dyn ObjectStore>)>,
}

impl BucketClient {
    /// Reads the configuration, but sends no request.
    pub fn at(url: &str, tuning: Tuning) -> io::Result<BucketClient> {
        let url = url.parse().map_err(io::Error::other)?;
        let (_, prefix) = ObjectStoreScheme::parse(&url).map_err(io::Error::other)?;
        let configuration = Configuration::read(&url, false)?;
        let store = build(&url, &configuration.options, &tuning).map_err(with_cause)?;
        Ok(BucketClient { url, prefix, tuning, current: RefCell::new((configuration, store)) })
    }

    pub fn path(&self, name: &str) -> Path {
        name.split('/').fold(self.prefix.clone(), Path::join)
    }

    pub async fn send<T>(
        &self,
        request: impl AsyncFn(&dyn ObjectStore) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let (began, mut pause) = (Instant::now(), THROTTLED_PAUSE_MIN);
        loop {
            let result = self.attempt(&request).await;
            let may_wait = !self.tuning.has_deadline && began.elapsed() < THROTTLED_TIME_MAX;
            if !may_wait || !result.as_ref().is_err_and(is_throttled) {
                return result;
            }
            tokio::time::sleep(pause).await;
            pause = (2 * pause).min(THROTTLED_PAUSE_MAX);
        }
    }

    async fn attempt<T>(
        &self,
        request: &impl AsyncFn(&dyn ObjectStore) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let store = self.store();
        let error = match request(&*store).await {
            Err(error)
                if !matches!(error, Error::NotFound { .. } | Error::AlreadyExists { .. }) =>
            {
                error
            }
            answered => return answered,
        };
        // Reloading may fail while a file is being rewritten. The next failure tries again.
        if let Err(error) = self.reconfigure(demands_checksum(&error)) {
            tracing::debug!(%error, "cannot reload the object store's configuration");
        }
        // Retry if the client was rebuilt, whether by this request or a concurrent one.
        let rebuilt = self.store();
        if Rc::ptr_eq(&store, &rebuilt) { Err(error) } else { request(&*rebuilt).await }
    }

    fn store(&self) -> Rc<dyn ObjectStore> {
        self.current.borrow().1.clone()
    }

    fn reconfigure(&self, needs_checksum: bool) -> io::Result<()> {
        let (current, store) = &mut *self.current.borrow_mut();
        let needs_checksum = needs_checksum || current.options.contains_key(CHECKSUM);
        let next = Configuration::read(&self.url, needs_checksum)?;
        if next != *current {
            *store = build(&self.url, &next.options, &self.tuning)?;
            *current = next;
        }
        Ok(())
    }
}

fn build(url: &Url, options: &Options, tuning: &Tuning) -> Result<Rc<dyn ObjectStore>, Error> {
    // A macro is needed because the builders share method names but no trait.
    macro_rules! build {
        ($builder:expr) => {{
            let known = options.iter().filter_map(|(key, value)| Some((key.parse().ok()?, value)));
            let builder =
                known.fold($builder, |builder, (key, value)| builder.with_config(key, value));
            Rc::new(builder.with_url(url.as_str()).with_retry(tuning.retry.clone()).build()?)
        }};
    }
    Ok(match ObjectStoreScheme::parse(url)?.0 {
        ObjectStoreScheme::AmazonS3 => {
            // Objects are deleted one at a time anyway, and not every server has the bulk request.
            let builder = AmazonS3Builder::new().with_disable_bulk_delete(true);
            build!(builder.with_unsigned_payload(tuning.unsigned_payload))
        }
        ObjectStoreScheme::GoogleCloudStorage => build!(GoogleCloudStorageBuilder::new()),
        ObjectStoreScheme::MicrosoftAzure => build!(MicrosoftAzureBuilder::new()),
        // This rejects `memory://` too, which would accept a backup and then lose it.
        _ => {
            return Err(Error::NotSupported {
                source: "it is not a URL of S3, GCS or Azure".into(),
            });
        }
    })
}
