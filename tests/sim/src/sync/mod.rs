//! A simulation of `dfs sync`: daemons on several machines, one server, and users who edit files.
//!
//! Users edit at random times, and also between two system calls of a daemon. When they have
//! finished, one more machine syncs an empty directory. All directories must then become equal,
//! and have every line that no user has destroyed.

mod client;
mod host;
mod image;
mod inodes;
mod user;

use crate::fault::{self, Fault};
use crate::history::History;
use crate::scenario::{EditingMode, Scenario};
use crate::server::{self, SERVER};
use crate::world::{self, ENDED};
use crate::{Failure, disk, machine};
use client::Client;
use dfs_client::config::Dialer;
use image::Image;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use std::cell::{OnceCell, RefCell};
use std::collections::VecDeque;
use std::error::Error;
use std::os::fd::RawFd;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use turmoil::Sim;
use user::Lines;

/// Mean times between two edits on any machine; a seed has one of them.
const EDIT_INTERVALS_MS: [u32; 3] = [20, 150, 400];
/// Probabilities of an edit after a `statx` of a daemon.
const PREEMPTIONS: [f64; 3] = [0.0, 0.002, 0.02];
/// The interval at which users read the status of their daemons.
const STATUS_INTERVAL: Duration = Duration::from_millis(500);
/// The final state must hold for so many intervals in a row.
const STABLE_INTERVALS: u32 = 4;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// The machines that sync. The last one joins late and has no user.
struct Site {
    clients: Vec<Client>,
    lines: RefCell<Lines>,
    history: History,
}

thread_local! {
    static SITE: OnceCell<Rc<Site>> = const { OnceCell::new() };
}

/// Handles an `fsync`. Returns false if the file is not on a machine that syncs.
fn flushed(fd: RawFd) -> bool {
    let Some(site) = SITE.with(|site| site.get().cloned()) else { return false };
    let path = std::fs::read_link(format!("/proc/self/fd/{fd}")).expect("an open file");
    site.clients.iter().any(|client| client.flush(&path).expect("files in memory"))
}

/// Runs the simulation and returns its events.
pub fn run(
    seed: u64,
    editing: EditingMode,
    work_dir: &Path,
    server: Dialer,
    mut random: StdRng,
) -> std::result::Result<Vec<String>, Failure> {
    let history = History::default();
    history.note(format_args!("scenario {}", Scenario::of(seed).name));
    let result = Site::create(seed, editing, work_dir, &server, &history)
        .and_then(|site| site.simulate(seed, editing, work_dir, &mut random));
    match result {
        Ok(()) => Ok(history.log()),
        Err(error) => Err(Failure::after(error.to_string(), history.log())),
    }
}

impl Site {
    fn create(
        seed: u64,
        editing: EditingMode,
        work_dir: &Path,
        server: &Dialer,
        history: &History,
    ) -> Result<Rc<Site>> {
        let (machines, mut random) = (work_dir.join("clients"), StdRng::seed_from_u64(!seed));
        std::fs::create_dir(&machines)?;
        let machines = machines.canonicalize()?;
        nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o022));
        let (count, often) = (random.random_range(2..=3), PREEMPTIONS[random.random_range(0..3)]);
        let mut chance = StdRng::from_rng(&mut random);
        inodes::simulate(&machines, move || {
            if let Some(site) = SITE.with(|site| site.get().cloned())
                && chance.random_bool(often)
            {
                site.edit(&mut chance).expect("files in memory");
            }
        })?;
        disk::OTHER_DISKS.get_or_init(|| flushed);
        let client = |number: usize| {
            let users = if editing == EditingMode::Alone { 1 } else { count };
            let edits = if number <= users { Scenario::of(seed).calls } else { 0 };
            let home = machines.join(format!("client{number}"));
            Client::new(&home, server.clone(), StdRng::from_rng(&mut random), edits)
        };
        let clients = (1..=count + 1).map(client).collect::<std::io::Result<_>>()?;
        let site = Rc::new(Site { clients, lines: RefCell::default(), history: history.clone() });
        Ok(SITE.with(|cell| cell.get_or_init(|| site).clone()))
    }

    fn early_clients(&self) -> &[Client] {
        &self.clients[..self.clients.len() - 1]
    }

    fn edit(&self, random: &mut StdRng) -> std::io::Result<()> {
        let client = self.early_clients().choose(random).expect("a client");
        client.edit(&mut self.lines.borrow_mut(), &self.history)
    }

    fn start(self: &Rc<Self>, sim: &mut Sim<'_>, index: usize) {
        let site = self.clone();
        sim.host(self.clients[index].host.name.clone(), move || {
            let site = site.clone();
            async move {
                let client = &site.clients[index];
                let error = client.daemon.run().await;
                Err(format!("the daemon of {} has exited: {error}", client.host.name).into())
            }
        });
    }

    fn simulate(
        self: &Rc<Self>,
        seed: u64,
        editing: EditingMode,
        work_dir: &Path,
        random: &mut StdRng,
    ) -> Result<()> {
        let latency = Duration::from_millis(random.random_range(2..fault::LATENCY_MAX_MS));
        let mut sim = world::network(seed, latency).build();
        let work_dir = work_dir.join(SERVER);
        let disk =
            Arc::new(server::Disk { metadata: Arc::default(), work_dir, drift: 0, bucket: None });
        let of_server = disk.clone();
        sim.host(SERVER, move || server::run(of_server.clone(), Rc::default()));
        (0..self.early_clients().len()).for_each(|index| self.start(&mut sim, index));
        let interval = *EDIT_INTERVALS_MS.choose(random).expect("an interval");
        let mut plan = match editing {
            EditingMode::WithOutages => self.outages(interval, random),
            _ => VecDeque::new(),
        };
        let (mut finished, mut stable, mut next_status) = (None, 0, STATUS_INTERVAL);
        while stable < STABLE_INTERVALS {
            let now = sim.elapsed();
            inodes::date_changes();
            machine::set_time(now);
            while let Some((_, fault)) = plan.pop_front_if(|(at, _)| *at <= now) {
                self.inflict(&fault, &mut sim, &disk, random)?;
            }
            if random.random_ratio(1, interval) {
                self.edit(random)?;
            }
            let stepped = sim.step();
            self.clients.iter().for_each(|client| client.record_output(&self.history));
            crate::panicked().map_or(Ok(()), Err)?;
            stepped?;
            if now < next_status {
                continue;
            }
            next_status = now + STATUS_INTERVAL;
            self.confirm_deletions()?;
            let is_editing = self.clients.iter().any(|client| client.user.borrow().edits > 0);
            if finished.is_none() && !is_editing && plan.is_empty() {
                self.start(&mut sim, self.clients.len() - 1);
                finished = Some(now);
            }
            let Some(finished) = finished else { continue };
            stable = match self.difference()? {
                Some(difference) if now > finished + ENDED => return Err(difference.into()),
                Some(_) => 0,
                None => stable + 1,
            };
        }
        self.check_lines(editing)
    }

    /// Outages of one machine after the other while the users edit.
    fn outages(&self, interval_ms: u32, random: &mut StdRng) -> VecDeque<(Duration, Fault)> {
        let names = self.early_clients().iter().map(|client| client.host.name.as_str());
        let names: Vec<&str> = names.chain([SERVER]).collect();
        let (mut plan, mut at) = (VecDeque::new(), 0);
        for _ in 0..random.random_range(1..=8) {
            let name = *names.choose(random).expect("a machine");
            let kinds = if random.random_bool(0.4) { 1 } else { fault::kinds(name) };
            let (begins, ends) = fault::OUTAGES[random.random_range(0..kinds)].of(name.into());
            at += random.random_range(1..1000 + 10 * u64::from(interval_ms));
            plan.push_back((Duration::from_millis(at), begins));
            let longest = if random.random_bool(0.1) { 30_000 } else { 1000 };
            at += random.random_range(1..longest);
            plan.push_back((Duration::from_millis(at), ends));
        }
        plan
    }

    fn inflict(
        &self,
        fault: &Fault,
        sim: &mut Sim<'_>,
        disk: &server::Disk,
        random: &mut StdRng,
    ) -> std::io::Result<()> {
        self.history.note(fault);
        if let Fault::PowerLost(name) = fault
            && let Some(client) = self.clients.iter().find(|client| client.host.name == *name)
        {
            return client.lose_power(random, || sim.crash(name.as_str()));
        }
        fault.inject_into(sim, |_| {
            disk.metadata.lose_power(random.random());
            disk::lose_power(&disk.work_dir, random)
        })
    }

    /// The users allow every mass deletion at which a daemon has stopped.
    fn confirm_deletions(&self) -> Result<()> {
        for client in self.clients.iter().filter(|client| client.status().starts_with("stopped")) {
            self.history.note(format_args!("{}: user: confirms", client.host.name));
            client.daemon.confirm()?;
        }
        Ok(())
    }

    /// The reason why the machines have not converged, if there is one.
    fn difference(&self) -> Result<Option<String>> {
        for client in &self.clients {
            let status = client.status();
            if !status.starts_with("in step") {
                return Ok(Some(format!("{} stays at: {status}", client.host.name)));
            }
        }
        let images = self.clients.iter().map(Client::image).collect::<std::io::Result<Vec<_>>>()?;
        let trees: Vec<_> = images.iter().map(Image::synced).collect();
        let last = trees.last().expect("a client");
        Ok(self.clients.iter().zip(&trees).find_map(|(client, tree)| {
            let differs = |path: &&&Path| tree.get(**path) != last.get(**path);
            let path = tree.keys().chain(last.keys()).find(differs)?;
            let (name, own, other) = (&client.host.name, tree.get(path), last.get(path));
            Some(format!("{path:?} stays {own:.80?} on {name}, but {other:.80?} on the server"))
        }))
    }

    fn check_lines(&self, editing: EditingMode) -> Result<()> {
        let image = self.clients[0].image()?;
        let tree = image.synced();
        for (path, content) in &tree {
            self.history.note(format_args!("result: {path:?} {:?}", Lines::of([*content])));
        }
        let (found, live) = (Lines::of(tree.values().copied()), self.lines.borrow().live());
        if let Some(line) = live.difference(&found).next() {
            return Err(format!("line {line} is lost").into());
        }
        if editing != EditingMode::Alone {
            return Ok(());
        }
        if let Some(line) = found.difference(&live).next() {
            return Err(format!("line {line} has come back").into());
        }
        match tree.keys().find(|path| path.to_string_lossy().contains(".conflict-")) {
            Some(path) => Err(format!("{path:?} is a conflict copy without a conflict").into()),
            None => Ok(()),
        }
    }
}
