//! One simulation from its seed to the verdict.

use crate::cluster::{self, Coordinator};
use crate::scenario::{Faults, Scenario};
use crate::server::SERVER;
use crate::world::World;
use crate::{Failure, journal, machine, network, single, sync};
use dfs_client::config::Dialer;
use rand::SeedableRng;
use rand::rngs::StdRng;
use std::rc::Rc;
use std::sync::Arc;

/// Runs the simulation of a seed, and returns its event log.
pub fn run(seed: u64) -> Result<Vec<String>, Failure> {
    // Do this before seeding: a name collision would consume simulated random numbers.
    let directory = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir());
    let directory = directory.expect("a folder for the disks");
    machine::simulate(seed);
    let (scenario, coordinator) = (Scenario::of(seed), Coordinator::default());
    scenario.flaws.install();
    let server = match scenario.faults {
        Faults::Cluster(_) => cluster::dialer(&coordinator),
        _ => Dialer(Arc::new(|| network::dial(&network::address(SERVER)))),
    };
    let mut random = StdRng::seed_from_u64(seed);
    if let Faults::Sync(editing) = scenario.faults {
        return sync::run(seed, editing, directory.path(), server, random);
    }
    let world = Rc::new(World::new(seed, &mut random, directory.path(), server));
    world.history.note(format_args!("scenario {}", scenario.name));
    let healthy = match scenario.faults {
        Faults::Journal(interruption) => {
            let checked = journal::run(&world, interruption, random);
            return checked.map(|()| world.history.log()).map_err(|text| world.failure(text));
        }
        Faults::Cluster(trouble) => cluster::run(&world, coordinator, trouble, random),
        _ => single::run(&world, random),
    };
    let healthy = healthy.map_err(|text| world.failure(text))?;
    let at_the_end = || world.history.failed(&world.clients, world.final_line.get()?);
    if let Some(failed) = world.history.failed(&healthy, 0).or_else(at_the_end) {
        return Err(world.failure(format!("an error without a cause: {failed}")));
    }
    match world.history.first_violation() {
        Some(first_violation) => Err(Failure {
            text: first_violation.text,
            events: first_violation.lines,
            all: world.history.log(),
        }),
        None => Ok(world.history.log()),
    }
}
