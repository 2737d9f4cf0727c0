//! One simulation: a server and some clients on machines that fail, and programs that go on all the same.

use crate::history::History;
use crate::invariants::Running;
use crate::kernel::{Kernel, Notified};
use crate::program::{Mix, Program};
use crate::server::{self, Disk, SERVER};
use crate::{Failure, disk, fault, machine};
use dfs_client::config::{Address, Config, Dialer, Patience, RdwrLease, Reads, Wire};
use dfs_client::vfs::Vfs;
use dfs_fuse::notifier::Notifier;
use dfs_server::metastore::MemoryStore;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use turmoil::net::TcpStream;

/// Programs at a time on one machine, and calls of each.
const PROGRAMS: usize = 2;
const CALLS: usize = 25;
/// Everything that can wait has ended so long after the last fault: a lease, a session, what follows.
const ENDED: Duration = Duration::from_secs(180);
/// Between two looks at something that another machine decides.
const LOOK: Duration = Duration::from_millis(50);

/// Last events shown of a simulation that went on for too long.
const SHOWN: usize = 40;

/// What all machines of a simulation share.
struct World {
    seed: u64,
    clients: Vec<String>,
    /// See [`Program`].
    visits: f64,
    size: usize,
    /// Readers take a lease, too.
    rwlock: bool,
    history: History,
    running: Rc<Running>,
    folder: PathBuf,
    /// Calls that programs have made, by machine and number.
    calls: RefCell<BTreeMap<(String, usize), usize>>,
    /// Nothing fails any more.
    healed: Cell<bool>,
    /// Machines whose programs have ended, and those that have looked at the result.
    worked: RefCell<BTreeSet<String>>,
    looked: RefCell<BTreeSet<String>>,
}

/// Runs the simulation of a seed. Answers all that happened.
pub fn run(seed: u64) -> Result<Vec<String>, Failure> {
    // Before chance is that of the seed, which a name that is taken would use up.
    let folder = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir());
    let folder = folder.expect("a folder for the disks");
    machine::simulate(seed);
    let mut random = StdRng::seed_from_u64(seed);
    let world = Rc::new(World::new(seed, &mut random, folder.path()));
    let mut sim = turmoil::Builder::new()
        .rng_seed(seed)
        .simulation_duration(10 * ENDED)
        .min_message_latency(Duration::from_millis(1))
        .max_message_latency(Duration::from_millis(random.random_range(2..fault::LATENCY_MAX_MS)))
        .tcp_capacity(4096)
        .build();
    let metadata = Arc::new(MemoryStore::new());
    let hurry = random.random_range(-server::HURRY_MAX..=server::HURRY_MAX);
    let disk = Arc::new(Disk { metadata, folder: world.folder.join(SERVER), hurry });
    let (of_server, running) = (disk.clone(), world.running.clone());
    sim.host(SERVER, move || server::run(of_server.clone(), running.clone()));
    for name in &world.clients {
        let (world, name) = (world.clone(), name.clone());
        sim.host(name.clone(), move || client(name.clone(), world.clone()));
    }
    let plan = fault::plan(seed, &mut random, &world.clients);
    let (unheard, unflushed) = (fault::unheard(&plan), fault::unflushed(&plan));
    let healthy = fault::healthy(&plan, &world.clients);
    let mut lose_power = |machine: &str| {
        world.history.power_lost();
        if machine == SERVER {
            disk.metadata.lose_power(random.random());
        }
        disk::lose_power(&world.folder.join(machine), &mut random)
    };
    let mut faults = plan.into_iter().peekable();
    let fail = |text: String| world.failure(text);
    let mut healed_at = Duration::ZERO;
    while world.looked.borrow().len() < world.clients.len() {
        machine::set_time(sim.elapsed());
        while let Some((_, fault)) = faults.next_if(|(at, _)| *at <= sim.elapsed()) {
            world.history.note(&fault);
            let happened = fault.happen(&mut sim, &mut lose_power);
            happened.map_err(|error| fail(format!("a disk in memory: {error}")))?;
            healed_at = sim.elapsed();
        }
        world.healed.set(faults.peek().is_none());
        sim.step().map_err(|error| fail(error.to_string()))?;
        let broken = || world.running.broken(sim.elapsed(), world.history.last());
        if let Some(wrong) = crate::panicked().or_else(broken) {
            return Err(fail(wrong));
        }
        if sim.elapsed() > healed_at + ENDED && world.healed.get() {
            let running = world.history.running().join("\n    ");
            return Err(fail(format!("these calls never return:\n    {running}")));
        }
    }
    drop(sim);
    unheard.iter().for_each(|(machine, when)| world.history.doubt(machine, *when));
    if let Some(when) = unflushed {
        world.clients.iter().for_each(|machine| world.history.doubt_names(machine, when));
    }
    if let Some(failed) = world.history.failed(&healthy) {
        return Err(fail(format!("an error without a cause: {failed}")));
    }
    match world.history.lie() {
        Some(lie) => Err(Failure { text: lie.text, events: lie.lines, all: world.history.log() }),
        None => Ok(world.history.log()),
    }
}

/// A machine with a mount and programs. Killed, it begins anew with what its disk holds.
async fn client(name: String, world: Rc<World>) -> turmoil::Result {
    let notifier = Notifier::new(machine::THREADS);
    let vfs = loop {
        let config = config(&name, &world);
        disk::boot(&world.folder.join(&name))?;
        match Vfs::start(config, notifier.clone(), Handle::current()).await {
            Ok(vfs) => break Arc::new(vfs),
            Err(error) => _ = world.history.note(format_args!("{name}: cannot mount: {error}")),
        }
        tokio::time::sleep(LOOK).await;
    };
    world.running.mounts(&name, &vfs);
    let root = vfs.root();
    let kernel = Kernel::new(vfs);
    notifier.attach(Box::new(Notified::new(&kernel)))?;
    let program = |number: usize| {
        let seed = [world.seed, number as u64, world.history.now()];
        let seed = seed.into_iter().fold(0, |sum: u64, n| sum.wrapping_mul(0x100_0003) ^ n);
        Program {
            machine: name.clone(),
            kernel: kernel.clone(),
            history: world.history.clone(),
            random: StdRng::seed_from_u64(seed),
            root,
            homes: world.clients.clone(),
            visits: world.visits,
            mix: Mix::of(world.seed),
            size: world.size,
        }
    };
    let run = |number: usize| {
        let (mut program, world, key) = (program(number), world.clone(), (name.clone(), number));
        tokio::task::spawn_local(async move {
            while world.may_call(&key) {
                program.call().await;
            }
        })
    };
    for program in (0..PROGRAMS).map(run).collect::<Vec<_>>() {
        program.await?;
    }
    world.worked.borrow_mut().insert(name.clone());
    while !world.healed.get() || world.worked.borrow().len() < world.clients.len() {
        tokio::time::sleep(LOOK).await;
    }
    program(PROGRAMS).look().await;
    world.looked.borrow_mut().insert(name);
    std::future::pending().await
}

impl World {
    fn new(seed: u64, random: &mut StdRng, folder: &Path) -> World {
        World {
            seed,
            clients: (1..=random.random_range(2..=4)).map(|n| format!("client{n}")).collect(),
            size: [16, 16, 4_800, 96_000][random.random_range(0..4)],
            rwlock: random.random_bool(0.2),
            visits: [0.02, 0.1, 0.5, 1.0][random.random_range(0..4)],
            history: History::default(),
            running: Rc::default(),
            folder: folder.to_owned(),
            calls: RefCell::default(),
            healed: Cell::new(false),
            worked: RefCell::default(),
            looked: RefCell::default(),
        }
    }

    /// Something went wrong just now.
    fn failure(&self, text: String) -> Failure {
        let all = self.history.log();
        Failure { text, events: all[all.len().saturating_sub(SHOWN)..].to_vec(), all }
    }

    /// Whether a program has still a call to make.
    fn may_call(&self, program: &(String, usize)) -> bool {
        let mut calls = self.calls.borrow_mut();
        let made = calls.entry(program.clone()).or_default();
        *made += 1;
        *made <= CALLS
    }
}

fn config(name: &str, world: &World) -> Config {
    let dial = || async {
        let stream = TcpStream::connect((SERVER, server::PORT)).await?;
        Ok(Box::new(stream) as Box<dyn Wire>)
    };
    Config {
        server: Address::Through(Dialer(Arc::new(move || Box::pin(dial())))),
        subtree: Vec::new(),
        cache_dir: world.folder.join(name).join("cache"),
        cache_bytes: 64 << 20,
        read_only: false,
        patience: Patience::Hard,
        strict: false,
        reads: Reads::Follow,
        rdwr_lease: RdwrLease::Try,
        rwlock: world.rwlock,
        multiuser: false,
        passthrough: false,
        lease_wait: Duration::from_secs(60),
        threads: machine::THREADS,
        description: name.to_owned(),
    }
}
