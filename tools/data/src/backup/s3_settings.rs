//! Validates the `AWS_*` variables. `object_store` panics on some values, ignores others, and falls back to the instance's metadata service.

use std::collections::BTreeMap;
use std::ffi::OsString;

use object_store::ClientConfigKey;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key};

/// The sources of credentials, each with all variables that it needs. The metadata service is used only on request.
const CREDENTIALS: [&[&str]; 5] = [
    &["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"],
    &["AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"],
    &["AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"],
    &[
        "AWS_CONTAINER_CREDENTIALS_FULL_URI",
        "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
    ],
    &["AWS_METADATA_ENDPOINT"],
];
const ENCRYPTION: &str = "AWS_SERVER_SIDE_ENCRYPTION";
/// The variables that take effect only with these values of [`ENCRYPTION`].
const OF_ENCRYPTION: [(&str, &[&str]); 3] = [
    ("AWS_SSE_KMS_KEY_ID", &["aws:kms", "aws:kms:dsse"]),
    (
        "AWS_SSE_BUCKET_KEY_ENABLED",
        &["aws:kms", "aws:kms:dsse", "AES256"],
    ),
    ("AWS_SSE_CUSTOMER_KEY_BASE64", &["sse-c"]),
];
/// The limit for one request, which carries about 16 MiB.
const REQUEST_TIMEOUT: &str = "120s";

/// Whether a name can be part of a host name and of a path.
pub(super) fn is_plain(name: &str) -> bool {
    !name.is_empty()
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
}

fn is_url(text: &str) -> bool {
    matches!(text.split_once("://"), Some(("http" | "https", _)))
        && text.parse::<http::Uri>().is_ok()
        && reqwest::Url::parse(text).is_ok()
}

/// The error never has the value, which may be a secret.
fn check_value(key: Key, value: &str) -> Result<(), &'static str> {
    match key {
        Key::Client(ClientConfigKey::ProxyCaCertificate) => Ok(()),
        _ if value.trim() != value || value.contains(char::is_control) => {
            Err("has a line break or a control character, or a blank at one end; remove it")
        }
        Key::AccessKeyId | Key::Token if !value.is_ascii() => {
            Err("must have only ASCII characters")
        }
        Key::Region | Key::DefaultRegion if !is_plain(value) => {
            Err("must be a name such as eu-west-1")
        }
        Key::Endpoint
        | Key::S3Endpoint
        | Key::StsEndpoint
        | Key::MetadataEndpoint
        | Key::ContainerCredentialsFullUri
            if !is_url(value) =>
        {
            Err("must start with https:// or http://, and be a valid URL")
        }
        _ => Ok(()),
    }
}

/// Reads the environment. An empty variable counts as absent. It sends no request.
pub(super) fn read(
    environment: &mut dyn Iterator<Item = (OsString, OsString)>,
) -> Result<AmazonS3Builder, String> {
    let mut builder =
        AmazonS3Builder::new().with_config(Key::Client(ClientConfigKey::Timeout), REQUEST_TIMEOUT);
    let mut values = BTreeMap::new();
    for (name, value) in environment {
        let name = name.to_string_lossy().into_owned();
        let key = name.to_ascii_lowercase().parse::<Key>().ok();
        let Some(key) = key.filter(|_| name.starts_with("AWS_") && !value.is_empty()) else {
            continue;
        };
        let value = value
            .into_string()
            .map_err(|_| format!("{name} must be UTF-8"))?;
        check_value(key, &value).map_err(|why| format!("{name} {why}"))?;
        builder = builder.with_config(key, &value);
        values.insert(name, value);
    }
    let has = |name: &&str| values.contains_key(*name);
    if !CREDENTIALS.iter().any(|source| source.iter().all(has)) {
        return Err(match CREDENTIALS.iter().find(|source| source.iter().any(has)) {
            Some(source) => format!("the credentials are incomplete; set both {}", source.join(" and ")),
            None => "no credentials; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or see docs/reference/backup.md for roles".to_owned(),
        });
    }
    let encryption = values.get(ENCRYPTION).map_or("", String::as_str);
    match OF_ENCRYPTION
        .iter()
        .find(|(name, kinds)| has(name) && !kinds.contains(&encryption))
    {
        Some((name, kinds)) => Err(format!(
            "{name} has no effect without {ENCRYPTION}={}; set that too",
            kinds[0]
        )),
        None => Ok(builder),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEYS: &str = "AWS_ACCESS_KEY_ID=key|AWS_SECRET_ACCESS_KEY=hidden";

    fn refusal(variables: &str) -> Option<String> {
        let pairs = variables.split('|').filter_map(|pair| pair.split_once('='));
        read(&mut pairs.map(|(name, value)| (name.into(), value.into()))).err()
    }

    #[test]
    fn incomplete_credentials_are_refused_and_complete_ones_accepted() {
        for source in CREDENTIALS {
            let variables: Vec<_> = source
                .iter()
                .map(|name| format!("{name}=http://localhost"))
                .collect();
            assert_eq!(refusal(&variables.join("|")), None);
            for (place, name) in source.iter().enumerate() {
                for absent in [String::new(), format!("{name}=")] {
                    let mut rest = variables.clone();
                    rest[place] = absent;
                    let expected = if rest.len() == 1 {
                        "no credentials"
                    } else {
                        name
                    };
                    assert!(
                        refusal(&rest.join("|")).unwrap().contains(expected),
                        "{rest:?}"
                    );
                }
            }
        }
    }

    #[test]
    fn malformed_or_ineffective_variable_is_named_without_its_value() {
        for wrong in [
            "AWS_ACCESS_KEY_ID=hidden\n",
            "AWS_ACCESS_KEY_ID=“hidden”",
            "AWS_SECRET_ACCESS_KEY=hidden\n",
            "AWS_SESSION_TOKEN=hidden\nmore",
            "AWS_REGION=eu-west-1\r",
            "AWS_DEFAULT_REGION=eu west",
            "AWS_ENDPOINT_URL=http://localhost ",
            "AWS_ENDPOINT_URL=localhost:9000",
            "AWS_ENDPOINT_URL=http://",
            "AWS_ENDPOINT_URL_S3=http://localhost:99999",
            "AWS_SSE_KMS_KEY_ID=hidden",
            "AWS_SSE_KMS_KEY_ID=hidden|AWS_SERVER_SIDE_ENCRYPTION=AES256",
            "AWS_SSE_CUSTOMER_KEY_BASE64=hidden",
            "AWS_SSE_BUCKET_KEY_ENABLED=true",
        ] {
            let text = refusal(&format!("{KEYS}|{wrong}")).expect(wrong);
            assert!(
                text.starts_with(wrong.split('=').next().unwrap()) && !text.contains("hidden"),
                "{text}"
            );
        }
        let fine =
            "AWS_SSE_KMS_KEY_ID=id|AWS_SERVER_SIDE_ENCRYPTION=aws:kms|AWS_REGION=|AWS_PAGER= ";
        assert_eq!(refusal(&format!("{KEYS}|{fine}")), None);
    }
}
