//! The address that a server announces to clients and to other servers.

use crate::app::cli::{Listen, Options, Role};
use crate::auth::machine;
use anyhow::{Result, bail};
use std::net::{IpAddr, SocketAddr, ToSocketAddrs, UdpSocket};

/// The announced `host:port`; empty if the server does not listen on TCP.
pub fn address(options: &Options) -> String {
    let tcp = options.listen.iter().find_map(|listen| match listen {
        Listen::Tcp(address) => Some(*address),
        Listen::Unix(_) => None,
    });
    match (tcp, &options.cluster.advertise) {
        (None, _) => String::new(),
        (Some(tcp), None) => reached(tcp),
        (Some(tcp), Some((host, port))) => format!("{host}:{}", port.unwrap_or(tcp.port())),
    }
}

/// The `host:port` of a listening socket; the host name stands for a wildcard.
pub fn reached(address: SocketAddr) -> String {
    match address.ip().is_unspecified() {
        true => format!("{}:{}", machine::host(), address.port()),
        false => address.to_string(),
    }
}

/// Refuses to announce a loopback address to peers on other hosts, unless the command line spells
/// that address out. Debian's `/etc/hosts` resolves the host's own name to 127.0.1.1.
pub fn check(options: &Options) -> Result<()> {
    let (cluster, address) = (&options.cluster, address(options));
    let is_member = cluster.role != Role::All || cluster.plan.is_shared;
    if !is_member || cluster.advertise.is_some() || !is_loopback(&address) {
        return Ok(());
    }
    let zookeepers = cluster.oracle.iter().filter_map(|oracle| oracle.split('/').next());
    let peers = zookeepers.flat_map(|hosts| hosts.split(','));
    let remote = peers.chain(cluster.names.iter().map(String::as_str)).find(|p| !is_local(p));
    let listen = options.listen_text.as_deref();
    let is_deliberate = listen.is_some_and(is_loopback);
    let cause = listen.map_or("the default of --listen".into(), |text| format!("--listen {text}"));
    let problem = format!("{cause} announces the loopback address {address}");
    let hint = "use --listen 0.0.0.0:PORT --advertise HOST, or listen on this host's IP address";
    match remote {
        Some(peer) if !is_deliberate => bail!(
            "{problem}, but {peer} is on another host\nhint: {hint}; \
             --advertise {address} confirms the loopback address"
        ),
        None if is_deliberate || listen.is_none() => {}
        _ => tracing::warn!("{problem}, which other hosts cannot reach: {hint}"),
    }
    Ok(())
}

/// Whether `host:port` is a loopback address on every host, without resolving it.
fn is_loopback(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
    ip.is_ok_and(|ip| ip.to_canonical().is_loopback())
        || host.split('.').next().is_some_and(|label| label.eq_ignore_ascii_case("localhost"))
}

/// Whether `host:port` resolves to an address of this host: only those can be bound.
fn is_local(peer: &str) -> bool {
    let mut addresses = peer.to_socket_addrs().into_iter().flatten();
    addresses.any(|address| UdpSocket::bind((address.ip(), 0)).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::app::cli::{Command, parse};

    /// The addresses are reserved for documentation, and nothing connects to them.
    const REMOTE_STORE: &str = "--role store --name-server 192.0.2.1:7440";
    const REMOTE_NAME: &str =
        "--role name --metadata postgresql:///d --oracle zookeeper://192.0.2.1";

    fn options(line: &str) -> Options {
        match parse(format!("--data /d {line}").split_whitespace()).unwrap() {
            Command::Serve(options) => *options,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn advertised_address_replaces_the_listening_one() {
        for (flags, wanted) in [
            ("--listen 127.0.0.1:9", "127.0.0.1:9"),
            ("--listen 0.0.0.0:9 --advertise Store1", "store1:9"),
            ("--listen 0.0.0.0:9 --advertise store1:10", "store1:10"),
            ("--listen [::]:9 --advertise [2001:db8::1]", "[2001:db8::1]:9"),
        ] {
            assert_eq!(address(&options(flags)), wanted);
        }
    }

    #[test]
    fn loopback_address_is_not_announced_to_remote_peers_by_accident() {
        for role in [REMOTE_STORE, REMOTE_NAME] {
            assert!(check(&options(role)).unwrap_err().to_string().contains("default of --listen"));
            let mut by_name = options(&format!("{role} --listen 127.0.1.1:7440"));
            check(&by_name).unwrap();
            by_name.listen_text = Some("store1:7440".into());
            let error = check(&by_name).unwrap_err().to_string();
            assert!(error.contains("127.0.1.1:7440") && error.contains("--advertise"), "{error}");
            check(&options(&format!("{role} --advertise 127.0.0.1"))).unwrap();
        }
        check(&options("--role store --name-server 127.0.0.1:1")).unwrap();
    }
}
