//! The settings and credentials that tools for S3 share: variables such as `AWS_ACCESS_KEY_ID`, or
//! a file of credentials. Nothing here sends a request.
//!
//! `object_store` asks the metadata service of a virtual machine whenever it has no complete
//! credentials. So this file chooses the source, and that service is used only if
//! `AWS_METADATA_ENDPOINT` names it and no other source is set, not even in part.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::{Certificate, ClientConfigKey, ClientOptions};
use thiserror::Error;

use super::env_file;

/// How long a server may send nothing, unless `AWS_READ_TIMEOUT` is set.
const STALL_TIME_MAX: Duration = Duration::from_secs(30);

/// Variables that say where credentials come from.
#[derive(Debug, PartialEq, Eq)]
struct Source {
    /// Any of these selects the source.
    selected_by: &'static [&'static str],
    /// All of these must be set then.
    needs: &'static [&'static str],
    /// These may be set, too.
    takes: &'static [&'static str],
}

const KEYS: &[&str] = &["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"];
const METADATA: Source = Source { selected_by: &["AWS_METADATA_ENDPOINT"], needs: &[], takes: &[] };
/// In the order of precedence. Without any of them, the file of credentials is read.
const SOURCES: [Source; 5] = [
    Source { selected_by: KEYS, needs: KEYS, takes: &["AWS_SESSION_TOKEN", "AWS_TOKEN"] },
    Source { selected_by: &["AWS_WEB_IDENTITY_TOKEN_FILE"], needs: &["AWS_ROLE_ARN"], takes: &[] },
    Source { selected_by: &["AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"], needs: &[], takes: &[] },
    Source {
        selected_by: &["AWS_CONTAINER_CREDENTIALS_FULL_URI"],
        needs: &["AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"],
        takes: &[],
    },
    METADATA,
];

/// Why the settings of S3 cannot be used. The text never contains credentials.
#[derive(Debug, Error)]
pub enum CredentialsError {
    #[error(
        "no credentials for S3: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_SHARED_CREDENTIALS_FILE, or \
         AWS_METADATA_ENDPOINT to use an instance role"
    )]
    Missing,
    #[error("the credentials for S3 are incomplete: {set} is set, but {missing} is empty or not set")]
    Incomplete { set: &'static str, missing: &'static str },
    #[error("{name} cannot be used: {reason}")]
    Variable { name: &'static str, reason: String },
    #[error("cannot read the credentials in {}: {source}", path.display())]
    File { path: PathBuf, source: std::io::Error },
    #[error("{} has no access key for the profile {profile}", path.display())]
    Profile { path: PathBuf, profile: String },
}

/// What this process knows of S3.
pub(super) struct Settings {
    variables: BTreeMap<String, String>,
}

impl Source {
    fn variables(&self) -> impl Iterator<Item = &'static str> {
        [self.selected_by, self.needs, self.takes].into_iter().flatten().copied()
    }
}

impl Settings {
    pub(super) fn of_process() -> Settings {
        let text = |(name, value): (OsString, OsString)| Some((name.into_string().ok()?, value.into_string().ok()?));
        Settings { variables: std::env::vars_os().filter_map(text).collect() }
    }

    /// Replaces all variables of S3 by those of a file, so that no credentials of two sources mix.
    pub(super) fn with_file(mut self, path: Option<&Path>) -> Result<Settings, CredentialsError> {
        let Some(path) = path else { return Ok(self) };
        let of_file =
            env_file::read(path).map_err(|source| CredentialsError::File { path: path.to_owned(), source })?;
        self.variables.retain(|name, _| !name.starts_with(env_file::PREFIX));
        self.variables.extend(of_file);
        Ok(self)
    }

    /// A value without the line break that it may have brought from a file.
    fn get(&self, name: &str) -> Option<&str> {
        self.variables.get(name).map(|value| value.trim()).filter(|value| !value.is_empty())
    }

    pub(super) fn builder(&self, bucket: &str) -> Result<AmazonS3Builder, CredentialsError> {
        let source = self.source()?;
        let is_of = |source: &Source, name: &str| source.variables().any(|own| own == name);
        let is_used = |name: &str| {
            source.is_some_and(|source| is_of(source, name)) || !SOURCES.iter().any(|other| is_of(other, name))
        };
        let mut builder = AmazonS3Builder::new().with_client_options(self.client_options()?);
        for name in self.variables.keys().filter(|name| name.starts_with("AWS_") && is_used(name)) {
            match (name.to_ascii_lowercase().parse(), self.get(name)) {
                // reqwest would apply it to a whole upload: see `stall_time_max`.
                (Ok(AmazonS3ConfigKey::Client(ClientConfigKey::ReadTimeout)), _) => {}
                (Ok(key), Some(value)) => builder = builder.with_config(key, value),
                _ => {}
            }
        }
        if self.has_plain_endpoint()? {
            builder = builder.with_allow_http(true);
        }
        if source.is_none() {
            let (key, secret, token) = self.credentials_in_file()?;
            builder = builder.with_access_key_id(key).with_secret_access_key(secret);
            builder = token.into_iter().fold(builder, AmazonS3Builder::with_token);
        }
        Ok(builder.with_bucket_name(bucket))
    }

    /// How long a server may send nothing before a request fails.
    pub(super) fn stall_time_max(&self) -> Result<Duration, CredentialsError> {
        let name = "AWS_READ_TIMEOUT";
        let time = self.get(name).map_or(Ok(STALL_TIME_MAX), humantime::parse_duration);
        time.map_err(|error| CredentialsError::Variable { name, reason: error.to_string() })
    }

    /// Where the credentials come from; `None` for the file.
    fn source(&self) -> Result<Option<&'static Source>, CredentialsError> {
        let is_set = |name: &&'static str| self.get(name).is_some();
        let selector = |source: &Source| source.selected_by.iter().copied().find(is_set);
        let Some((source, set)) = SOURCES.iter().find_map(|source| Some((source, selector(source)?))) else {
            return Ok(None);
        };
        match source.needs.iter().copied().find(|name| !is_set(name)) {
            Some(missing) => Err(CredentialsError::Incomplete { set, missing }),
            None if *source == METADATA => self.leftover().map_or(Ok(Some(source)), Err),
            None => Ok(Some(source)),
        }
    }

    /// The error for a variable of a source that is not selected, if there is one.
    fn leftover(&self) -> Option<CredentialsError> {
        SOURCES.iter().find_map(|source| {
            let set = source.needs.iter().chain(source.takes).find(|name| self.get(name).is_some())?;
            Some(CredentialsError::Incomplete { set, missing: source.selected_by[0] })
        })
    }

    fn client_options(&self) -> Result<ClientOptions, CredentialsError> {
        // An expiry time for a whole request would end each large transfer on a slow link.
        let options = ClientOptions::new().with_timeout_disabled();
        let name = "AWS_CA_BUNDLE";
        let Some(path) = self.get(name) else { return Ok(options) };
        let failed = |reason: String| CredentialsError::Variable { name, reason: format!("{path}: {reason}") };
        let text = read_text(path.as_ref()).map_err(|error| failed(error.to_string()))?;
        let certificates = Certificate::from_pem_bundle(text.as_bytes());
        match certificates.map_err(|error| failed(super::place::reason(&error)))? {
            none if none.is_empty() => Err(failed("no certificate in PEM format found".to_owned())),
            certificates => Ok(certificates.into_iter().fold(options, ClientOptions::with_root_certificate)),
        }
    }

    /// Whether the endpoint is set, and has no TLS.
    fn has_plain_endpoint(&self) -> Result<bool, CredentialsError> {
        let names = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"];
        let Some((name, endpoint)) = names.into_iter().find_map(|name| Some((name, self.get(name)?))) else {
            return Ok(false);
        };
        let is_url = endpoint.parse::<hyper::Uri>().is_ok();
        match reqwest::Url::parse(endpoint).as_ref().map(reqwest::Url::scheme) {
            Ok(scheme @ ("http" | "https")) if is_url => Ok(scheme == "http"),
            _ => {
                Err(CredentialsError::Variable { name, reason: "expected a URL such as https://HOST:PORT".to_owned() })
            }
        }
    }

    /// The access key, its secret and perhaps a token, from the file that other tools use.
    fn credentials_in_file(&self) -> Result<(String, String, Option<String>), CredentialsError> {
        let named = self.get("AWS_SHARED_CREDENTIALS_FILE").map(PathBuf::from);
        let usual = || Some(PathBuf::from(self.get("HOME")?).join(".aws/credentials")).filter(|path| path.exists());
        let path = named.or_else(usual).ok_or_else(|| self.leftover().unwrap_or(CredentialsError::Missing))?;
        let profile = self.get("AWS_PROFILE").unwrap_or("default").to_owned();
        let text = read_text(&path).map_err(|source| CredentialsError::File { path: path.clone(), source })?;
        let mut found = section(&text, &profile);
        match (found.remove("aws_access_key_id"), found.remove("aws_secret_access_key")) {
            (Some(key), Some(secret)) => Ok((key, secret, found.remove("aws_session_token"))),
            _ => Err(CredentialsError::Profile { path, profile }),
        }
    }
}

/// The values of a section in a file of the form `[section]`, `name = value`.
fn section(text: &str, section: &str) -> BTreeMap<String, String> {
    let mut values = BTreeMap::new();
    let mut is_within = false;
    for line in text.trim_start_matches('\u{feff}').lines().map(str::trim) {
        if let Some(name) = line.strip_prefix('[').and_then(|line| line.split_once(']')) {
            is_within = name.0.trim() == section;
        } else if let Some((name, value)) = line.split_once('=').filter(|_| is_within && !line.starts_with(['#', ';']))
        {
            values.insert(name.trim().to_ascii_lowercase(), value.trim().to_owned());
        }
    }
    values
}

/// Reads a file in whichever encoding an editor has saved it.
fn read_text(path: &Path) -> std::io::Result<String> {
    kv_repl::unstable::text::decode_utf8(&std::fs::read(path)?).map_err(std::io::Error::other)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(variables: &[(&str, &str)]) -> Settings {
        Settings { variables: variables.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect() }
    }

    fn key_of(settings: &Settings) -> Option<String> {
        settings.builder("kv").expect("credentials").get_config_value(&AmazonS3ConfigKey::AccessKeyId)
    }

    #[test]
    fn credentials_are_in_variables_or_in_a_file() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("credentials");
        let text = "\u{feff}# mine\r\n[default]\r\naws_access_key_id = D\r\naws_secret_access_key=x\r\n\r\n[ other ]\r\n\
                    AWS_ACCESS_KEY_ID=O\r\naws_secret_access_key = y=\r\n[none]\r\n";
        std::fs::write(&file, text).expect("written");
        let file = file.to_str().expect("a plain path");
        let mut with_file = settings(&[("AWS_SHARED_CREDENTIALS_FILE", file)]);
        assert_eq!(key_of(&with_file).as_deref(), Some("D"));
        with_file.variables.insert("AWS_PROFILE".into(), "other".into());
        assert_eq!(key_of(&with_file).as_deref(), Some("O"));
        with_file.variables.insert("AWS_PROFILE".into(), "none".into());
        assert!(matches!(with_file.builder("kv"), Err(CredentialsError::Profile { .. })));
        with_file
            .variables
            .extend([("AWS_ACCESS_KEY_ID".into(), "V".into()), ("AWS_SECRET_ACCESS_KEY".into(), "z".into())]);
        assert_eq!(key_of(&with_file).as_deref(), Some("V"));
    }

    #[test]
    fn without_credentials_nothing_is_asked_for_them() {
        let error = settings(&[("AWS_ENDPOINT_URL", "http://127.0.0.1:9")]).builder("kv").expect_err("there are none");
        assert!(error.to_string().contains("AWS_ACCESS_KEY_ID"), "{error}");
    }

    /// No client is built, so no test here can send a request.
    #[test]
    fn half_set_credentials_are_an_error_and_never_lead_to_the_metadata_service() {
        for (set, missing) in [
            ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"),
            ("AWS_SECRET_ACCESS_KEY", "AWS_ACCESS_KEY_ID"),
            ("AWS_SESSION_TOKEN", "AWS_ACCESS_KEY_ID"),
            ("AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"),
            ("AWS_ROLE_ARN", "AWS_WEB_IDENTITY_TOKEN_FILE"),
            ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"),
            ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", "AWS_CONTAINER_CREDENTIALS_FULL_URI"),
        ] {
            for more in [(missing, ""), (missing, " \n"), ("AWS_METADATA_ENDPOINT", "http://127.0.0.1:9")] {
                let error = settings(&[(set, "x"), more]).builder("kv").expect_err(set).to_string();
                assert!(error.contains(&format!("{set} is set, but {missing} is")), "{error}");
            }
        }
    }

    /// The conditions are those under which `object_store` does not use its default endpoint.
    #[test]
    fn each_combination_of_variables_gives_complete_credentials_or_an_error() {
        use AmazonS3ConfigKey::*;
        let names: std::collections::BTreeSet<&str> = SOURCES.iter().flat_map(Source::variables).collect();
        let mut accepted = 0;
        for bits in 0..1_u32 << names.len() {
            let chosen = names.iter().zip(0..).filter(|(_, bit)| bits >> bit & 1 == 1);
            let variables: Vec<_> = chosen.map(|(name, _)| (*name, "x")).collect();
            let Ok(builder) = settings(&variables).builder("kv") else { continue };
            let complete = [
                &[AccessKeyId, SecretAccessKey][..],
                &[WebIdentityTokenFile, RoleArn],
                &[ContainerCredentialsRelativeUri],
                &[ContainerCredentialsFullUri, ContainerAuthorizationTokenFile],
                &[MetadataEndpoint],
            ];
            let is_given = |keys: &&[_]| keys.iter().all(|key| builder.get_config_value(key).is_some());
            assert_eq!(complete.into_iter().filter(is_given).count(), 1, "{variables:?}");
            accepted += 1;
        }
        assert!(accepted > 256, "whole keys always count");
    }

    #[test]
    fn a_wrong_variable_is_named() {
        let empty = tempfile::NamedTempFile::new().expect("a file");
        for (name, value, cause) in [
            ("AWS_ENDPOINT_URL", "localhost:9000", "expected a URL"),
            ("AWS_CA_BUNDLE", "/no/such/file", "No such file"),
            ("AWS_CA_BUNDLE", empty.path().to_str().expect("a plain path"), "no certificate"),
        ] {
            let settings = settings(&[("AWS_ACCESS_KEY_ID", "k"), ("AWS_SECRET_ACCESS_KEY", "s"), (name, value)]);
            let error = settings.builder("kv").expect_err(value).to_string();
            assert!(error.contains(name) && error.contains(cause), "{error}");
        }
    }

    #[test]
    fn an_address_with_http_is_allowed() {
        let keys = [("AWS_ACCESS_KEY_ID", "k"), ("AWS_SECRET_ACCESS_KEY", "s")];
        for (endpoint, allowed) in [("HTTP://127.0.0.1:9", Some("true")), ("https://127.0.0.1:9", Some("false"))] {
            let settings = settings(&[&keys[..], &[("AWS_ENDPOINT_URL", endpoint)]].concat());
            let builder = settings.builder("kv").expect("credentials");
            let value = builder.get_config_value(&AmazonS3ConfigKey::Client(ClientConfigKey::AllowHttp));
            assert_eq!(value.as_deref(), allowed, "{endpoint}");
        }
    }
}
