//! The S3 client, configured by the usual AWS variables and by flags.

mod listing;
pub(super) mod retry;

use self::retry::Retries;
use crate::failure::Failure;
use crate::{files, output};
use clap::Args;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key, Checksum};
use object_store::path::Path;
use object_store::{Certificate, ClientConfigKey, ClientOptions, ObjectStore};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

#[derive(Args, Debug, Default)]
pub(crate) struct S3Args {
    /// URL of the S3 server. Defaults to $AWS_ENDPOINT_URL_S3, then $AWS_ENDPOINT_URL, then Amazon
    /// S3. The keys come from $AWS_ACCESS_KEY_ID and $AWS_SECRET_ACCESS_KEY
    #[arg(long, value_name = "URL", global = true)]
    s3_endpoint: Option<String>,
    /// Region of the S3 bucket. Defaults to $AWS_REGION, then $AWS_DEFAULT_REGION, then us-east-1
    #[arg(long, value_name = "REGION", global = true)]
    s3_region: Option<String>,
    /// If no keys are set, get credentials from the role of this instance, container or pod
    #[arg(long, global = true)]
    s3_instance_credentials: bool,
}

pub(crate) struct S3 {
    pub(super) objects: Arc<dyn ObjectStore>,
    /// The same client, but its uploads have the checksum that Object Lock requires.
    pub(super) checksummed: Arc<dyn ObjectStore>,
    pub(super) retries: Retries,
    pub(super) bucket: String,
    pub(super) secrets: Secrets,
}

/// The values that must not appear in output.
#[derive(Default)]
pub(crate) struct Secrets(Vec<String>);

/// The `AWS_` variables that are set and not blank.
type Variables = BTreeMap<String, String>;

impl S3Args {
    pub(super) fn is_used(&self) -> bool {
        self.s3_endpoint.is_some() || self.s3_region.is_some() || self.s3_instance_credentials
    }
}

/// Builds the client for `BUCKET/PREFIX`, without sending a request. Also returns the prefix.
pub(super) fn open(location: &str, flags: &S3Args, json: bool) -> Result<(S3, Path), Failure> {
    let variables = std::env::vars_os().filter_map(|(name, value)| {
        let name = name.into_string().ok()?;
        let value = value.into_string().ok()?;
        let value = value.trim().to_owned();
        (name.starts_with("AWS_") && !value.is_empty()).then_some((name, value))
    });
    let variables: Variables = variables.collect();
    let secrets = Secrets::of(&variables);
    let (bucket, prefix) = split(location)?;
    let builder = configure(&variables, flags)?.with_bucket_name(bucket);
    let retries = Retries::new(&variables, json)?;
    let builder = builder.with_retry(retries.within_attempt());
    let builder = builder.with_http_connector(listing::Connector);
    // reqwest uses the process's default provider. An error means that one is installed already.
    let provider = annulet_net::tls_provider();
    provider.install_default().ok();
    let build = |builder: AmazonS3Builder| {
        let client = builder.build().map_err(|error| {
            Failure::usage(format!("invalid S3 settings: {}", secrets.describe(&error)))
                .advise("check the AWS_ variables; AWS_CA_BUNDLE names a file of CA certificates")
        })?;
        Ok::<_, Failure>(Arc::new(client))
    };
    let s3 = S3 {
        objects: build(builder.clone())?,
        checksummed: build(builder.with_checksum_algorithm(Checksum::SHA256))?,
        retries,
        bucket: bucket.to_owned(),
        secrets,
    };
    Ok((s3, prefix))
}

impl Secrets {
    fn of(variables: &Variables) -> Self {
        let is_secret = |name: &str| {
            let words = ["SECRET", "TOKEN", "CUSTOMER_KEY", "PROXY_URL"];
            words.iter().any(|word| name.contains(word)) && !name.ends_with("_FILE")
        };
        let secrets = variables.iter().filter(|(name, _)| is_secret(name));
        Self(secrets.map(|(_, value)| value.clone()).collect())
    }

    /// An error and its causes as one line without secrets.
    pub(super) fn describe(&self, error: &(dyn std::error::Error + 'static)) -> String {
        let mut text = String::new();
        for cause in std::iter::successors(Some(error), |error| error.source()) {
            let cause = cause.to_string();
            if !text.contains(&cause) {
                text = [text, cause].join(": ");
            }
        }
        let mut text = text.trim_start_matches(": ").to_owned();
        // The rest of an S3 error document can repeat the request, with its session token.
        if let Some(start) = text.find("<?xml").or_else(|| text.find("<Error")) {
            let field = |name: &str| {
                let (_, rest) = text.split_once(&format!("<{name}>"))?;
                rest.split('<').next()
            };
            let code = field("Code");
            let message = field("Message");
            let code = code.unwrap_or_default();
            let message = message.unwrap_or_default();
            text = format!("{}{code}: {message}", &text[..start]);
        }
        for secret in &self.0 {
            text = text.replace(secret, "[redacted]");
        }
        let text: String = text.chars().take(ERROR_CHARACTERS_MAX).collect();
        output::readable(text.as_bytes())
    }
}

/// Errors do not repeat the location, which may hold keys by mistake.
fn split(location: &str) -> Result<(&str, Path), Failure> {
    let invalid = |what: &str| {
        Failure::usage(format!("the S3 location has an invalid {what}")).advise(
            "pass s3://BUCKET/PREFIX, with the server in --s3-endpoint and the keys in \
             AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
        )
    };
    let (bucket, prefix) = location.split_once('/').unwrap_or((location, ""));
    if !is_name(bucket) {
        return Err(invalid("bucket name"));
    }
    // A script that appends `/NAME` to a prefix with a final slash leaves an empty part.
    let parts: Vec<_> = prefix.split('/').filter(|part| !part.is_empty()).collect();
    let prefix = Path::parse(parts.join("/")).map_err(|_| invalid("prefix"))?;
    Ok((bucket, prefix))
}

fn configure(variables: &Variables, flags: &S3Args) -> Result<AmazonS3Builder, Failure> {
    let mut builder = AmazonS3Builder::new().with_client_options(client_options(variables)?);
    // `object_store` ignores a key unless the encryption type is set. The variables override this.
    if let Some(key) = variables.get("AWS_SSE_KMS_KEY_ID") {
        builder = builder.with_sse_kms_encryption(key);
    }
    for (name, value) in variables {
        if let Ok(key) = name.to_ascii_lowercase().parse() {
            builder = builder.with_config(key, value);
        }
    }
    if let Some(region) = &flags.s3_region {
        builder = builder.with_region(region);
    }
    if let Some(endpoint) = &flags.s3_endpoint {
        builder = builder.with_config(Key::S3Endpoint, endpoint);
    }
    check_credentials(&builder, flags)?;
    let value = |key| builder.get_config_value(&key);
    if value(Key::Region).is_some_and(|region| !is_name(&region)) {
        return Err(Failure::usage("the S3 region is invalid").advise("use a name like eu-west-1"));
    }
    let Some(endpoint) = value(Key::S3Endpoint).or_else(|| value(Key::Endpoint)) else {
        // Amazon S3 always accepts checksums. Other servers get them only on demand.
        return Ok(builder.with_checksum_algorithm(Checksum::SHA256));
    };
    let url = reqwest::Url::parse(&endpoint).ok().filter(|url| {
        let is_bare = !url.authority().contains('@') && url.query().or(url.fragment()).is_none();
        let is_uri = url.as_str().parse::<http::Uri>().is_ok();
        is_bare && is_uri && matches!(url.scheme(), "http" | "https")
    });
    let url = url.ok_or_else(|| {
        Failure::usage("the S3 endpoint is invalid")
            .advise("use a URL like https://s3.example.net:9000, without a user or a password")
    })?;
    builder = builder.with_config(Key::S3Endpoint, url.as_str().trim_end_matches('/'));
    if url.scheme() == "http" {
        builder = builder.with_allow_http(true);
        if !flags.s3_instance_credentials {
            // A container image may have none, which would be an error.
            builder = builder.with_config(Key::Client(ClientConfigKey::NoSystemCertificates), "1");
        }
    }
    Ok(builder)
}

/// Without keys, `object_store` would ask the cloud's metadata service.
fn check_credentials(builder: &AmazonS3Builder, flags: &S3Args) -> Result<(), Failure> {
    let [id, secret, token] = [Key::AccessKeyId, Key::SecretAccessKey, Key::Token]
        .map(|key| builder.get_config_value(&key));
    if (id.is_none() || secret.is_none()) && !flags.s3_instance_credentials {
        return Err(Failure::usage("no S3 credentials are set").advise(
            "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or pass --s3-instance-credentials \
             to use the role of this instance, container or pod",
        ));
    }
    let has = |key| builder.get_config_value(&key).is_some();
    let has_other_source = id.is_some()
        || has(Key::ContainerCredentialsRelativeUri)
        || has(Key::WebIdentityTokenFile) && has(Key::RoleArn);
    // `object_store` would use the instance's role instead of the container's.
    if has(Key::ContainerCredentialsFullUri)
        && !has(Key::ContainerAuthorizationTokenFile)
        && !has_other_source
    {
        let why = "AWS_CONTAINER_CREDENTIALS_FULL_URI is supported only with a token file";
        return Err(Failure::usage(why).advise(
            "set AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE, or AWS_ACCESS_KEY_ID and \
             AWS_SECRET_ACCESS_KEY",
        ));
    }
    // These go into HTTP headers.
    let mut sent = id.iter().chain(&token).flat_map(|text| text.bytes());
    if !sent.all(|byte| byte.is_ascii_graphic()) {
        return Err(Failure::usage(
            "AWS_ACCESS_KEY_ID or AWS_SESSION_TOKEN contains an invalid character",
        ));
    }
    Ok(())
}

fn client_options(variables: &Variables) -> Result<ClientOptions, Failure> {
    let options = ClientOptions::new().with_timeout(REQUEST_TIMEOUT);
    let Some(path) = variables.get("AWS_CA_BUNDLE") else {
        return Ok(options);
    };
    let pem = files::read_text(path.as_ref())?;
    let certificates = Certificate::from_pem_bundle(pem.as_bytes()).unwrap_or_default();
    if certificates.is_empty() {
        let why = format!("AWS_CA_BUNDLE names {path}, which holds no PEM certificate");
        return Err(Failure::usage(why));
    }
    let certificates = certificates.into_iter();
    Ok(certificates.fold(options, ClientOptions::with_root_certificate))
}

fn is_name(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    text.starts_with(|first: char| first.is_ascii_alphanumeric()) && text.bytes().all(is_allowed)
}

/// The default of `AWS_TIMEOUT`: enough for a chunk on a slow link.
const REQUEST_TIMEOUT: Duration = Duration::from_mins(2);
const ERROR_CHARACTERS_MAX: usize = 1_000;

#[cfg(test)]
mod tests {
    use super::*;

    fn variables(pairs: &[(&str, &str)]) -> Variables {
        let keys = [
            ("AWS_ACCESS_KEY_ID", "id"),
            ("AWS_SECRET_ACCESS_KEY", "s3cr3t"),
        ];
        let pairs = keys.iter().chain(pairs);
        pairs
            .map(|&(name, value)| (name.into(), value.into()))
            .collect()
    }

    #[test]
    fn flags_override_variables() {
        let variables = variables(&[
            ("AWS_ENDPOINT_URL_S3", "https://variable.example.net"),
            ("AWS_DEFAULT_REGION", "default"),
            ("AWS_REGION", "variable"),
        ]);
        let check = |flags: &S3Args, expected: [&str; 2]| {
            let builder = configure(&variables, flags).unwrap();
            let found = [Key::S3Endpoint, Key::Region].map(|key| builder.get_config_value(&key));
            assert_eq!(found.map(Option::unwrap), expected);
        };
        let mut flags = S3Args::default();
        check(&flags, ["https://variable.example.net", "variable"]);
        flags.s3_endpoint = Some("http://flag.example.net:9000/".into());
        flags.s3_region = Some("flag".into());
        check(&flags, ["http://flag.example.net:9000", "flag"]);
    }

    #[test]
    fn amazon_s3_gets_checksums_by_default() {
        let builder = configure(&variables(&[]), &S3Args::default()).unwrap();
        assert!(builder.get_config_value(&Key::Checksum).is_some());
    }

    #[test]
    fn container_credentials_need_a_token_file() {
        let flags = S3Args {
            s3_instance_credentials: true,
            ..S3Args::default()
        };
        let uri = "http://127.0.0.1/credentials";
        let builder = AmazonS3Builder::new().with_config(Key::ContainerCredentialsFullUri, uri);
        assert!(check_credentials(&builder, &flags).is_err());
        let builder = builder.with_config(Key::ContainerAuthorizationTokenFile, "token");
        assert!(check_credentials(&builder, &flags).is_ok());
    }

    #[test]
    fn invalid_settings_are_refused_without_repeating_them() {
        for setting in [
            ("AWS_ENDPOINT_URL", "https://id:s3cr3t@example.net"),
            ("AWS_ENDPOINT_URL", "s3cr3t.example.net:9000"),
            ("AWS_REGION", "s3cr3t region"),
            ("AWS_SESSION_TOKEN", "s3cr3t\nx"),
        ] {
            let failure = configure(&variables(&[setting]), &S3Args::default()).unwrap_err();
            assert!(!failure.to_json().to_string().contains("s3cr3t"));
        }
        for location in ["", "id:s3cr3t@bucket/a", "../a", "bucket/a/../s3cr3t"] {
            let failure = split(location).unwrap_err();
            assert!(!failure.to_json().to_string().contains("s3cr3t"));
        }
    }

    #[test]
    fn errors_lose_secrets_and_the_echo_of_the_request() {
        let secrets = Secrets::of(&variables(&[]));
        let error = std::io::Error::other(
            "403: <?xml?><Error><Code>Denied</Code><Message>not s3cr3t</Message>\
             <CanonicalRequest>x-amz-security-token:role</CanonicalRequest></Error>",
        );
        assert_eq!(secrets.describe(&error), "403: Denied: not [redacted]");
    }
}
