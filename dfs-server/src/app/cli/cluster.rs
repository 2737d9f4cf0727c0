//! The cluster options, and the rules for combining them.

use crate::cluster::Plan;
use dfs_core::limits::STRIPE_UNIT;
use dfs_core::source::{self, ZOOKEEPER};
use dfs_core::stores::WIDTH_MAX;
use std::net::IpAddr;

/// What a process of a cluster does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Name server and file store.
    All,
    /// Name server.
    Name,
    /// File store.
    Store,
}

/// The cluster options of one process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cluster {
    /// What this process does.
    pub role: Role,
    /// Replication and striping.
    pub plan: Plan,
    /// The name servers that a file store registers with.
    pub names: Vec<String>,
    /// The ZooKeeper ensemble that elects the leader: `HOST:PORT,HOST:PORT[/PATH]`.
    pub oracle: Option<String>,
    /// The PostgreSQL database that holds the metadata.
    pub metadata: Option<String>,
    /// The failure domain of this file store.
    pub group: String,
    /// The host to announce, and the port if it is not that of `--listen`.
    pub advertise: Option<(String, Option<u16>)>,
}

/// The options that [`Cluster::set`] knows.
const NAMES: [&str; 12] = [
    "advertise",
    "role",
    "name-server",
    "oracle",
    "metadata",
    "num-file-servers",
    "replicas",
    "min-write-replicas",
    "rebalance-rate",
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
    /// The name of an option, if it is a cluster option.
    pub fn option(name: &str) -> Option<&'static str> {
        NAMES.into_iter().find(|known| *known == name)
    }

    /// Validates and sets an option.
    pub fn set(&mut self, name: &str, value: &str) -> Result<(), String> {
        let count = || {
            let number = value.parse().ok().filter(|number| (1..=10_000).contains(number));
            number.ok_or_else(|| format!("--{name} is a number from 1 to 10000, not '{value}'"))
        };
        match name {
            "advertise" => self.advertise = Some(advertise(value)?),
            "role" => self.role = role(value)?,
            "name-server" => self.names = name_servers(value)?,
            "oracle" => self.oracle = Some(oracle(value)?),
            "metadata" => self.metadata = Some(value.to_owned()),
            "num-file-servers" => self.plan.stores = count()?,
            "replicas" => self.plan.replicas = count()?,
            "min-write-replicas" => self.plan.min_write_replicas = Some(count()?),
            "rebalance-rate" => self.plan.rebalance_rate = rate(value)?,
            "stripe-width" => self.plan.stripes.width = width(count()?)?,
            "stripe-unit" => self.plan.stripes.unit = unit(value)?,
            _ => self.group = value.to_owned(),
        }
        Ok(())
    }

    /// Like [`check`](Cluster::check), for a process that may have a bucket in place of stores.
    pub(crate) fn check_with(&mut self, has_bucket: bool) -> Result<(), String> {
        if !has_bucket {
            return self.check();
        }
        if self.role == Role::Store || self.plan != Plan::default() {
            return Err(
                "--bucket replaces file stores, and excludes --role store and their options".into(),
            );
        }
        if self.metadata.is_some() || self.oracle.is_some() {
            self.role = Role::Name;
        }
        self.check().map(|()| self.plan.is_shared = false)
    }

    /// Refuses invalid combinations.
    pub fn check(&mut self) -> Result<(), String> {
        let Plan { stores, stripes, .. } = self.plan;
        let width = stripes.width;
        self.plan.is_shared = self.role == Role::Name || stores > 1;
        let has_cluster = !self.names.is_empty() || self.oracle.is_some();
        let wrong = match self.role {
            _ if width as usize > stores => {
                return Err(format!(
                    "--stripe-width {width} is more than --num-file-servers {stores}"
                ));
            }
            Role::Store if !has_cluster => {
                "--role store needs --name-server or --oracle to find its cluster"
            }
            Role::All | Role::Name if !self.names.is_empty() => "--name-server is for --role store",
            // Its replicas would be unavailable while another name server is the leader.
            Role::All if self.oracle.is_some() || self.metadata.is_some() => {
                "--oracle and --metadata are for --role name, with separate file stores, or --bucket"
            }
            Role::Name if self.oracle.is_some() && self.metadata.is_none() => {
                "--oracle needs --metadata: a standby cannot read this data directory"
            }
            _ => return Ok(()),
        };
        Err(wrong.into())
    }
}

/// The addresses in a list of `HOST[:PORT]`, each with a port.
fn addresses(list: &str) -> Result<Vec<String>, String> {
    if list.contains('/') {
        return Err("is not HOST[:PORT]".into());
    }
    Ok(source::parse(list)?.server.split(',').map(str::to_owned).collect())
}

pub fn stores(list: &str) -> Result<Vec<String>, String> {
    addresses(list).map_err(|why| format!("--from-stores '{list}' {why}"))
}

fn name_servers(list: &str) -> Result<Vec<String>, String> {
    addresses(list).map_err(|why| format!("--name-server '{list}' {why}"))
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
    cluster.ok_or_else(|| {
        wrong("is not a ZooKeeper URL: write zookeeper://HOST:PORT,HOST:PORT[/PATH]")
    })
}

fn width(count: usize) -> Result<u32, String> {
    let width = u32::try_from(count).ok().filter(|width| *width <= WIDTH_MAX);
    width.ok_or_else(|| format!("--stripe-width is at most {WIDTH_MAX}, not {count}"))
}

fn unit(value: &str) -> Result<u64, String> {
    let bytes = dfs_core::size::parse(value);
    let whole = bytes.filter(|bytes| *bytes > 0 && bytes % STRIPE_UNIT == 0);
    whole.ok_or_else(|| {
        let object = STRIPE_UNIT >> 20;
        format!("--stripe-unit is a multiple of {object}M, the size of an object, not '{value}'")
    })
}

fn rate(value: &str) -> Result<u64, String> {
    let bytes = dfs_core::size::parse(value).filter(|bytes| *bytes == 0 || *bytes >= 64 << 10);
    bytes.ok_or_else(|| format!("--rebalance-rate is 0 or a size of at least 64K, not '{value}'"))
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
fn cluster_options_are_validated() {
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
    assert_eq!(read("role store name-server a,b:1").unwrap().names, ["a:7440", "b:1"]);
    let told = read("role store oracle zookeeper://z,y:1/p/").unwrap();
    assert_eq!(told.oracle.as_deref(), Some("z:2181,y:1/p"));
    for (text, why) in [
        ("advertise 0.0.0.0:1", "is a wildcard"),
        ("advertise a,b", "more than one host"),
        ("advertise a/b", "is not HOST[:PORT]"),
        ("advertise a:0", "wrong port"),
        ("role store name-server a:x", "--name-server 'a:x'"),
        ("role store name-server zookeeper://z", "is not HOST[:PORT]"),
        ("role both", "all, name or store"),
        ("replicas 0", "a number from 1 to 10000"),
        ("rebalance-rate 32", "at least 64K"),
        ("rebalance-rate fast", "not 'fast'"),
        ("stripe-width 2", "more than --num-file-servers 1"),
        ("num-file-servers 3000 stripe-width 3000", "at most 2048"),
        ("stripe-unit 6M", "a multiple of 4M"),
        ("stripe-unit 0", "not '0'"),
        ("stripe-unit 4X", "not '4X'"),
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
