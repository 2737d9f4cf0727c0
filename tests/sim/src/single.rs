//! One simulation of a single server and its clients.

use crate::fault::{self, CallTrigger, Fault};
use crate::program::PATH_API;
use crate::scenario::Faults;
use crate::server::{self, Disk, SERVER};
use crate::storage::{self, Disks};
use crate::world::{self, ENDED, World};
use crate::{bucket, disk, machine};
use rand::RngExt;
use rand::rngs::StdRng;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// The share of matching calls that an ambush hits; the others build up state.
const AMBUSHED: f64 = 0.3;

/// Runs the simulation. Returns the clients on which no call may have failed with an I/O error.
pub fn run(world: &Rc<World>, mut random: StdRng) -> Result<Vec<String>, String> {
    let latency = Duration::from_millis(random.random_range(2..fault::LATENCY_MAX_MS));
    let mut sim = world::network(world.seed, latency).build();
    let drift = random.random_range(-server::DRIFT_MAX..=server::DRIFT_MAX);
    let (work_dir, bucket) =
        (world.work_dir.join(SERVER), world.scenario.has_bucket.then(bucket::faulty));
    let disk = Arc::new(Disk { metadata: Arc::default(), work_dir, drift, bucket });
    let (bucket, metadata) = (disk.bucket.clone(), disk.metadata.clone());
    bucket::start_restorer(&mut sim, bucket, metadata, world.work_dir.clone());
    let (of_server, running) = (disk.clone(), world.running.clone());
    sim.host(SERVER, move || server::run(of_server.clone(), running.clone()));
    world.start_clients(&mut sim);
    let (mut plan, trigger) = match &world.scenario.faults {
        Faults::Random => (fault::plan(world.seed, &mut random, &world.clients), None),
        Faults::CallTrigger(trigger) => (Vec::new(), Some(trigger)),
        Faults::None | Faults::Cluster(_) | Faults::Sync(_) | Faults::Journal(_) => {
            (Vec::new(), None)
        }
    };
    let mut disks = Disks::new(vec![disk.work_dir.clone()]);
    let (mut happened, mut ambushes) = (0, trigger.map_or(0, |trigger| trigger.times));
    while !world.has_verified() {
        let (now, before) = (sim.elapsed(), world.history.last());
        machine::set_time(now);
        while let Some((_, fault)) = plan.get(happened).filter(|(at, _)| *at <= now) {
            world.history.note(fault);
            // Remembers the checksums that must still hold afterwards.
            check_storage(&disk, &mut disks)?;
            let lost = fault.inject_into(&mut sim, |machine| {
                world.history.power_lost();
                if machine == SERVER {
                    disk.metadata.lose_power(random.random());
                }
                disk::lose_power(&world.work_dir.join(machine), &mut random)
            });
            lost.map_err(|error| format!("a disk in memory: {error}"))?;
            check_storage(&disk, &mut disks)?;
            happened += 1;
        }
        let is_calm = happened == plan.len();
        let is_held = matches!(plan[..happened].last(), Some((_, Fault::Held(_))));
        world.is_ambushed.set(trigger.is_some() && is_held);
        if is_calm && (ambushes == 0 || world.has_worked()) {
            world.heal();
            ambushes = 0;
        }
        world.step(&mut sim)?;
        if let Some(trigger) = trigger.filter(|_| is_calm && ambushes > 0)
            && let Some(caller) =
                victim(world, trigger, before).filter(|_| random.random_bool(AMBUSHED))
        {
            plan.extend(trigger.plan(&caller, now, &mut random));
            ambushes -= 1;
        }
        if now > plan.last().map_or(Duration::ZERO, |(at, _)| *at) + ENDED {
            let running = world.history.running().join("\n    ");
            return Err(format!("these calls never return:\n    {running}"));
        }
    }
    drop(sim);
    allow_rollbacks(world, &plan);
    check_storage(&disk, &mut disks)?;
    let mut healthy = fault::healthy(&plan, &world.clients);
    healthy.extend(plan.is_empty().then(|| PATH_API.to_owned()));
    Ok(healthy)
}

fn check_storage(disk: &Disk, disks: &mut Disks) -> Result<(), String> {
    let referenced = storage::referenced(&disk.metadata);
    let lost = match &disk.bucket {
        Some(memory) => bucket::lost(memory, &referenced),
        None => disks.lost(&referenced),
    };
    lost.or_else(|| storage::miscounted(&disk.metadata)).map_or(Ok(()), Err)
}

/// The machine that has begun one of the ambushed calls since `before`.
fn victim(world: &World, trigger: &CallTrigger, before: u64) -> Option<String> {
    let mut calls = world.history.begun_after(before).into_iter();
    let call = calls.find(|call| trigger.calls.iter().any(|word| call.text.starts_with(word)))?;
    Some(call.machine)
}

/// Marks the changes that these faults are allowed to undo.
fn allow_rollbacks(world: &World, plan: &[(Duration, Fault)]) {
    fault::unreachable_periods(plan)
        .iter()
        .for_each(|(machine, when)| world.history.mark_uncertain(machine, *when));
}
