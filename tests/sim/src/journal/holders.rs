//! A program holds an exclusive lock and writes other files. It is cut off or killed after one of
//! its calls, and another client takes the lock and does the same work.
//!
//! From then on, nothing that the former holder has done or still does may change the directory.

use super::machines::{Machines, Result};
use super::{BLOCKED, OTHER, WRITER};
use crate::fault::Fault;
use crate::kernel::{Kernel, Open, Outcome};
use crate::world::{ENDED, World};
use dfs_client::vfs::OpenFlags;
use dfs_core::Ino;
use dfs_core::lock::Kind;
use dfs_core::name::Name;
use rand::RngExt;
use rand::rngs::StdRng;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use tokio::sync::watch;

/// The rounds of a simulation, each of which outlasts a lease.
const ROUNDS: usize = 3;
/// The most calls that begin while the link is down.
const UNSENT_MAX: usize = 5;
/// The simulation has no processes, so programs are told apart by their users.
const HOLDER: u32 = 0;
const EDITOR: u32 = 1;
const PAGE: usize = 512;
const UNTIL_FINISHED: std::time::Duration = std::time::Duration::from_secs(6);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    Lock(&'static str),
    Open(&'static str),
    Write(&'static str),
    Sync(&'static str),
    Close(&'static str),
    Rename(&'static str, &'static str),
    Unlink(&'static str),
    Mkdir(&'static str),
}

use Step::{Close, Lock, Mkdir, Rename, Sync, Unlink, Write};

/// As SQLite with a rollback journal.
const TRANSACTION: &[Step] = &[
    Lock("db"),
    Step::Open("db-journal"),
    Write("db-journal"),
    Sync("db-journal"),
    Write("db"),
    Sync("db"),
    Close("db-journal"),
    Unlink("db-journal"),
    Close("db"),
];

/// As LevelDB. Only this holder creates `table` and `done`, so the server sees no conflict in them.
const LOCK_FILE: &[Step] = &[
    Lock("LOCK"),
    Step::Open("log"),
    Write("log"),
    Step::Open("table"),
    Write("table"),
    Close("table"),
    Step::Open("state.new"),
    Write("state.new"),
    Close("state.new"),
    Rename("state.new", "state"),
    Close("log"),
    Unlink("log"),
    Mkdir("done"),
    Close("LOCK"),
];

/// The work of the next holder under that lock.
const NEXT_STATE: &[Step] = &[
    Lock("LOCK"),
    Step::Open("state.new"),
    Write("state.new"),
    Sync("state.new"),
    Close("state.new"),
    Rename("state.new", "state"),
    Close("LOCK"),
];

const EDIT: &[Step] = &[Step::Open("notes"), Write("notes"), Sync("notes"), Close("notes")];

/// One run of a program.
#[derive(Clone)]
struct Run {
    steps: &'static [Step],
    dir: Ino,
    uid: u32,
    kind: Kind,
    /// The byte that it writes.
    byte: u8,
    /// The number of steps that it may begin.
    allowed: Rc<watch::Sender<usize>>,
    done: Rc<Cell<usize>>,
}

fn name(text: &str) -> Name {
    Name::new(text.as_bytes()).expect("a plain name")
}

impl Run {
    fn of(&self, steps: &'static [Step], uid: u32, byte: u8) -> Run {
        let allowed = Rc::new(watch::Sender::new(steps.len()));
        Run { steps, uid, byte, allowed, done: Rc::default(), ..self.clone() }
    }

    /// Ignores errors, as a careless program does. Returns the first one.
    async fn execute(self, kernel: Arc<Kernel>) -> Outcome<()> {
        let (mut files, mut outcome) = (BTreeMap::new(), Ok(()));
        for (index, step) in self.steps.iter().enumerate() {
            let _ = self.allowed.subscribe().wait_for(|allowed| index < *allowed).await;
            let call = kernel.vfs().call_start().of_thread(self.uid, 0);
            outcome =
                outcome.and(call.scope(Box::pin(self.step(&kernel, &mut files, *step))).await);
            self.done.set(index + 1);
        }
        outcome
    }

    async fn step(
        &self,
        kernel: &Arc<Kernel>,
        files: &mut BTreeMap<&'static str, Open>,
        step: Step,
    ) -> Outcome<()> {
        let (dir, flags) = (self.dir, OpenFlags { write: true, ..OpenFlags::default() });
        match step {
            Lock(file) | Step::Open(file) => {
                let mut open = kernel.create(dir, &name(file), flags).await?;
                if step == Lock(file) {
                    kernel.lock(&mut open, self.kind, 1).await?;
                    kernel.record_holder(&open);
                }
                files.insert(file, open);
                Ok(())
            }
            Write(file) | Sync(file) | Close(file) if !files.contains_key(file) => Ok(()),
            Write(file) => kernel.write(&files[file], &[self.byte; PAGE]).await,
            Sync(file) => kernel.fsync(&files[file]).await,
            Close(file) => kernel.close(files.remove(file).expect("it is open")).await,
            Rename(from, to) => kernel.rename((dir, &name(from)), (dir, &name(to))).await,
            Unlink(file) => kernel.unlink(dir, &name(file)).await,
            Mkdir(new) => kernel.mkdir(dir, &name(new)).await.map(drop),
        }
    }

    fn complete(self, machines: &mut Machines<'_>, machine: &str) -> Result<()> {
        let running = machines.begin(machine, async move |kernel| self.execute(kernel).await);
        machines.finish(&running)?.map_err(|code| format!("{machine} fails: {code:?}"))
    }
}

/// The names in a directory, each with the first byte of its file.
fn contents(machines: &mut Machines<'_>, dir: Ino) -> Result<BTreeMap<String, Option<u8>>> {
    let running = machines.begin(OTHER, async move |kernel| -> Outcome<_> {
        let mut found = BTreeMap::new();
        for entry in kernel.list(dir).await?.into_keys().filter(|it| !it.starts_with('.')) {
            let (flags, mut first) = (OpenFlags { read: true, ..OpenFlags::default() }, None);
            if entry != "done" {
                let open = kernel.open(dir, &name(&entry), flags).await?;
                first = kernel.read(&open).await?.first().copied();
                kernel.close(open).await?;
            }
            found.insert(entry, first);
        }
        Ok(found)
    });
    machines.finish(&running)?.map_err(|code| format!("cannot read the directory: {code:?}"))
}

/// Runs the simulation.
pub(super) fn run(world: &Rc<World>, mut random: StdRng) -> Result<()> {
    let mut machines = Machines::start(world, &mut random);
    for number in 0..ROUNDS {
        let dir = machines.make_dir(WRITER, format!("round{number}"))?;
        // The next holder could add no name to an unfinished directory.
        machines.wait(UNTIL_FINISHED, || false)?;
        round(&mut machines, &mut random, dir)?;
    }
    Ok(())
}

fn round(machines: &mut Machines<'_>, random: &mut StdRng, dir: Ino) -> Result<()> {
    let (steps, next_steps) =
        if random.random_bool(0.3) { (TRANSACTION, TRANSACTION) } else { (LOCK_FILE, NEXT_STATE) };
    let kind = if random.random_bool(0.5) { Kind::Process } else { Kind::Flock };
    let (connected, is_killed) = (random.random_range(1..steps.len()), random.random_bool(0.4));
    let begun = steps.len().min(connected + random.random_range(0..=UNSENT_MAX));
    let (allowed, done) = (Rc::new(watch::Sender::new(connected)), Rc::default());
    let former = Run { steps, dir, uid: HOLDER, kind, byte: 1, allowed, done };
    let (cut, last) = (steps[connected - 1], steps[begun - 1]);
    machines.world.history.note(format_args!("{kind:?}: cut after {cut:?}, goes on to {last:?}"));
    let program = former.clone();
    let running = machines.begin(WRITER, async move |kernel| program.execute(kernel).await);
    machines.wait(ENDED, || former.done.get() == connected)?;
    machines.inject(Fault::Cut(WRITER.into()));
    former.allowed.send_replace(begun);
    machines.wait(BLOCKED, || former.done.get() == begun)?;
    if is_killed {
        machines.inject(Fault::Killed(WRITER.into()));
    }
    former.of(next_steps, HOLDER, 2).complete(machines, OTHER)?;
    let mut expected = contents(machines, dir)?;
    machines.inject(Fault::Reconnected(WRITER.into()));
    if is_killed {
        machines.inject(Fault::Started(WRITER.into()));
    } else {
        let has_changes_left = former.done.get() < steps.len() - 1;
        former.allowed.send_replace(steps.len());
        if machines.finish(&running)?.is_ok() && has_changes_left {
            return Err("the former holder gets no error".to_owned());
        }
    }
    // It may report the changes that were undone.
    let _ = machines.settle(WRITER)?;
    former.of(EDIT, EDITOR, 3).complete(machines, WRITER)?;
    expected.insert("notes".to_owned(), Some(3));
    match contents(machines, dir)? {
        found if found == expected => Ok(()),
        found => Err(format!("the next holder has left {expected:?}, found {found:?}")),
    }
}
