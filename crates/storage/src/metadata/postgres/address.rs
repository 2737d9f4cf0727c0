//! Connection strings in both forms of libpq: a URL, or `keyword=value` pairs.
//!
//! The driver's own parser lacks most TLS parameters. An error never quotes text that could be part
//! of a password, and [`Address`] deliberately has no `Debug` implementation.

use dfs_core::{Code, FsError, Result};
use percent_encoding::percent_decode_str;
use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::time::Duration;
use tokio_postgres::Config;

/// The `application_name` of every connection.
pub(super) const APPLICATION: &str = "dfs-server";
const DEFAULT_PORT: u16 = 5432;
/// Default time limit of the TCP handshake.
const TCP_TIMEOUT: Duration = Duration::from_secs(2);
/// Default time limit of a whole connection attempt, including TLS and authentication.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);
/// By default, a connection is closed when the host acknowledges nothing for this long.
const SILENCE: Duration = Duration::from_secs(4);

/// Parameters that the driver interprets.
const DRIVER_KEYS: &str = "user dbname options sslnegotiation channel_binding connect_timeout \
    tcp_user_timeout keepalives keepalives_idle keepalives_interval keepalives_retries";
/// Parameters that this directory interprets.
const OWN_KEYS: &str = "host hostaddr port password passfile sslmode sslrootcert sslcert sslkey \
    sslcrl sslsni keepalives_count";
/// Parameters that are accepted and have no effect.
const IGNORED_KEYS: &str = "application_name fallback_application_name target_session_attrs \
    load_balance_hosts sslcompression client_encoding krbsrvname gsslib gssdelegation";
/// The other parameters of libpq, each with the values that ask for nothing that dfs does not do.
const RESTRICTED_KEYS: [(&str, &[&str]); 20] = [
    ("gssencmode", &["disable", "prefer"]),
    ("sslcertmode", &["allow"]),
    ("ssl_min_protocol_version", &["TLSv1", "TLSv1.1", "TLSv1.2"]),
    ("ssl_max_protocol_version", &["TLSv1.3"]),
    ("min_protocol_version", &["3.0"]),
    ("max_protocol_version", &["3.0", "3.2", "latest"]),
    ("replication", &["false", "off", "no", "0"]),
    ("requiressl", &["0"]),
    ("require_auth", &[]),
    ("requirepeer", &[]),
    ("service", &[]),
    ("sslcrldir", &[]),
    ("sslkeylogfile", &[]),
    ("sslpassword", &[]),
    ("scram_client_key", &[]),
    ("scram_server_key", &[]),
    ("oauth_issuer", &[]),
    ("oauth_client_id", &[]),
    ("oauth_client_secret", &[]),
    ("oauth_scope", &[]),
];
/// Environment variables that supply defaults. None of them can select another database.
const ENVIRONMENT: [(&str, &str); 8] = [
    ("password", "PGPASSWORD"),
    ("passfile", "PGPASSFILE"),
    ("sslmode", "PGSSLMODE"),
    ("sslrootcert", "PGSSLROOTCERT"),
    ("sslcert", "PGSSLCERT"),
    ("sslkey", "PGSSLKEY"),
    ("sslcrl", "PGSSLCRL"),
    ("channel_binding", "PGCHANNELBINDING"),
];

type Pairs = Vec<(String, String)>;

/// A connection string, and how its data must be protected. It may contain a password.
#[derive(Clone)]
pub struct PostgresUrl {
    /// Either form of libpq.
    pub text: String,
    /// Whether another host is reached only with TLS, unless `sslmode` is set.
    pub is_confidential: bool,
}

impl<T: AsRef<str>> From<T> for PostgresUrl {
    fn from(text: T) -> PostgresUrl {
        PostgresUrl { text: text.as_ref().into(), is_confidential: false }
    }
}

/// One of the servers that a connection string lists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Endpoint {
    /// Host name, IP address, or the directory of a Unix socket.
    pub host: String,
    /// Used instead of resolving `host`.
    pub ip: Option<IpAddr>,
    pub port: u16,
}

impl Endpoint {
    pub(super) fn is_unix(&self) -> bool {
        self.ip.is_none() && self.host.starts_with('/')
    }

    fn is_local(&self) -> bool {
        match self.ip.or(self.host.parse().ok()) {
            Some(ip) => ip.is_loopback(),
            None => self.is_unix() || self.host == "localhost",
        }
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.host.contains(':') {
            true => write!(f, "[{}]:{}", self.host, self.port),
            false => write!(f, "{}:{}", self.host, self.port),
        }
    }
}

/// A parsed connection string.
pub(super) struct Address {
    pub endpoints: Vec<Endpoint>,
    /// See [`PostgresUrl::is_confidential`].
    pub is_confidential: bool,
    parameters: BTreeMap<String, String>,
    driver: Config,
}

impl Address {
    /// Parses `text`, with defaults from `environment`. Fails with `Invalid`.
    pub(super) fn parse(
        text: &str,
        environment: impl Fn(&str) -> Option<String>,
    ) -> Result<Address> {
        let text = text.trim();
        let url = text.strip_prefix("postgresql://").or_else(|| text.strip_prefix("postgres://"));
        let mut parameters = BTreeMap::<String, String>::new();
        for (key, value) in url.map_or_else(|| keyword_pairs(text), url_pairs)? {
            let (key, value) = match (&*key, &*value) {
                ("ssl", "true") | ("requiressl", "1") => ("sslmode".into(), "require".into()),
                _ => (key, value),
            };
            if let Some((_, allowed)) = RESTRICTED_KEYS.iter().find(|(name, _)| *name == key)
                && !value.is_empty()
                && !allowed.contains(&&*value)
            {
                let other = if allowed.is_empty() { "" } else { " with this value" };
                return Err(invalid(format_args!("unsupported parameter '{key}'{other}")));
            }
            if !is_known(&key) {
                return Err(match redact(text) == text {
                    true => invalid(format_args!("unsupported parameter '{key}'")),
                    false => invalid("unsupported parameter, or a password that needs escaping"),
                });
            }
            match parameters.get_mut(&key) {
                Some(list) if ["host", "hostaddr", "port"].contains(&&*key) => {
                    *list = format!("{list},{value}");
                }
                _ => drop(parameters.insert(key, value)),
            }
        }
        parameters.retain(|_, value| !value.is_empty());
        for (key, variable) in ENVIRONMENT {
            if let Some(value) = environment(variable).filter(|value| !value.is_empty()) {
                parameters.entry(key.into()).or_insert(value);
            }
        }
        if let Some(count) = parameters.remove("keepalives_count") {
            parameters.insert("keepalives_retries".into(), count);
        }
        let (endpoints, driver) = (endpoints(&parameters)?, driver_config(&parameters)?);
        Ok(Address { endpoints, is_confidential: false, parameters, driver })
    }

    /// Whether a server must not be reached in plain text, although `sslmode` is not set.
    pub(super) fn is_confidential_to(&self, endpoint: &Endpoint) -> bool {
        self.is_confidential && self.get("sslmode").is_none() && !endpoint.is_local()
    }

    /// The value of a parameter, unless it is absent or empty.
    pub(super) fn get(&self, key: &str) -> Option<&str> {
        self.parameters.get(key).map(String::as_str)
    }

    /// The driver's settings for one server, without the password and the TLS mode.
    pub(super) fn config(&self, endpoint: &Endpoint) -> Config {
        let mut config = self.driver.clone();
        config.host(&endpoint.host).port(endpoint.port);
        if let Some(ip) = endpoint.ip {
            config.hostaddr(ip);
        }
        config
    }

    /// Time limit of one connection attempt.
    pub(super) fn login_timeout(&self) -> Duration {
        let given = self.get("connect_timeout").and(self.driver.get_connect_timeout());
        given.copied().unwrap_or(LOGIN_TIMEOUT)
    }
}

/// Masks anything in `text` that looks like the password of a connection string.
pub fn redact(text: &str) -> String {
    let mut text = text.to_owned();
    let is_key = |(at, key): &(usize, &str)| text[at + key.len()..].trim_start().starts_with('=');
    if let Some(at) = text.match_indices("password").find(is_key).map(|(at, _)| at) {
        text.replace_range(at.., "password=***");
    }
    if let Some(start) = text.find("://").map(|scheme| scheme + 3)
        && let Some(end) = text.rfind('@').filter(|end| *end > start)
        && let Some(colon) = text[start..end].find(':')
    {
        text.replace_range(start + colon + 1..end, "***");
    }
    text
}

pub(super) fn invalid(cause: impl fmt::Display) -> FsError {
    FsError::new(Code::Invalid, format!("invalid PostgreSQL connection string: {cause}"))
}

fn is_known(key: &str) -> bool {
    let lists = [DRIVER_KEYS, OWN_KEYS, IGNORED_KEYS].into_iter().flat_map(str::split_whitespace);
    lists.chain(RESTRICTED_KEYS.map(|(name, _)| name)).any(|known| known == key)
}

/// Parses `[USER[:PASSWORD]@][HOST[:PORT],...][/DATABASE][?KEY=VALUE&...]`.
fn url_pairs(text: &str) -> Result<Pairs> {
    let mut pairs = Vec::new();
    let (credentials, rest) = split_credentials(text);
    let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (authority, database) = rest.split_once('/').unwrap_or((rest, ""));
    pairs.extend([("user", user), ("password", password), ("dbname", database)]);
    let servers: Vec<_> = authority.split(',').map(split_port).collect();
    let has_ports = servers.iter().any(|(_, port)| !port.is_empty());
    for (host, port) in servers {
        pairs.extend((!host.is_empty()).then_some(("host", host)));
        pairs.extend(has_ports.then_some(("port", port)));
    }
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        pairs.push(pair.split_once('=').ok_or_else(|| invalid("a parameter has no value"))?);
    }
    let decode = |text| {
        let decoded = percent_decode_str(text).decode_utf8();
        decoded.map(String::from).map_err(|_| invalid("a value is not UTF-8"))
    };
    pairs.into_iter().map(|(key, value)| Ok((decode(key)?, decode(value)?))).collect()
}

/// Splits off `USER[:PASSWORD]@`. An unescaped `@`, `/` or `?` stays in the password: otherwise the
/// rest of the password would become a host name, which errors show.
fn split_credentials(text: &str) -> (&str, &str) {
    let starts_query = |at: &usize| {
        text[at + 1..].split_once('=').is_some_and(|(key, _)| key == "ssl" || is_known(key))
    };
    let query = text.match_indices('?').map(|(at, _)| at).find(starts_query);
    let head = &text[..query.unwrap_or(text.len())];
    let has_password = head.split_once('@').is_some_and(|(user, _)| user.contains(':'));
    match if has_password { head.rfind('@') } else { head.find('@') } {
        Some(at) => (&text[..at], &text[at + 1..]),
        None => ("", text),
    }
}

fn split_port(server: &str) -> (&str, &str) {
    match server.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((ipv6, rest)) => (ipv6, rest.strip_prefix(':').unwrap_or(rest)),
        None => server.split_once(':').unwrap_or((server, "")),
    }
}

/// Parses `KEY=VALUE KEY='VALUE' ...`, in which a backslash escapes the next character.
fn keyword_pairs(mut text: &str) -> Result<Pairs> {
    let mut pairs = Vec::new();
    while !text.trim().is_empty() {
        let split = text.split_once('=').filter(|(key, _)| !key.contains(':'));
        let (key, rest) = split.ok_or_else(|| {
            invalid("expected postgresql://USER@HOST/DATABASE or KEYWORD=VALUE pairs")
        })?;
        let mut chars = rest.trim_start().chars();
        let is_quoted = chars.as_str().starts_with('\'') && chars.next().is_some();
        let mut value = String::new();
        loop {
            match chars.next() {
                None if is_quoted => return Err(invalid("a quoted value is not terminated")),
                None => break,
                Some('\'') if is_quoted => break,
                Some(space) if space.is_whitespace() && !is_quoted => break,
                Some('\\') => value.extend(chars.next()),
                Some(other) => value.push(other),
            }
        }
        pairs.push((key.trim().to_owned(), value));
        text = chars.as_str();
    }
    Ok(pairs)
}

fn endpoints(parameters: &BTreeMap<String, String>) -> Result<Vec<Endpoint>> {
    let list = |key: &str| parameters.get(key).map_or(Vec::new(), |all| all.split(',').collect());
    let (hosts, ips, ports) = (list("host"), list("hostaddr"), list("port"));
    let count = hosts.len().max(ips.len());
    if count == 0 || hosts.contains(&"") {
        return Err(invalid("host is missing: name a server or the directory of a socket"));
    }
    if ![hosts.len(), ips.len()].iter().all(|len| [0, count].contains(len))
        || ![0, 1, count].contains(&ports.len())
    {
        return Err(invalid("the numbers of hosts, addresses and ports do not match"));
    }
    let endpoint = |index: usize| {
        let port = match ports.get(index).or(ports.first()) {
            None | Some(&"") => DEFAULT_PORT,
            Some(port) => port.parse().map_err(|_| invalid("a port is not a number"))?,
        };
        let ip = ips.get(index).map(|ip| ip.parse()).transpose();
        let ip = ip.map_err(|_| invalid("hostaddr is not an IP address"))?;
        Ok(Endpoint { host: hosts.get(index).unwrap_or_else(|| &ips[index]).to_string(), ip, port })
    };
    (0..count).map(endpoint).collect()
}

fn driver_config(parameters: &BTreeMap<String, String>) -> Result<Config> {
    let (silence_ms, silence_s) = (SILENCE.as_millis(), SILENCE.as_secs());
    // A later pair overrides an earlier one.
    let mut text = format!(
        "connect_timeout={} tcp_user_timeout={silence_ms} \
         keepalives_idle={silence_s} keepalives_interval=1 keepalives_retries=2",
        TCP_TIMEOUT.as_secs()
    );
    for key in DRIVER_KEYS.split_whitespace() {
        if let Some(value) = parameters.get(key) {
            text += &format!(" {key}='{}'", value.replace('\\', "\\\\").replace('\'', "\\'"));
        }
    }
    // The cause names the parameter, not its value.
    let cause = |error: tokio_postgres::Error| error.into_source().map(|cause| cause.to_string());
    text.parse().map_err(|error| invalid(cause(error).unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Address> {
        Address::parse(text, |name| (name == "PGPASSWORD").then(|| "default".into()))
    }

    #[test]
    fn address_of_either_form_gives_servers_database_and_password() {
        for (text, servers, database, password) in [
            ("postgresql://u@a,b:1/d", "a:5432 b:1", "d", "default"),
            ("postgres://u:p%40w@[::1]:7/d?sslmode=verify-full", "[::1]:7", "d", "p@w"),
            ("postgresql://u:p@s/s?w@a/d", "a:5432", "d", "p@s/s?w"),
            ("postgresql://a:1/d?password=x@y", "a:1", "d", "x@y"),
            ("postgresql:///d?host=/run&port=9", "/run:9", "d", "default"),
            ("postgresql://u@a/d@e", "a:5432", "d@e", "default"),
            ("host=a,b port=1 dbname = d password='x \\' y'", "a:1 b:1", "d", "x ' y"),
            ("hostaddr=127.0.0.1 dbname=d keepalives_count=3", "127.0.0.1:5432", "d", "default"),
        ] {
            let address = parse(text).unwrap();
            let found: Vec<_> = address.endpoints.iter().map(Endpoint::to_string).collect();
            assert_eq!(found.join(" "), servers, "{text}");
            assert_eq!(address.driver.get_dbname(), Some(database), "{text}");
            assert_eq!(address.get("password"), Some(password), "{text}");
        }
    }

    #[test]
    fn regression_parameter_of_libpq_works_or_is_named() {
        let with = |pair| parse(&format!(" postgresql://u:sesame@a/d?{pair}\n"));
        for pair in ["gssencmode=disable", "client_encoding=UTF8", "service="] {
            assert_eq!(with(pair).unwrap().get("dbname"), Some("d"));
        }
        assert_eq!(with("ssl=true").unwrap().get("sslmode"), Some("require"));
        for pair in ["gssencmode=require", "require_auth=md5", "sslpassword=sesame", "keepalives=x"]
        {
            let (error, key) = (with(pair).err().unwrap().message, pair.split('=').next().unwrap());
            assert!(error.contains(key) && !error.contains("sesame"), "{error}");
        }
    }

    #[test]
    fn confidential_address_needs_tls_to_other_hosts_unless_it_has_a_mode() {
        for (text, expected) in [
            (
                "host=db,192.0.2.1,localhost,127.0.0.2,::1,/run",
                &[true, true, false, false, false, false][..],
            ),
            ("host=localhost hostaddr=192.0.2.1", &[true]),
            ("host=db sslmode=prefer", &[false]),
        ] {
            let address = Address { is_confidential: true, ..parse(text).unwrap() };
            let found = address.endpoints.iter().map(|it| address.is_confidential_to(it));
            assert_eq!(Vec::from_iter(found), expected, "{text}");
        }
    }

    #[test]
    fn invalid_address_is_refused_without_showing_the_password() {
        for text in [
            "postgresql://u:sesame@a:port/d",
            "postgresql://u:sesame/d",
            "postgresql://u:sesame@a/d?connect_timeout=soon",
            "postgresql://a/d?password=open&sesame=1",
            "postgre://u:sesame@a/d?sslmode=require",
            "host=a password=open sesame=1",
            "host=a password=open sesame",
            "host=a password='sesame",
            "password=sesame",
        ] {
            let error = parse(text).err().expect(text);
            assert!(error.code == Code::Invalid && !error.message.contains("sesame"), "{error}");
        }
        assert!(parse("host=a sslmdoe=require").err().unwrap().message.contains("'sslmdoe'"));
        for text in ["--to=postgres://u:s@sesame@a lacks a value", "\"host=a password = sesame\""] {
            assert!(!redact(text).contains("sesame"), "{text}");
        }
    }
}
