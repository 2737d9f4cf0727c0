//! Simulated hosts with their own addresses, between which packets can be dropped or throttled.
//!
//! Each host is a network namespace with one link to a router namespace. A namespace disappears
//! with the process that holds it.

use crate::process::Process;
use crate::world::World;
use std::io::{BufRead, BufReader, Lines, Write};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::Mutex;

/// All servers can use the same port, because each host has its own namespace.
const PORT: u16 = 7440;

/// A network namespace, kept alive by a shell. The shell is started up front, because a test with
/// files open on a mount cannot spawn a process while the server is down (see `isolated`).
struct Namespace {
    process: Child,
    shell: Mutex<(ChildStdin, Lines<BufReader<ChildStdout>>)>,
}

impl Namespace {
    fn new(w: &World) -> Namespace {
        let mut command = Command::new("unshare");
        command.args(["--net", "--", "sh"]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = command.spawn().expect("unshare(1)");
        w.left().process(Process::running(process.id() as i32).expect("it waits"));
        let (input, output) = (process.stdin.take(), process.stdout.take());
        let output = BufReader::new(output.expect("it is a pipe")).lines();
        let shell = Mutex::new((input.expect("it is a pipe"), output));
        let namespace = Namespace { process, shell };
        // Until the shell replies, it may still be in the test's namespace.
        assert!(namespace.run(":"));
        namespace
    }

    fn path(&self) -> String {
        format!("/proc/{}/ns/net", self.process.id())
    }

    /// Runs shell commands in the namespace and returns whether they succeeded.
    fn run(&self, commands: &str) -> bool {
        let mut shell = self.shell.lock().unwrap();
        writeln!(shell.0, "{{ {commands}; }} >&2 && echo yes || echo no").expect("it reads");
        shell.1.next().expect("it answers").expect("it answers") == "yes"
    }
}

/// Returns a command that runs in the network namespace at the path `net`, if one is given.
pub(crate) fn inside(net: Option<&str>, program: &Path, args: &[&str]) -> Command {
    let mut command = match net {
        None => Command::new(program),
        Some(net) => {
            let mut command = Command::new("nsenter");
            command.arg(format!("--net={net}")).arg("--").arg(program);
            command
        }
    };
    command.args(args);
    command
}

/// The router that connects the hosts, and on which links are cut or throttled.
pub struct Network(Namespace);

/// A host on a [`Network`].
pub struct Host {
    net: Namespace,
    number: usize,
}

impl Host {
    /// Returns the host's IP address.
    pub fn ip(&self) -> String {
        format!("10.77.0.{}", self.number + 1)
    }

    /// Returns the listen address for a server on this host.
    pub fn address(&self) -> SocketAddr {
        SocketAddr::new(self.ip().parse().expect("an address"), PORT)
    }

    /// Returns a command that runs on this host.
    pub fn command(&self, program: &Path, args: &[&str]) -> Command {
        inside(Some(&self.net()), program, args)
    }

    /// The path of its network namespace.
    pub fn net(&self) -> String {
        self.net.path()
    }
}

impl Network {
    /// Creates `hosts` hosts that can reach each other.
    pub fn new(w: &World, hosts: usize) -> (Network, Vec<Host>) {
        let router = Namespace::new(w);
        let forwards = "echo 1 > /proc/sys/net/ipv4/ip_forward && ip rule add from 10.78.0.1 to 10.78.0.2 blackhole";
        dfs_fixtures::require(router.run(forwards), "policy routing (apt install iproute2)");
        let hosts = (0..hosts).map(|number| {
            let host = Host { net: Namespace::new(w), number };
            let (ip, pid) = (host.ip(), host.net.process.id());
            let linked = router.run(&format!(
                "ip link add host{number} type veth peer name up0 netns {pid} && ip link set host{number} up &&
                 ip address add 10.77.0.254 peer {ip} dev host{number}"
            ));
            let routed = host.net.run(&format!(
                "ip link set lo up && ip address add {ip} peer 10.77.0.254 dev up0 && ip link set up0 up &&
                 ip route add default via 10.77.0.254"
            ));
            assert!(linked && routed, "host {number} has no link");
            host
        });
        let hosts = hosts.collect();
        (Network(router), hosts)
    }

    /// Drops what one host sends to another, until it is [healed](Network::heal).
    pub fn cut(&self, from: &Host, to: &Host) {
        self.rule("add", from, to);
    }

    /// Restores the traffic from one host to another.
    pub fn heal(&self, from: &Host, to: &Host) {
        self.rule("delete", from, to);
    }

    /// Limits the traffic towards a host, at the router. `queue` is the size of its buffer in time.
    pub fn throttle(&self, to: &Host, rate: &str, queue: &str) {
        let number = to.number;
        let tc =
            format!("tc qdisc add dev host{number} root tbf rate {rate} burst 8k latency {queue}");
        dfs_fixtures::require(self.0.run(&tc), "tc(8) (apt install iproute2; modprobe sch_tbf)");
    }

    /// The bytes that have passed the [throttle](Network::throttle) of a host.
    pub fn throttled_bytes(&self, to: &Host) -> usize {
        let device = format!("host{}", to.number);
        let mut tc =
            inside(Some(&self.0.path()), "tc".as_ref(), &["-s", "qdisc", "show", "dev", &device]);
        let shown = String::from_utf8(tc.output().expect("tc(8)").stdout).expect("text");
        let sent = shown.split_whitespace().skip_while(|word| *word != "Sent").nth(1);
        sent.and_then(|bytes| bytes.parse().ok()).expect("tc shows the bytes sent")
    }

    fn rule(&self, change: &str, from: &Host, to: &Host) {
        let rule = format!("ip rule {change} from {} to {} blackhole", from.ip(), to.ip());
        assert!(self.0.run(&rule), "{rule}");
    }
}
