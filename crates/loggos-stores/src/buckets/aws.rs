//! Completes the S3 options from AWS's shared configuration files, which `object_store` does not
//! read. As in AWS's own tools, a variable overrides the profile.
//!
//! Guarantee: a profile that was asked for and cannot be used is an error, so the process never
//! falls back to the host's own role.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use configparser::ini::Ini;

/// Environment variables keyed by lowercase name, or the settings of a profile.
pub(super) type Options = BTreeMap<String, String>;

const KEYS: [&str; 3] = ["aws_access_key_id", "aws_secret_access_key", "aws_session_token"];
const ENDPOINTS: [&str; 3] = ["aws_endpoint_url_s3", "aws_endpoint_url", "aws_endpoint"];

pub(super) fn complete(options: &mut Options, home: Option<&Path>) -> io::Result<()> {
    if let Some(name) = options.get("aws_profile") {
        let wrong = |why| io::Error::other(format!("AWS_PROFILE={name}: {why}"));
        // A container may inherit `AWS_PROFILE` and have access keys, but no profile files.
        let profile =
            read_profile(name, options, home)?.or(has_credentials(options).then(Options::new));
        let profile =
            profile.ok_or_else(|| wrong("AWS's config and credentials files lack this profile"))?;
        if !has_keys(&profile) && !has_credentials(options) {
            return Err(wrong(
                "only profiles with access keys are supported; for roles and SSO, set the \
                 variables that `aws configure export-credentials --format env` prints",
            ));
        }
        apply(&profile, options);
    }
    if has_plain_endpoint(options) {
        options.entry("aws_allow_http".to_owned()).or_insert_with(|| "true".to_owned());
    }
    Ok(())
}

/// Whether no request needs TLS. Even with an HTTP endpoint, a proxy or credential source may.
pub(super) fn needs_no_tls(options: &Options, other_variables: &Options) -> bool {
    let is_secure_proxy = |(name, url): (&String, &String)| {
        name.contains("proxy") && url.to_lowercase().starts_with("https://")
    };
    has_plain_endpoint(options)
        && options.contains_key(KEYS[0])
        && !options.iter().chain(other_variables).any(is_secure_proxy)
}

fn has_plain_endpoint(options: &Options) -> bool {
    let endpoint = ENDPOINTS.iter().find_map(|name| options.get(*name));
    endpoint.is_some_and(|url| url.starts_with("http://"))
}

fn has_credentials(options: &Options) -> bool {
    let starts = [KEYS[0], "aws_web_identity_token_file", "aws_container_credentials_"];
    options.keys().any(|name| starts.iter().any(|start| name.starts_with(start)))
}

/// Whether the profile's keys are usable directly. With `role_arn`, they only assume that role.
fn has_keys(profile: &Options) -> bool {
    profile.contains_key(KEYS[0]) && !profile.contains_key("role_arn")
}

fn apply(profile: &Options, options: &mut Options) {
    if has_keys(profile) && !options.contains_key(KEYS[0]) {
        for name in KEYS {
            options.remove(name);
            options.extend(profile.get(name).map(|value| (name.to_owned(), value.clone())));
        }
    }
    for (setting, names) in
        [("region", &["aws_region", "aws_default_region"][..]), ("endpoint_url", &ENDPOINTS)]
    {
        if !names.iter().any(|name| options.contains_key(*name)) {
            options.extend(profile.get(setting).map(|value| (names[0].to_owned(), value.clone())));
        }
    }
}

fn read_profile(name: &str, options: &Options, home: Option<&Path>) -> io::Result<Option<Options>> {
    let in_config = if name == "default" { name.to_owned() } else { format!("profile {name}") };
    let mut profile: Option<Options> = None;
    for (variable, usual, section) in [
        ("aws_config_file", ".aws/config", in_config.as_str()),
        ("aws_shared_credentials_file", ".aws/credentials", name),
    ] {
        let path = options.get(variable).map(PathBuf::from).or(home.map(|home| home.join(usual)));
        let Some(path) = path.filter(|path| path.exists()) else { continue };
        let wrong = |why: String| io::Error::other(format!("{}: {why}", path.display()));
        let text = fs::read_to_string(&path).map_err(|error| wrong(error.to_string()))?;
        let mut parser = Ini::new_cs();
        // A secret may contain `#` and `;`.
        parser.set_inline_comment_symbols(Some(&[]));
        if let Some(settings) = parser.read(text).map_err(wrong)?.remove(section) {
            let set = settings.into_iter().filter_map(|(key, of)| Some((key.to_lowercase(), of?)));
            profile.get_or_insert_default().extend(set);
        }
    }
    Ok(profile)
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONFIG: &str = "# Backups\n[profile Shop]\nregion = north\nendpoint_url = http://s:9\n\
                          [profile role]\nrole_arn = r\nsource_profile = Shop\n";
    const CREDENTIALS: &str = "[default]\r\naws_access_key_id=usual\r\n\r\n[Shop]\r\n\
                               aws_access_key_id = shop\r\naws_secret_access_key = a#b=\r\n";

    fn options(variables: &str) -> Options {
        let pairs = variables.split(' ').filter_map(|pair| pair.split_once('='));
        pairs.map(|(name, of)| (format!("aws_{name}"), of.to_owned())).collect()
    }

    /// Takes and returns `name=value` pairs, without the prefix `aws_`.
    fn completed(variables: &str) -> io::Result<String> {
        let home = tempfile::tempdir()?;
        fs::create_dir(home.path().join(".aws"))?;
        fs::write(home.path().join(".aws/config"), CONFIG)?;
        fs::write(home.path().join(".aws/credentials"), CREDENTIALS)?;
        let mut options = options(variables);
        complete(&mut options, Some(home.path()))?;
        Ok(Vec::from_iter(options.iter().map(|(name, of)| format!("{}={of}", &name[4..])))
            .join(" "))
    }

    #[test]
    fn a_profile_supplies_what_the_variables_lack() {
        assert_eq!(completed("profile=default").unwrap(), "access_key_id=usual profile=default");
        assert_eq!(
            completed("profile=Shop session_token=stale").unwrap(),
            "access_key_id=shop allow_http=true endpoint_url_s3=http://s:9 profile=Shop \
             region=north secret_access_key=a#b="
        );
        for unchanged in [
            "access_key_id=own endpoint=https://t profile=Shop region=south",
            "access_key_id=own allow_http=false endpoint=http://t",
            "web_identity_token_file=f",
            "access_key_id=own profile=missing",
            "",
        ] {
            assert_eq!(completed(unchanged).unwrap(), unchanged);
        }
    }

    #[test]
    fn tls_is_needed_for_a_secure_endpoint_a_role_or_a_secure_proxy() {
        let plain = options("access_key_id=own endpoint=http://t");
        let proxy = |url: &str| Options::from([("http_proxy".to_owned(), url.to_owned())]);
        assert!(needs_no_tls(&plain, &proxy("http://p")));
        assert!(!needs_no_tls(&plain, &proxy("https://p")));
        for variables in [
            "access_key_id=own",
            "access_key_id=own endpoint=http://t endpoint_url_s3=https://s",
            "access_key_id=own endpoint=http://t proxy_url=https://p",
            "web_identity_token_file=f endpoint=http://t",
        ] {
            assert!(!needs_no_tls(&options(variables), &Options::new()), "{variables}");
        }
    }

    #[test]
    fn an_unusable_profile_is_an_error() {
        for (variable, why) in [("profile=typo", "lack this"), ("profile=role", "access keys")] {
            assert!(completed(variable).unwrap_err().to_string().contains(why), "{variable}");
        }
    }
}
