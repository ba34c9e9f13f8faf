//! Access to S3, GCS and Azure, shared by backups and the tier. Credentials and endpoints come from
//! each provider's usual environment variables.

mod aws;
#[cfg(feature = "object-storage")]
pub mod client;
#[cfg(feature = "object-storage")]
pub mod errors;

/// The options of `object_store` for the bucket at `url`.
#[cfg(feature = "object-storage")]
fn prepare(url: &reqwest::Url) -> std::io::Result<aws::Options> {
    use object_store::ObjectStoreScheme;

    let text = |(name, value): (std::ffi::OsString, std::ffi::OsString)| {
        Some((name.to_str()?.to_lowercase(), value.into_string().ok()?))
    };
    let is_option =
        |name: &str| ["aws_", "google_", "azure_"].iter().any(|of| name.starts_with(of));
    let variables = std::env::vars_os().filter_map(text).filter(|(_, value)| !value.is_empty());
    let (mut options, others): (aws::Options, _) = variables.partition(|(name, _)| is_option(name));
    if matches!(ObjectStoreScheme::parse(url), Ok((ObjectStoreScheme::AmazonS3, _))) {
        aws::complete(&mut options, std::env::home_dir().as_deref())?;
    }
    let endpoint = options.get("azure_storage_endpoint").or(options.get("azure_endpoint"));
    if endpoint.is_some_and(|url| url.starts_with("http://")) {
        options.entry("azure_allow_http".to_owned()).or_insert_with(|| "true".to_owned());
    }
    // Loading the system's certificates delays the first request, and fails if there are none.
    if url.scheme() == "s3" && aws::needs_no_tls(&options, &others) {
        let name = "aws_disable_system_certificates".to_owned();
        options.entry(name).or_insert_with(|| "true".to_owned());
    }
    #[allow(deprecated, reason = "ring lacks post-quantum algorithms, as it does for the nodes")]
    let provider = tokio_rustls::rustls::crypto::ring::default_provider();
    // This fails only if a provider is already installed.
    _ = provider.install_default();
    Ok(options)
}
