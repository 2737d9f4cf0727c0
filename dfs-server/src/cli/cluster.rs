//! Options of a process that is one of many.

use super::Command;
use crate::cluster::{Plan, rebuild};
use dfs_core::limits::STRIPE_UNIT;
use dfs_core::source::{self, ZOOKEEPER};
use dfs_core::stores::WIDTH_MAX;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::IpAddr;
use std::path::PathBuf;

/// What a process of a cluster does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Names and content.
    All,
    /// Names.
    Name,
    /// Content.
    Store,
}

/// What is said about other machines.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cluster {
    /// What this process does.
    pub role: Role,
    /// Where things go.
    pub plan: Plan,
    /// Whom a store tells what it has.
    pub names: Vec<String>,
    /// ZooKeeper, if that decides who leads: `HOST:PORT,HOST:PORT[/PATH]`.
    pub oracle: Option<String>,
    /// The PostgreSQL that has the metadata.
    pub metadata: Option<String>,
    /// What fails together with this store.
    pub group: String,
    /// The host to announce, and the port if it is not that of `--listen`.
    pub advertise: Option<(String, Option<u16>)>,
}

/// The options that [`Cluster::set`] knows.
const NAMES: [&str; 11] = [
    "advertise",
    "role",
    "name-server",
    "oracle",
    "metadata",
    "num-file-servers",
    "replicas",
    "min-write-replicas",
    "stripe-width",
    "stripe-unit",
    "host-group",
];

impl Default for Cluster {
    fn default() -> Cluster {
        let (names, group) = Default::default();
        let (role, plan) = (Role::All, Plan::default());
        Cluster { role, plan, names, oracle: None, metadata: None, group, advertise: None }
    }
}

impl Cluster {
    /// Its name, if an option is one of these.
    pub fn option(name: &str) -> Option<&'static str> {
        NAMES.into_iter().find(|known| *known == name)
    }

    /// Takes the value of an option.
    pub fn set(&mut self, name: &str, value: &str) -> Result<(), String> {
        let count = || {
            let number = value.parse().ok().filter(|number| (1..=10_000).contains(number));
            number.ok_or_else(|| format!("--{name} is a number from 1 on, not '{value}'"))
        };
        match name {
            "advertise" => self.advertise = Some(advertise(value)?),
            "role" => self.role = role(value)?,
            "name-server" => self.names = value.split(',').map(str::to_owned).collect(),
            "oracle" => self.oracle = Some(oracle(value)?),
            "metadata" => self.metadata = Some(value.to_owned()),
            "num-file-servers" => self.plan.stores = count()?,
            "replicas" => self.plan.replicas = count()?,
            "min-write-replicas" => self.plan.min_write_replicas = count()?,
            "stripe-width" => self.plan.stripes.width = width(count()?)?,
            "stripe-unit" => self.plan.stripes.unit = unit(value)?,
            _ => self.group = value.to_owned(),
        }
        Ok(())
    }

    /// Refuses what does not go together.
    pub fn check(&mut self) -> Result<(), String> {
        let Plan { stores, stripes, .. } = self.plan;
        let width = stripes.width;
        self.plan.is_shared = self.role == Role::Name || stores > 1;
        let is_told = !self.names.is_empty() || self.oracle.is_some();
        let wrong = match self.role {
            _ if width as usize > stores => {
                return Err(format!(
                    "--stripe-width {width} is more than --num-file-servers {stores}"
                ));
            }
            Role::Store if !is_told => {
                "--role store needs --name-server or --oracle: whom it belongs to"
            }
            Role::All | Role::Name if !self.names.is_empty() => "--name-server is for --role store",
            // Its own files would be away while another one leads.
            Role::All if self.oracle.is_some() || self.metadata.is_some() => {
                "--oracle and --metadata are for --role name, beside processes with --role store"
            }
            Role::Name if self.oracle.is_some() && self.metadata.is_none() => {
                "--oracle needs --metadata: the next name server cannot read this data folder"
            }
            _ => return Ok(()),
        };
        Err(wrong.into())
    }
}

/// `metadata`, `rebuild` and `salvage`; none: it is something else.
pub fn command(args: &[OsString]) -> Option<Result<Command, String>> {
    let what =
        args.first()?.to_str().filter(|what| ["metadata", "rebuild", "salvage"].contains(what))?;
    let mut values = BTreeMap::new();
    let is_partial = |arg: &&OsString| what == "rebuild" && *arg == "--allow-partial";
    let (partial, pairs): (Vec<_>, Vec<_>) = args[1..].iter().partition(is_partial);
    for pair in pairs.chunks(2) {
        let [name, value] = pair else {
            return Some(Err(format!("{} lacks a value", pair[0].display())));
        };
        values.insert(name.to_string_lossy().into_owned(), (*value).clone());
    }
    let mut take = |name: &str| values.remove(name).and_then(|value| value.into_string().ok());
    let data = take("--data").map(PathBuf::from);
    let command = match (what, data) {
        ("metadata", None) => take("--reactivate").map(Command::Reactivate),
        ("metadata", Some(data)) => match (take("--to"), take("--from")) {
            (Some(url), None) => Some(Command::Move { data, url, back: false }),
            (None, Some(url)) => Some(Command::Move { data, url, back: true }),
            _ => None,
        },
        ("salvage", Some(data)) => Some(Command::Salvage(data)),
        ("rebuild", Some(to)) => match take("--from-stores").map(|list| stores(&list)) {
            Some(Ok(stores)) => {
                let security = take("--security").map(PathBuf::from);
                let allow_partial = !partial.is_empty();
                Some(Command::Rebuild(rebuild::Request { stores, to, security, allow_partial }))
            }
            Some(Err(error)) => return Some(Err(error)),
            None => None,
        },
        _ => None,
    };
    let command = command.filter(|_| values.is_empty());
    Some(command.ok_or_else(|| format!("wrong arguments for {what}, see dfs-server --help")))
}

/// The addresses in a list of `HOST[:PORT]`, each with a port.
fn addresses(list: &str) -> Result<Vec<String>, String> {
    if list.contains('/') {
        return Err("is not HOST[:PORT]".into());
    }
    Ok(source::parse(list)?.server.split(',').map(str::to_owned).collect())
}

fn stores(list: &str) -> Result<Vec<String>, String> {
    addresses(list).map_err(|why| format!("--from-stores '{list}' {why}"))
}

fn advertise(value: &str) -> Result<(String, Option<u16>), String> {
    let wrong = |why: &str| format!("--advertise '{value}' {why}");
    let all = addresses(value).map_err(|why| wrong(&why))?;
    let [address] = &all[..] else { return Err(wrong("names more than one host")) };
    let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
    if host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified()) {
        return Err(wrong("is a wildcard: name an address that other hosts can connect to"));
    }
    let has_port = value.trim_end_matches(':').len() > host.len();
    Ok((host.to_owned(), port.parse().ok().filter(|_| has_port)))
}

/// What follows `zookeeper://`, with all ports.
fn oracle(value: &str) -> Result<String, String> {
    let wrong = |why: &str| format!("--oracle {value} {why}");
    let server = source::parse(value).map_err(|why| wrong(&why))?.server;
    let cluster = server.strip_prefix(ZOOKEEPER).map(str::to_owned);
    cluster.ok_or_else(|| wrong("is none: write zookeeper://HOST:PORT,HOST:PORT[/PATH]"))
}

fn width(count: usize) -> Result<u32, String> {
    let width = u32::try_from(count).ok().filter(|width| *width <= WIDTH_MAX);
    width.ok_or_else(|| format!("--stripe-width is at most {WIDTH_MAX}, not {count}"))
}

/// Bytes: a number, also in powers of 1024 as `64M`, `64MB` or `64MiB`.
fn unit(value: &str) -> Result<u64, String> {
    let digits = value.trim_end_matches(|c: char| !c.is_ascii_digit());
    let factor = match value[digits.len()..].to_ascii_lowercase().as_str() {
        "" | "b" => Some(1),
        "k" | "kb" | "kib" => Some(1 << 10),
        "m" | "mb" | "mib" => Some(1 << 20),
        "g" | "gb" | "gib" => Some(1 << 30),
        _ => None,
    };
    let bytes = digits.parse::<u64>().ok().zip(factor).and_then(|(n, by)| n.checked_mul(by));
    let whole = bytes.filter(|bytes| *bytes > 0 && bytes % STRIPE_UNIT == 0);
    whole.ok_or_else(|| {
        let object = STRIPE_UNIT >> 20;
        format!("--stripe-unit is a multiple of {object}M, the size of an object, not '{value}'")
    })
}

fn role(value: &str) -> Result<Role, String> {
    match value {
        "all" => Ok(Role::All),
        "name" => Ok(Role::Name),
        "store" => Ok(Role::Store),
        _ => Err(format!("--role is all, name or store, not '{value}'")),
    }
}

#[test]
fn cluster_says_what_does_not_go_together() {
    let read = |text: &str| {
        let mut cluster = Cluster::default();
        let mut words = text.split(' ').filter(|word| !word.is_empty());
        while let (Some(name), Some(value)) = (words.next(), words.next()) {
            cluster.set(name, value)?;
        }
        cluster.check().map(|()| cluster)
    };
    for (text, is_shared) in [
        ("", false),
        ("num-file-servers 3 stripe-width 3 stripe-unit 64MiB", true),
        ("role name", true),
        ("role store name-server a:1,b:1 host-group rack1", false),
        ("role store oracle zookeeper://z/p", false),
        ("role name oracle zookeeper://z:1,y metadata postgresql:///dfs", true),
    ] {
        assert_eq!(read(text).unwrap().plan.is_shared, is_shared, "{text}");
    }
    for (text, bytes) in [("4194304", 4 << 20), ("8m", 8 << 20), ("1GB", 1 << 30)] {
        assert_eq!(read(&format!("stripe-unit {text}")).unwrap().plan.stripes.unit, bytes);
    }
    let told = read("role store oracle zookeeper://z,y:1/p/").unwrap();
    assert_eq!(told.oracle.as_deref(), Some("z:2181,y:1/p"));
    for (text, why) in [
        ("advertise 0.0.0.0:1", "is a wildcard"),
        ("advertise a,b", "more than one host"),
        ("advertise a/b", "is not HOST[:PORT]"),
        ("advertise a:0", "wrong port"),
        ("role both", "all, name or store"),
        ("replicas 0", "a number from 1 on"),
        ("stripe-width 2", "more than --num-file-servers 1"),
        ("num-file-servers 3000 stripe-width 3000", "at most 2048"),
        ("stripe-unit 6M", "a multiple of 4M"),
        ("stripe-unit 0", "not '0'"),
        ("stripe-unit 4T", "not '4T'"),
        ("stripe-unit M", "not 'M'"),
        ("role store", "needs --name-server or --oracle"),
        ("name-server a:1", "is for --role store"),
        ("metadata postgresql://x", "are for --role name"),
        ("role name oracle zookeeper://z", "needs --metadata"),
        ("role name oracle z:1", "write zookeeper://"),
    ] {
        let error = read(text).unwrap_err();
        assert!(error.contains(why), "{text}: {error}");
    }
}
