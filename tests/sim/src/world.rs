//! The state common to all simulations: clients whose programs keep running while machines fail.

use crate::history::History;
use crate::invariants::LiveProcesses;
use crate::kernel::{Kernel, KernelHandle};
use crate::mix::{Mix, Verb};
use crate::program::Program;
use crate::scenario::{Homes, LARGE, Scenario};
use crate::{Failure, disk, machine, network};
use dfs_client::config::{Address, Config, Dialer, RdwrLease, Reads, RetryPolicy, StoreDialer};
use dfs_client::vfs::Vfs;
use dfs_fuse::notifier::Notifier;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use turmoil::Sim;

/// Concurrent programs per machine.
const PROGRAMS: usize = 2;
/// Every wait (for a lease, a session, or their aftermath) ends within this time of the last fault.
pub const ENDED: Duration = Duration::from_secs(180);
/// The interval for polling the state of other machines.
const LOOK: Duration = Duration::from_millis(50);

/// Longest pause of a program after a call during an ambush.
const AMBUSH_PAUSE: Duration = Duration::from_secs(12);

/// What all machines of a simulation share.
pub struct World {
    pub seed: u64,
    pub scenario: &'static Scenario,
    pub clients: Vec<String>,
    /// Reaches the name server.
    pub server: Dialer,
    /// This and the next two fields are passed to each [`Program`].
    homes: Vec<String>,
    visits: f64,
    size: usize,
    /// Readers take a lease, too.
    rwlock: bool,
    pub history: History,
    pub running: Rc<LiveProcesses>,
    pub work_dir: PathBuf,
    /// Calls that programs have made, by machine and number.
    calls: RefCell<BTreeMap<(String, usize), usize>>,
    /// An ambush holds the messages of a client.
    pub is_ambushed: Cell<bool>,
    /// No more faults will occur.
    healed: Cell<bool>,
    /// The line of the log at which the final reading of all files begins.
    pub final_line: Cell<Option<usize>>,
    /// The machines whose programs have ended, and those that have read the final state.
    worked: RefCell<BTreeSet<String>>,
    looked: RefCell<BTreeSet<String>>,
}

/// The network of a seed, on which no message takes longer than `latency`.
pub fn network(seed: u64, latency: Duration) -> turmoil::Builder {
    let mut builder = turmoil::Builder::new();
    builder
        .rng_seed(seed)
        .simulation_duration(10 * ENDED)
        .min_message_latency(Duration::from_millis(1))
        .max_message_latency(latency)
        .tcp_capacity(4096);
    builder
}

/// Mounts the file system on a machine. After a kill it restarts from the contents of its disk.
pub async fn mount(name: &str, world: &World) -> turmoil::Result<Arc<Kernel>> {
    let notifier = Notifier::new(machine::THREADS);
    let vfs = loop {
        let config = config(name, world);
        disk::boot(&world.work_dir.join(name))?;
        match Vfs::start(config, notifier.clone(), Handle::current()).await {
            Ok(vfs) => break Arc::new(vfs),
            Err(error) => _ = world.history.note(format_args!("{name}: cannot mount: {error}")),
        }
        tokio::time::sleep(LOOK).await;
    };
    world.running.mounts(name, &vfs);
    let kernel = Kernel::new(vfs);
    notifier.attach(Box::new(KernelHandle::new(&kernel)))?;
    Ok(kernel)
}

/// A machine with a mount and programs.
async fn client(name: String, world: Rc<World>) -> turmoil::Result {
    let kernel = mount(&name, &world).await?;
    let root = kernel.vfs().root();
    let program = |number: usize| {
        let seed = [world.seed, number as u64, world.history.now()];
        let seed = seed.into_iter().fold(0, |sum: u64, n| sum.wrapping_mul(0x100_0003) ^ n);
        Program {
            machine: name.clone(),
            kernel: kernel.clone(),
            history: world.history.clone(),
            random: StdRng::seed_from_u64(seed),
            root,
            homes: world.homes.clone(),
            visits: world.visits,
            mix: match world.scenario.mix {
                _ if world.scenario.homes == Homes::Watched && name != world.homes[0] => {
                    Mix::weighted(&[(Verb::Stat, 3), (Verb::List, 1)])
                }
                _ if world.scenario.homes == Homes::Glanced && name != world.homes[0] => {
                    let reads = world.scenario.mix.iter().any(|(verb, _)| *verb == Verb::Read);
                    let look = if reads { Verb::Read } else { Verb::Stat };
                    Mix::weighted(&[(look, 4), (Verb::List, 1), (Verb::Idle, 15)])
                }
                [] => Mix::of(world.seed),
                weights => Mix::weighted(weights),
            },
            scenario: world.scenario,
            server: world.server.clone(),
            size: world.size,
            ranges: None,
            snapshots: Vec::new(),
        }
    };
    let run = |number: usize| {
        let (mut program, world, key) = (program(number), world.clone(), (name.clone(), number));
        tokio::task::spawn_local(async move {
            while world.may_call(&key) {
                Box::pin(program.call()).await;
                world.wait_for_trigger().await;
            }
        })
    };
    for program in (0..PROGRAMS).map(run).collect::<Vec<_>>() {
        program.await?;
    }
    world.worked.borrow_mut().insert(name.clone());
    while !world.healed.get() || !world.has_worked() {
        tokio::time::sleep(LOOK).await;
    }
    let line = world.history.note(format_args!("{name}: reads all files"));
    world.final_line.set(world.final_line.get().or(Some(line)));
    program(PROGRAMS).look().await;
    world.looked.borrow_mut().insert(name);
    std::future::pending().await
}

impl World {
    pub fn new(seed: u64, random: &mut StdRng, work_dir: &Path, server: Dialer) -> World {
        let scenario = Scenario::of(seed);
        let count = scenario.clients.unwrap_or(random.random_range(2..=4));
        let clients: Vec<_> = (1..=count).map(|n| format!("client{n}")).collect();
        let size = scenario.size.unwrap_or([16, 16, 4_800, LARGE][random.random_range(0..4)]);
        let rwlock = scenario.rwlock.unwrap_or(random.random_bool(0.2));
        let usual = [0.02, 0.1, 0.5, 1.0][random.random_range(0..4)];
        let (homes, visits) = match scenario.homes {
            Homes::Own(visits) => (clients.clone(), visits.unwrap_or(usual)),
            Homes::Shared | Homes::Watched | Homes::Glanced => (clients[..1].to_vec(), 1.0),
        };
        World {
            seed,
            scenario,
            clients,
            server,
            homes,
            visits,
            size,
            rwlock,
            history: History::default(),
            running: Rc::default(),
            work_dir: work_dir.to_owned(),
            calls: RefCell::default(),
            is_ambushed: Cell::new(false),
            healed: Cell::new(false),
            final_line: Cell::new(None),
            worked: RefCell::default(),
            looked: RefCell::default(),
        }
    }

    /// A world with one more client that works in the same directories, and whose history is not
    /// checked.
    pub fn visited_by(&self, visitor: &str) -> World {
        let mut random = StdRng::seed_from_u64(self.seed);
        let world = World::new(self.seed, &mut random, &self.work_dir, self.server.clone());
        World { clients: vec![visitor.to_owned()], ..world }
    }

    pub fn start_clients(self: &Rc<Self>, sim: &mut Sim<'_>) {
        for name in &self.clients {
            let (world, name) = (self.clone(), name.clone());
            sim.host(name.clone(), move || client(name.clone(), world.clone()));
        }
    }

    /// Lets one tick pass. Fails with a description of the invariant that is broken then.
    pub fn step(&self, sim: &mut Sim<'_>) -> Result<(), String> {
        sim.step().map_err(|error| error.to_string())?;
        let broken = || self.running.broken(sim.elapsed(), self.history.last());
        let slow = || {
            let call = self.history.overdue(self.scenario.slowest?)?;
            Some(format!("a call is stuck although nothing has failed: {call}"))
        };
        crate::panicked().or_else(broken).or_else(slow).map_or(Ok(()), Err)
    }

    /// No more faults come. When their programs have ended, the clients read all files.
    pub fn heal(&self) {
        self.healed.set(true);
    }

    pub fn has_worked(&self) -> bool {
        self.worked.borrow().len() == self.clients.len()
    }

    pub fn has_verified(&self) -> bool {
        self.looked.borrow().len() == self.clients.len()
    }

    /// A failure at the current end of the log.
    pub fn failure(&self, text: String) -> Failure {
        Failure::after(text, self.history.log())
    }

    /// Slows a program down during an outage, so that it has calls left for the time after it.
    async fn wait_for_trigger(&self) {
        let end = machine::time() + AMBUSH_PAUSE;
        while self.is_ambushed.get() && machine::time() < end {
            tokio::time::sleep(LOOK).await;
        }
    }

    /// Counts a call, and returns whether the program had one left.
    fn may_call(&self, program: &(String, usize)) -> bool {
        let mut calls = self.calls.borrow_mut();
        let made = calls.entry(program.clone()).or_default();
        *made += 1;
        *made <= self.scenario.calls
    }
}

/// The default options of a mount, unless the scenario has `rwlock`.
pub fn config(name: &str, world: &World) -> Config {
    Config {
        server: Address::Network(world.server.clone(), StoreDialer(network::dial)),
        subtree: Vec::new(),
        cache_dir: world.work_dir.join(name).join("cache"),
        cache_bytes: 64 << 20,
        read_only: false,
        patience: RetryPolicy::Hard,
        strict: false,
        reads: Reads::Follow,
        rdwr_lease: RdwrLease::Try,
        rwlock: world.rwlock,
        multiuser: false,
        cache_user: None,
        passthrough: true,
        lease_wait: Duration::from_secs(60),
        threads: machine::THREADS,
        description: name.to_owned(),
    }
}
