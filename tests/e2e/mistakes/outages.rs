//! Cells in which a dependency is unavailable. All other processes must recover by themselves.

use super::cells::{Dependency, Layout, Outage};
use super::deployment::{ATTEMPT, CYCLES, DEADLINE, Deployment, pause};
use super::ledger::{Ledger, ReadOutcome};
use super::states::collect;
use dfs_tests::process::Process;
use dfs_tests::world::World;
use dfs_tests::{sizes, wait};
use nix::sys::signal::Signal::{SIGCONT, SIGKILL, SIGSTOP, SIGTERM};
use std::path::Path;
use std::time::Duration;

/// Runs one cell and describes how dfs reacted.
pub fn run(w: &World, dir: &Path, layout: Layout, service: Dependency, outage: Outage) -> String {
    let mut deployment = Deployment::new(w, dir, layout);
    let mut ledger = Ledger::new("ours", w.random(1));
    deployment.start();
    ledger.write_first_generation(&deployment);
    ledger.write_second_generation(&deployment);
    let mut outcome = "recovered".to_owned();
    match outage {
        Outage::Restarted => {
            kill(&mut deployment, service);
            restart(&mut deployment, service);
        }
        Outage::Slow => slowly(process(&deployment, service), || {
            use_impaired(&deployment, &mut ledger);
        }),
        Outage::DownAtStart | Outage::DownForLong => {
            if outage == Outage::DownAtStart {
                deployment.end(SIGTERM);
                kill(&mut deployment, service);
                let others = deployment.nodes.iter_mut().enumerate();
                let others = others.filter(|(index, _)| Some(*index) != node(service));
                others.for_each(|(_, node)| node.spawn(w));
            } else {
                kill(&mut deployment, service);
                pause(sizes::long_outage());
            }
            if !use_impaired(&deployment, &mut ledger) {
                let problem = wait::until(DEADLINE, "dfs reports the outage", || {
                    pause(CYCLES / 4);
                    deployment.reported_problem()
                });
                outcome = format!("reported: {problem}");
            }
            restart(&mut deployment, service);
        }
    }
    deployment.until_serving();
    ledger.verify(&deployment, "after the outage");
    ledger.write(&deployment, "afterwards", 200_000);
    collect(&deployment);
    ledger.verify(&deployment, "after the next collection");
    assert_eq!(deployment.refusal(), None, "a process did not outlast the outage");
    deployment.end(SIGTERM);
    outcome
}

/// Writes, collects and reads. Returns whether all files were readable.
fn use_impaired(deployment: &Deployment<'_>, ledger: &mut Ledger) -> bool {
    ledger.try_write(deployment, "meanwhile", true);
    collect(deployment);
    let deviations = ledger.deviations(deployment, ATTEMPT);
    let is_outdated = deviations.iter().any(|(_, reading)| *reading == ReadOutcome::Outdated);
    assert!(!is_outdated, "during the outage: {deviations:#?}");
    deviations.is_empty()
}

fn node(service: Dependency) -> Option<usize> {
    [Dependency::NameServer, Dependency::FileStore].iter().position(|node| *node == service)
}

fn kill(deployment: &mut Deployment<'_>, service: Dependency) {
    match (node(service), service) {
        (Some(index), _) => deployment.nodes[index].end(SIGKILL),
        (None, Dependency::ZooKeeper) => deployment.zookeeper.as_mut().unwrap().kill(),
        (None, _) => deployment.postgresql.as_mut().unwrap().kill(),
    }
}

fn restart(deployment: &mut Deployment<'_>, service: Dependency) {
    match (node(service), service) {
        (Some(index), _) => deployment.nodes[index].spawn(deployment.w),
        (None, Dependency::ZooKeeper) => deployment.zookeeper.as_mut().unwrap().restart(),
        (None, _) => deployment.postgresql.as_mut().unwrap().restart(),
    }
}

fn process(deployment: &Deployment<'_>, service: Dependency) -> Process {
    let process = match (node(service), service) {
        (Some(index), _) => deployment.nodes[index].process(),
        (None, Dependency::ZooKeeper) => {
            Process::running(deployment.zookeeper.as_ref().unwrap().pid() as i32)
        }
        (None, _) => Process::running(deployment.postgresql.as_ref().unwrap().pid() as i32),
    };
    process.expect("the dependency runs")
}

/// Runs `action` while a process and its children are stopped for nine tenths of each second.
fn slowly(process: Process, action: impl FnOnce() + Send) {
    std::thread::scope(|scope| {
        let action = scope.spawn(action);
        while !action.is_finished() {
            let processes = [vec![process], process.children()].concat();
            for (signal, millis) in [(SIGSTOP, 900), (SIGCONT, 100)] {
                processes.iter().for_each(|process| process.signal(signal));
                pause(Duration::from_millis(millis));
            }
        }
    });
}
