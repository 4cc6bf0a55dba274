//! How a bucket is reached, as the usual `AWS_` variables say.
//!
//! Credentials come from the environment, or else from the shared credentials file. That file is read for each request,
//! so another program can renew temporary credentials. No metadata service is ever asked.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use rusty_s3::{Credentials, UrlStyle};
use ureq::Agent;
use ureq::tls::{Certificate, PemItem, RootCerts, TlsConfig, parse_pem};

const DEFAULT_REGION: &str = "us-east-1";
/// The limit for looking up the host, for connecting, and for each write to the connection.
const STALL_MAX: Duration = Duration::from_secs(10);
/// The limit for a whole request, however steadily its bytes trickle.
const REQUEST_MAX: Duration = Duration::from_secs(600);

/// The first of these variables that is set and not empty.
fn variable(names: &[&str]) -> Option<String> {
    names.iter().find_map(|name| std::env::var(name).ok().filter(|value| !value.is_empty()))
}

/// A bucket's endpoint, and the connections to it.
pub struct Access {
    pub bucket: rusty_s3::Bucket,
    pub agent: Agent,
    /// Gives the credentials for the next request.
    pub credentials: fn() -> Result<Credentials, String>,
}

impl Access {
    pub fn from_environment(name: &str) -> Result<Access, String> {
        let region = variable(&["AWS_REGION", "AWS_DEFAULT_REGION"]).unwrap_or_else(|| DEFAULT_REGION.to_owned());
        let (endpoint, style) = match variable(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"]) {
            Some(endpoint) => (endpoint, UrlStyle::Path),
            None => {
                // Amazon's certificate does not cover a host name that has the dots of a bucket's name.
                let style = if name.contains('.') { UrlStyle::Path } else { UrlStyle::VirtualHost };
                (format!("https://s3.{region}.amazonaws.com"), style)
            }
        };
        let invalid =
            "AWS_ENDPOINT_URL or AWS_REGION is not valid: write them as in https://s3.example:9000 and eu-west-1";
        let endpoint = endpoint.parse().map_err(|_| invalid)?;
        let bucket = rusty_s3::Bucket::new(endpoint, style, name.to_owned(), region).map_err(|_| invalid)?;
        let authorities = if bucket.base_url().scheme() == "https" { trusted_authorities()? } else { Vec::new() };
        let tls = TlsConfig::builder()
            .root_certs(RootCerts::Specific(Arc::new(authorities)))
            .unversioned_rustls_crypto_provider(seriatim_files::tls::provider());
        let config = Agent::config_builder()
            .tls_config(tls.build())
            .http_status_as_error(false)
            // A signature holds only for its own address.
            .max_redirects(0)
            .timeout_resolve(Some(STALL_MAX))
            .timeout_connect(Some(STALL_MAX))
            .timeout_per_write(Some(STALL_MAX))
            .timeout_global(Some(REQUEST_MAX));
        Ok(Access { bucket, agent: config.build().new_agent(), credentials })
    }
}

fn trusted_authorities() -> Result<Vec<Certificate<'static>>, String> {
    let mut authorities = Vec::new();
    if let Some(file) = variable(&["AWS_CA_BUNDLE"]) {
        let pem = std::fs::read(&file).map_err(|error| format!("read AWS_CA_BUNDLE, {file}: {error}"))?;
        for item in parse_pem(&pem).flatten() {
            if let PemItem::Certificate(certificate) = item {
                authorities.push(certificate);
            }
        }
    } else {
        let of_system = rustls_native_certs::load_native_certs().certs;
        authorities.extend(of_system.iter().map(|der| Certificate::from_der(der).to_owned()));
    }
    if authorities.is_empty() {
        return Err("no authority is trusted for TLS: install the system's certificates, or name a PEM file with \
                    certificates in AWS_CA_BUNDLE"
            .to_owned());
    }
    Ok(authorities)
}

fn credentials() -> Result<Credentials, String> {
    if let Some(credentials) = credentials_from(|key| variable(&[&key.to_ascii_uppercase()])) {
        return Ok(credentials);
    }
    let in_home = || std::env::home_dir().map(|home| home.join(".aws/credentials"));
    let file = variable(&["AWS_SHARED_CREDENTIALS_FILE"]).map(PathBuf::from).or_else(in_home).unwrap_or_default();
    let profile = variable(&["AWS_PROFILE"]).unwrap_or_else(|| "default".to_owned());
    let text = seriatim_files::read(&file).and_then(|bytes| seriatim_files::text::decode(&bytes)).unwrap_or_default();
    credentials_from(|key| value_in_profile(&text, &profile, key)).ok_or_else(|| {
        format!(
            "there are no credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or put them into the profile \
             {profile} of a readable file {}",
            file.display()
        )
    })
}

fn credentials_from(value_of: impl Fn(&str) -> Option<String>) -> Option<Credentials> {
    let (key, secret) = (value_of("aws_access_key_id")?, value_of("aws_secret_access_key")?);
    Some(match value_of("aws_session_token") {
        Some(token) => Credentials::new_with_token(key, secret, token),
        None => Credentials::new(key, secret),
    })
}

/// Finds a value in the text of a shared credentials file.
fn value_in_profile(text: &str, profile: &str, key: &str) -> Option<String> {
    let header = format!("[{profile}]");
    let from_header = text.lines().map(str::trim).skip_while(|line| *line != header);
    let of_profile = from_header.skip(1).take_while(|line| !line.starts_with('['));
    let mut pairs = of_profile.filter_map(|line| line.split_once('='));
    pairs.find(|(name, _)| name.trim().eq_ignore_ascii_case(key)).map(|(_, value)| value.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_file_gives_only_the_named_profile() {
        let text = "[default]\r\n# aws_access_key_id = old\r\naws_access_key_id=one\r\n\r\n[shop]\r\n\
                    aws_access_key_id = two \r\naws_session_token = a=b==\r\n";
        let value = |profile, key| value_in_profile(text, profile, key);
        assert_eq!(value("default", "aws_access_key_id").as_deref(), Some("one"));
        assert_eq!(value("shop", "aws_access_key_id").as_deref(), Some("two"));
        assert_eq!(value("shop", "aws_session_token").as_deref(), Some("a=b=="));
        assert_eq!((value("default", "aws_session_token"), value("other", "aws_access_key_id")), (None, None));
    }
}
