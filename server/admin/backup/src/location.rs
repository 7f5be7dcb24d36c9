//! Opens a backup location (a folder or an `s3://` URL) as an object store.

use std::{fs, os::unix::fs::DirBuilderExt, path::PathBuf, sync::Arc, time::Duration};

use admin::AdminError;
use object_store::{
    ClientConfigKey, ObjectStore, RetryConfig,
    aws::{AmazonS3Builder, AmazonS3ConfigKey as Setting, Checksum},
    local::LocalFileSystem,
    path::Path,
    prefix::PrefixStore,
};

use crate::Result;

/// Maximum number of retries inside the S3 library: few enough to report a wrong endpoint within seconds. `Repository`
/// has its own retries for longer outages.
const RETRIES_MAX: usize = 6;
const RETRY_TIMEOUT: Duration = Duration::from_secs(120);

/// S3 request timeout: long enough to transfer the segment files in flight at 256 kbit/s. `AWS_TIMEOUT` overrides it.
const REQUEST_TIMEOUT: &str = "10m";

pub(crate) struct Location {
    pub(crate) store: Arc<dyn ObjectStore>,
    /// A client for the same store that sends a checksum with each upload, which Object Lock requires and some other
    /// services reject.
    pub(crate) checksummed: Option<Arc<dyn ObjectStore>>,
    /// An absolute path, or a URL without credentials.
    pub(crate) name: String,
    pub(crate) folder: Option<PathBuf>,
}

impl Location {
    pub(crate) fn open(text: &str, creates: bool) -> Result<Self> {
        match text.split_once("://") {
            None if text.to_ascii_lowercase().starts_with("s3:") => {
                Err(AdminError::invalid("expected s3://BUCKET/PREFIX"))
            }
            // The error does not quote the location, which may contain credentials.
            None if is_remote(text) => Err(AdminError::invalid("HOST:PATH is not a supported kind of location")
                .next("mount the remote folder, or use s3://BUCKET/PREFIX; begin a local folder of that name with ./")),
            None => folder(text, creates),
            Some((scheme, path)) if scheme.eq_ignore_ascii_case("file") => folder(path, creates),
            Some((scheme, path)) if scheme.trim().eq_ignore_ascii_case("s3") => s3(path.trim()),
            Some((scheme, _)) => Err(AdminError::invalid(format!("{scheme:?} is not a supported kind of location"))
                .next("use a folder or s3://BUCKET/PREFIX; set AWS_ENDPOINT_URL for S3-compatible storage")),
        }
    }
}

/// True if scp, restic or rclone would parse `text` as a remote `HOST:PATH`, unless a local folder has that name.
fn is_remote(text: &str) -> bool {
    text.split('/').next().is_some_and(|first| first.contains(':')) && !std::path::Path::new(text).is_dir()
}

fn folder(path: &str, creates: bool) -> Result<Location> {
    let unusable = |error: String| AdminError::failed(format!("can't use the folder {path:?}: {error}"));
    // A backup contains all of the cluster's data, so a new folder is private.
    let created = if creates { fs::DirBuilder::new().recursive(true).mode(0o700).create(path) } else { Ok(()) };
    let folder = created.and_then(|()| fs::read_dir(path)).and_then(|_| fs::canonicalize(path));
    let folder = folder.map_err(|error| unusable(error.to_string()))?;
    let store = LocalFileSystem::new_with_prefix(&folder).map_err(|error| unusable(error.to_string()))?;
    Ok(Location { store: Arc::new(store), checksummed: None, name: folder.display().to_string(), folder: Some(folder) })
}

fn s3(path: &str) -> Result<Location> {
    let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
    let is_name = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    let is_valid = !bucket.is_empty() && bucket.bytes().all(is_name) && !prefix.contains('?');
    // The error does not quote the location, which may contain credentials.
    let prefix = Path::parse(prefix).ok().filter(|_| is_valid).ok_or_else(|| {
        AdminError::invalid("expected s3://BUCKET/PREFIX").next("pass credentials and options in AWS_* variables")
    })?;
    let retry = RetryConfig { max_retries: RETRIES_MAX, retry_timeout: RETRY_TIMEOUT, ..RetryConfig::default() };
    // Objects are deleted one by one anyway, and some services have no bulk delete.
    let mut builder = AmazonS3Builder::new()
        .with_retry(retry)
        .with_disable_bulk_delete(true)
        .with_config(Setting::Client(ClientConfigKey::Timeout), REQUEST_TIMEOUT);
    // Unlike `from_env`, this ignores empty variables and the line breaks that secrets often end with.
    for (name, value) in std::env::vars_os() {
        let (name, value) = (name.to_string_lossy().to_ascii_lowercase(), value.to_string_lossy());
        if let (true, Ok(setting)) = (name.starts_with("aws_") && !value.trim().is_empty(), name.parse()) {
            builder = builder.with_config(setting, value.trim());
        }
    }
    check_credentials(&builder)?;
    let endpoint = builder.get_config_value(&Setting::S3Endpoint).or(builder.get_config_value(&Setting::Endpoint));
    match endpoint.map(|endpoint| endpoint.to_ascii_lowercase()) {
        Some(url) if url.starts_with("http://") => {
            builder = builder
                .with_allow_http(true)
                .with_config(Setting::Client(ClientConfigKey::NoSystemCertificates), "true");
        }
        Some(url) if !url.starts_with("https://") => {
            return Err(AdminError::invalid("AWS_ENDPOINT_URL must begin with https:// or http://"));
        }
        Some(_) | None => {}
    }
    // This fails only if a provider is installed already.
    #[expect(deprecated, reason = "`ring` lacks only post-quantum key exchange, and builds everywhere")]
    drop(tokio_rustls::rustls::crypto::ring::default_provider().install_default());
    let name = format!("s3://{bucket}/{prefix}");
    let build = |builder: AmazonS3Builder| -> Result<Arc<dyn ObjectStore>> {
        let store = builder.with_bucket_name(bucket).build();
        let store = store.map_err(|error| AdminError::invalid(format!("can't use {name}: {}", explain(&error))))?;
        Ok(Arc::new(PrefixStore::new(store, prefix.clone())))
    };
    let (store, checksummed) = (build(builder.clone())?, build(builder.with_checksum_algorithm(Checksum::SHA256))?);
    Ok(Location { store, checksummed: Some(checksummed), name, folder: None })
}

/// Without credentials the library would ask the EC2 metadata service, which hangs everywhere else.
fn check_credentials(builder: &AmazonS3Builder) -> Result<()> {
    let has = |setting| builder.get_config_value(&setting).is_some();
    let has_credentials = has(Setting::AccessKeyId)
        || has(Setting::WebIdentityTokenFile) && has(Setting::RoleArn)
        || has(Setting::ContainerCredentialsRelativeUri)
        || has(Setting::ContainerCredentialsFullUri) && has(Setting::ContainerAuthorizationTokenFile)
        || std::env::var("AWS_EC2_METADATA_DISABLED").is_ok_and(|value| value.eq_ignore_ascii_case("false"));
    let next = "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_EC2_METADATA_DISABLED=false to use an EC2 role";
    if has_credentials { Ok(()) } else { Err(AdminError::invalid("no S3 credentials were found").next(next)) }
}

/// An error with its root cause, such as "connection refused", which the library's message omits.
pub(crate) fn explain(error: &(dyn std::error::Error + 'static)) -> String {
    let message = error.to_string();
    match std::iter::successors(error.source(), |cause| cause.source()).last().map(ToString::to_string) {
        Some(cause) if !message.contains(&cause) => format!("{message}: {cause}"),
        Some(_) | None => message,
    }
}
