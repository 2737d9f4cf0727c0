//! One simulation of a cluster: two name servers, file stores and clients.
//!
//! The servers run their real code. The database is a `MemoryStore`, and the election is in
//! memory. Besides what holds for a single server, two invariants are checked throughout: every
//! referenced object has an intact replica on some disk, and reference counts equal a recount.

mod election;
mod fault;
mod hosts;

use crate::network::{self, address};
use crate::scenario::ClusterEvent;
use crate::storage::{self, Disks};
use crate::world::{self, ENDED, World};
use crate::{disk, machine};
use dfs_client::config::Dialer;
use dfs_server::cluster::Plan;
use dfs_server::storage::metadata::MemoryStore;
use dfs_server::timers::{Timers, timers};
pub use election::Coordinator;
use fault::{BUSY_MS, Fault, Kind, Peers, Target};
use hosts::{NAME_SERVERS, Site};
use rand::RngExt;
use rand::rngs::StdRng;
use std::cell::RefCell;
use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use turmoil::Sim;

/// Coarser than for a single server, because collection and repair take minutes.
const TICK: Duration = Duration::from_millis(10);
/// Interval between checks of the stored data.
const CHECK: Duration = Duration::from_millis(500);
/// Commits that were sent before a call returned are durable after this time.
const SETTLE: Duration = Duration::from_secs(3);
/// The most leaders that ambushes kill in one simulation.
const AMBUSHES: usize = 4;
/// The share of changes that an ambush hits; the others build up state.
const AMBUSHED: f64 = 0.3;
/// The machine that works on a database that was rolled back.
const VISITOR: &str = "visitor";

/// The reason why a simulation failed.
type Outcome = Result<(), String>;
/// Stores to drain, or with `true` to return to service.
type Orders = Rc<RefCell<VecDeque<(String, bool)>>>;

struct Run<'a> {
    sim: Sim<'a>,
    world: Rc<World>,
    site: Rc<Site>,
    random: StdRng,
    /// All machines but the visitor.
    machines: Vec<String>,
    planned: Vec<Fault>,
    /// The number of leaders that may still be killed during a change.
    ambushes: usize,
    /// Faults in progress: their end, machine and kind.
    active: Vec<(Duration, String, Kind)>,
    orders: Orders,
    disks: Disks,
    /// The right database, while an older one is in use.
    set_aside: Option<Arc<MemoryStore>>,
    checked: Duration,
    /// Whether clients may have missed a grace period, and lost unsaved data.
    leader_was_isolated: bool,
}

/// Connects to the name server that leads.
pub fn dialer(coordinator: &Coordinator) -> Dialer {
    let coordinator = coordinator.clone();
    Dialer(Arc::new(move || match coordinator.leader() {
        Some(leader) => network::dial(&address(&leader)),
        None => Box::pin(async { Err(io::Error::other("no name server leads")) }),
    }))
}

/// Runs the simulation. Returns the clients on which no call may have failed with an I/O error.
pub fn run(
    world: &Rc<World>,
    coordinator: Coordinator,
    trouble: ClusterEvent,
    random: StdRng,
) -> Result<Vec<String>, String> {
    let (collection, repair) = (Duration::from_secs(1), Duration::from_secs(2));
    Timers { collection, repair, ..Timers::default() }.install();
    let mut run = Run::start(world, coordinator, trouble, random);
    let dumped_at = Duration::from_millis(run.random.random_range(1_000..BUSY_MS / 2));
    run.wait(dumped_at)?;
    let older = run.site.database.borrow().dump();
    run.until("the programs do not finish", |run| {
        run.planned.is_empty() && run.active.is_empty() && run.world.has_worked()
    })?;
    run.wait(SETTLE)?;
    match trouble {
        ClusterEvent::Rollback => run.roll_back(older)?,
        ClusterEvent::Failures | ClusterEvent::Drain | ClusterEvent::Partial => {
            run.wait(timers().audit() + SETTLE)?
        }
        ClusterEvent::Ambushes => {}
    }
    world.heal();
    run.until("the files cannot be read", |run| run.world.has_verified())?;
    run.check_storage()?;
    if trouble != ClusterEvent::Ambushes && !run.disks.has_seen_objects() {
        return Err("no file data ever reached a file store".into());
    }
    Ok(if run.leader_was_isolated { Vec::new() } else { world.clients.clone() })
}

impl<'a> Run<'a> {
    fn start(
        world: &Rc<World>,
        coordinator: Coordinator,
        trouble: ClusterEvent,
        mut random: StdRng,
    ) -> Run<'a> {
        let stores = Vec::from_iter((1..=random.random_range(2..=4)).map(|n| format!("store{n}")));
        let replicas = random.random_range(1..=stores.len().min(3));
        let plan = Plan { replicas, stores: stores.len(), is_shared: true, ..Plan::default() };
        world.history.note(format_args!("{} stores, {replicas} replicas", stores.len()));
        let site = Rc::new(Site {
            work_dir: world.work_dir.clone(),
            plan,
            coordinator,
            database: RefCell::default(),
            running: world.running.clone(),
            deposed: RefCell::default(),
        });
        let mut sim = world::network(world.seed, 2 * TICK).tick_duration(TICK).build();
        for name in NAME_SERVERS {
            let site = site.clone();
            sim.host(name, move || hosts::name_server(site.clone(), name.to_owned()));
        }
        for name in &stores {
            let (site, name) = (site.clone(), name.clone());
            sim.host(name.clone(), move || hosts::file_store(site.clone(), name.clone()));
        }
        let orders = Orders::default();
        let (dialer, queue) = (world.server.clone(), orders.clone());
        sim.host("operator", move || hosts::operator(dialer.clone(), queue.clone()));
        world.start_clients(&mut sim);
        Run {
            sim,
            world: world.clone(),
            site,
            planned: fault::plan(trouble, &mut random, &stores),
            ambushes: if trouble == ClusterEvent::Ambushes { AMBUSHES } else { 0 },
            random,
            active: Vec::new(),
            orders,
            disks: Disks::new(stores.iter().map(|store| world.work_dir.join(store)).collect()),
            machines: [&NAME_SERVERS.map(String::from)[..], &stores, &world.clients].concat(),
            set_aside: None,
            checked: Duration::ZERO,
            leader_was_isolated: false,
        }
    }

    fn wait(&mut self, time: Duration) -> Outcome {
        let end = self.sim.elapsed() + time;
        self.until("time does not pass", |run| run.sim.elapsed() >= end)
    }

    fn until(&mut self, failure: &str, is_done: impl Fn(&Run<'_>) -> bool) -> Outcome {
        let deadline = self.sim.elapsed() + ENDED;
        while !is_done(self) {
            if self.sim.elapsed() > deadline {
                let running = self.world.history.running().join("\n    ");
                return Err(format!("{failure}; these calls never return:\n    {running}"));
            }
            self.step()?;
        }
        Ok(())
    }

    fn step(&mut self) -> Outcome {
        let now = self.sim.elapsed();
        machine::set_time(now);
        while let Some(fault) = self.planned.pop_if(|fault| fault.at <= now) {
            self.begin(fault).map_err(|error| format!("a disk in memory: {error}"))?;
        }
        let ended: Vec<_> = self.active.extract_if(.., |(end, ..)| *end <= now).collect();
        ended.into_iter().for_each(|(_, machine, kind)| self.end(&machine, kind));
        for name in self.site.deposed.take() {
            self.world.history.note(format_args!("{name} restarts as a standby"));
            self.sim.bounce(name);
        }
        let before = self.world.history.last();
        self.world.step(&mut self.sim)?;
        if self.ambushes > 0 && self.active.is_empty() {
            self.trigger(now, before);
        }
        if now >= self.checked + CHECK {
            self.checked = now;
            self.check_storage()?;
        }
        Ok(())
    }

    /// May plan to kill the leader now, if a client has begun a change since the event `before`.
    fn trigger(&mut self, now: Duration, before: u64) {
        let calls = self.world.history.begun_after(before);
        let is_change = |text: &str| ["write", "make"].iter().any(|verb| text.starts_with(verb));
        if calls.iter().any(|call| is_change(&call.text)) && self.random.random_bool(AMBUSHED) {
            self.ambushes -= 1;
            let lasts = Duration::from_secs(1);
            self.planned.push(Fault { at: now, lasts, target: Target::Leader, kind: Kind::Kill });
        }
    }

    fn referenced(&self) -> BTreeSet<dfs_core::extent::ObjectName> {
        storage::referenced(self.set_aside.as_ref().unwrap_or(&self.site.database.borrow()))
    }

    fn check_storage(&mut self) -> Outcome {
        let miscounted = storage::miscounted(&self.site.database.borrow());
        let referenced = self.referenced();
        miscounted.or_else(|| self.disks.lost(&referenced)).map_or(Ok(()), Err)
    }

    fn begin(&mut self, Fault { at, lasts, target, kind }: Fault) -> io::Result<()> {
        let machine = match &target {
            Target::Leader => self.site.coordinator.leader(),
            Target::Store(store) => Some(store.clone()),
        };
        let is_down = |machine: &String| {
            let mut outages = self.active.iter().filter(|(.., kind)| *kind != Kind::Drain);
            kind != Kind::Drain && outages.any(|(_, other, _)| other == machine)
        };
        let Some(machine) = machine.filter(|machine| !is_down(machine)) else { return Ok(()) };
        let (disk, referenced) = (self.site.work_dir.join(&machine), self.referenced());
        self.world.history.note(format_args!("{kind:?} of {machine} begins"));
        match kind {
            Kind::Kill => self.sim.crash(machine.as_str()),
            Kind::PowerLoss => {
                self.sim.crash(machine.as_str());
                disk::lose_power(&disk, &mut self.random)?;
            }
            Kind::NewDisk => {
                self.sim.crash(machine.as_str());
                self.disks.replace(&disk)?;
            }
            Kind::Isolation => {
                self.leader_was_isolated |= matches!(target, Target::Leader);
                self.set_isolated(&machine, true);
            }
            Kind::CutFrom(peers) => self.set_cut(&machine, peers, true),
            Kind::FailingDisk => disk::set_failing(&disk, true),
            Kind::Corruption => return self.disks.corrupt(&disk, &referenced),
            Kind::Drain => self.orders.borrow_mut().push_back((address(&machine), false)),
        }
        self.active.push((at + lasts, machine, kind));
        Ok(())
    }

    fn end(&mut self, machine: &str, kind: Kind) {
        self.world.history.note(format_args!("{kind:?} of {machine} ends"));
        match kind {
            Kind::Kill | Kind::PowerLoss | Kind::NewDisk => self.sim.bounce(machine),
            Kind::Isolation => self.set_isolated(machine, false),
            Kind::Drain => self.orders.borrow_mut().push_back((address(machine), true)),
            Kind::CutFrom(peers) => self.set_cut(machine, peers, false),
            Kind::FailingDisk => disk::set_failing(&self.site.work_dir.join(machine), false),
            Kind::Corruption => {}
        }
    }

    fn set_isolated(&mut self, machine: &str, is_isolated: bool) {
        self.site.coordinator.set_isolated(machine, is_isolated);
        for peers in [Peers::NameServers, Peers::Stores, Peers::Clients] {
            self.set_cut(machine, peers, is_isolated);
        }
    }

    fn set_cut(&mut self, machine: &str, peers: Peers, is_cut: bool) {
        let role = |other: &String| match other {
            _ if NAME_SERVERS.contains(&other.as_str()) => Peers::NameServers,
            _ if self.world.clients.contains(other) => Peers::Clients,
            _ => Peers::Stores,
        };
        for other in self.machines.iter().filter(|it| *it != machine && role(it) == peers) {
            match is_cut {
                true => self.sim.partition(machine, other.as_str()),
                false => self.sim.repair(machine, other.as_str()),
            }
        }
    }

    /// Loads an older dump, works on it for longer than garbage waits, and loads the right one.
    fn roll_back(&mut self, older: MemoryStore) -> Outcome {
        let clients = self.world.clients.clone();
        clients.iter().for_each(|client| self.sim.crash(client.as_str()));
        self.world.history.note("an older dump of the database is loaded");
        self.set_aside = Some(self.load(Arc::new(older)));
        Rc::new(self.world.visited_by(VISITOR)).start_clients(&mut self.sim);
        // The grace period comes first.
        self.wait(Duration::from_millis(2 * BUSY_MS) + 2 * timers().audit())?;
        self.sim.crash(VISITOR);
        self.world.history.note("the right dump is loaded");
        let right = self.set_aside.take().expect("it was set aside");
        self.load(right);
        for client in clients {
            // With an empty cache, every byte has to come from the stores.
            std::fs::remove_dir_all(self.site.work_dir.join(&client)).map_err(|e| e.to_string())?;
            self.sim.bounce(client);
        }
        Ok(())
    }

    /// Restarts the name servers on another database, and returns the previous one.
    fn load(&mut self, database: Arc<MemoryStore>) -> Arc<MemoryStore> {
        NAME_SERVERS.into_iter().for_each(|name| self.sim.bounce(name));
        self.site.database.replace(database)
    }
}
