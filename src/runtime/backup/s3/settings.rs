//! How S3 is reached, by the variables that `object_store` and the tools of AWS know
//! (docs/operations/backup.md).

use std::{env, net::IpAddr, path::Path, time::Duration};

use http::{HeaderValue, Uri};
use hyper_util::client::proxy::matcher::Matcher;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use rustls::{
    RootCertStore,
    pki_types::{CertificateDer, pem::PemObject as _},
};

use crate::runtime::{backup::error::Failure, tls};

/// Default time for opening a connection.
const S3_CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Default time for which a connection may carry no byte in either direction.
const S3_SILENCE_TIMEOUT: Duration = Duration::from_secs(30);

/// The addresses from which a cloud's machines get credentials. No proxy can reach them.
const LINK_LOCAL: &str = "169.254.0.0/16,fd00:ec2::/32";
/// The addresses of this machine, which only a proxy on it can reach.
const LOOPBACK: &str = "localhost,127.0.0.0/8,::1";

pub(super) struct Settings {
    pub(super) connect_timeout: Duration,
    pub(super) silence_timeout: Duration,
    /// Time for one request with its response. There is none by default, as a link may be slow.
    pub(super) request_timeout: Option<Duration>,
    pub(super) proxies: Matcher,
    pub(super) roots: RootCertStore,
    pub(super) user_agent: Option<HeaderValue>,
    allows_http: bool,
}

/// Returns the value of the first of these variables that has one.
fn variable(names: &[&str]) -> Option<String> {
    names.iter().find_map(|name| env::var(name).ok().filter(|value| !value.is_empty()))
}

fn duration(name: &str) -> Result<Option<Duration>, Failure> {
    let parsed = variable(&[name]).map(|text| humantime::parse_duration(&text)).transpose();
    Ok(parsed.map_err(|_| format!("{name} must be a duration, such as 30s"))?)
}

fn flag(name: &str) -> Result<Option<bool>, Failure> {
    match variable(&[name]).map(|text| text.to_ascii_lowercase()).as_deref() {
        None => Ok(None),
        Some("1" | "true" | "on" | "yes" | "y") => Ok(Some(true)),
        Some("0" | "false" | "off" | "no" | "n") => Ok(Some(false)),
        Some(_) => Err(format!("{name} must be true or false").into()),
    }
}

fn proxies(variable: &dyn Fn(&[&str]) -> Option<String>) -> Result<Matcher, Failure> {
    let proxy = |upper: &str, lower: &str| -> Result<String, Failure> {
        // That variable often names a SOCKS proxy, for other programs.
        let for_all = || variable(&["ALL_PROXY", "all_proxy"]).filter(|url| !url.starts_with("socks"));
        let url = variable(&["AWS_PROXY_URL", upper, lower]).or_else(for_all).unwrap_or_default();
        // The matcher would ignore the URL, or take a part of its password for the host.
        let signs = |text: &str| text.matches('@').count();
        let authority = url.parse::<Uri>().ok().and_then(|uri| uri.authority().cloned());
        match url.is_empty()
            || authority.is_some_and(|authority| signs(&url) <= signs(authority.as_str()).min(1))
        {
            true => Ok(url),
            false => {
                Err(format!("AWS_PROXY_URL or {upper} must be a URL, such as http://me:p%40ss@proxy:3128")
                    .into())
            }
        }
    };
    let (http, https) = (proxy("HTTP_PROXY", "http_proxy")?, proxy("HTTPS_PROXY", "https_proxy")?);
    let host = |url: &str| Some(url.parse::<Uri>().ok()?.host()?.trim_matches(['[', ']']).to_owned());
    let is_local =
        |host: String| host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    let named = variable(&["AWS_PROXY_EXCLUDES", "NO_PROXY", "no_proxy"]).unwrap_or_default();
    // The matcher's `*` leaves out addresses.
    let mut excluded = vec![if named.trim() == "*" { "*,0.0.0.0/0,::/0".into() } else { named }];
    excluded.push(LINK_LOCAL.into());
    if ![&http, &https].into_iter().filter_map(|url| host(url)).all(is_local) {
        excluded.push(LOOPBACK.into());
    }
    // A proxy would read the credentials that these hand out.
    let agents = ["AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_METADATA_ENDPOINT"];
    excluded.extend(agents.iter().filter_map(|name| host(&variable(&[name])?)));
    Ok(Matcher::builder().http(http).https(https).no(excluded.join(",")).build_lossy())
}

fn roots() -> Result<RootCertStore, Failure> {
    let mut roots = match variable(&["AWS_CA_BUNDLE"]) {
        Some(path) => {
            tls::read_bundle(Path::new(&path)).map_err(|error| format!("AWS_CA_BUNDLE: {error}"))?
        }
        None => RootCertStore::empty(),
    };
    if let Some(pem) = variable(&["AWS_PROXY_CA_CERTIFICATE"]) {
        let certificate = CertificateDer::from_pem_slice(pem.as_bytes());
        roots
            .add(certificate.map_err(|_| "AWS_PROXY_CA_CERTIFICATE must be a certificate in PEM format")?)?;
    }
    if flag("AWS_NO_SYSTEM_CERTIFICATES")? != Some(true) {
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    }
    if matches!(flag("AWS_ALLOW_INVALID_CERTIFICATES"), Ok(Some(true))) {
        tracing::warn!("AWS_ALLOW_INVALID_CERTIFICATES has no effect; name the authority with AWS_CA_BUNDLE");
    }
    Ok(roots)
}

impl Settings {
    /// Reads the variables, and the files that they name. Blocks.
    pub(super) fn from_env() -> Result<Self, Failure> {
        let user_agent = variable(&["AWS_USER_AGENT"]).map(HeaderValue::try_from).transpose();
        Ok(Self {
            connect_timeout: duration("AWS_CONNECT_TIMEOUT")?.unwrap_or(S3_CONNECT_TIMEOUT),
            silence_timeout: duration("AWS_READ_TIMEOUT")?.unwrap_or(S3_SILENCE_TIMEOUT),
            request_timeout: duration("AWS_TIMEOUT")?,
            proxies: proxies(&variable)?,
            roots: roots()?,
            user_agent: user_agent.map_err(|_| "AWS_USER_AGENT must be printable ASCII")?,
            allows_http: flag("AWS_ALLOW_HTTP")?.unwrap_or(true),
        })
    }

    /// Rejects settings that cannot be part of a request, before `object_store` tries to sign one with them.
    pub(super) fn check(&self, builder: &AmazonS3Builder) -> Result<(), Failure> {
        use AmazonS3ConfigKey::{AccessKeyId, Endpoint, Region, S3Endpoint, Token};
        for key in [AccessKeyId, Endpoint, Region, S3Endpoint, Token] {
            let Some(value) = builder.get_config_value(&key) else { continue };
            let name = key.as_ref().to_uppercase();
            if !value.bytes().all(|byte| byte.is_ascii_graphic()) {
                return Err(format!("{name} has a space or a control character: remove it").into());
            }
            let is_url = value.parse::<Uri>().is_ok_and(|url| url.scheme().is_some());
            if matches!(key, Endpoint | S3Endpoint) && !is_url {
                return Err(format!("{name} must be a URL, such as https://s3.example.com").into());
            }
        }
        let endpoint = builder.get_config_value(&S3Endpoint).or_else(|| builder.get_config_value(&Endpoint));
        if !self.allows_http && endpoint.is_some_and(|url| !url.to_ascii_lowercase().starts_with("https:")) {
            return Err("AWS_ALLOW_HTTP forbids the endpoint, which is not https://".into());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Asks the rules alone, and opens no socket.
    fn is_proxied(set: &[(&str, &str)], url: &str) -> bool {
        let variable = |names: &[&str]| {
            let found = names.iter().find_map(|name| set.iter().find(|(known, _)| known == name));
            found.map(|(_, value)| (*value).to_owned())
        };
        proxies(&variable).unwrap().intercept(&url.parse().unwrap()).is_some()
    }

    #[test]
    fn no_proxy_is_used_for_this_machine_for_credentials_or_for_named_hosts() {
        let far = ("HTTP_PROXY", "http://proxy:3128");
        assert!(is_proxied(&[far], "http://s3.example"));
        for host in ["localhost", "127.0.0.1:9000", "[::1]", "169.254.0.1"] {
            assert!(!is_proxied(&[far], &format!("http://{host}")), "{host}");
        }
        for (variable, url) in [
            (("NO_PROXY", "other, .example"), "http://s3.example"),
            (("AWS_PROXY_EXCLUDES", "10.0.0.0/8"), "http://10.0.0.1"),
            (("no_proxy", "*"), "http://10.0.0.1"),
            (("AWS_CONTAINER_CREDENTIALS_FULL_URI", "http://agent/v1"), "http://agent/v1"),
            (("AWS_METADATA_ENDPOINT", "http://agent:81"), "http://agent:81/latest"),
        ] {
            assert!(is_proxied(&[far], url) && !is_proxied(&[far, variable], url), "{variable:?}");
        }
        assert!(is_proxied(&[("HTTP_PROXY", "http://127.0.0.1:3128")], "http://127.0.0.1:9000"));
        assert!(!is_proxied(&[("ALL_PROXY", "socks5://proxy:1080")], "http://s3.example"));
    }
}
