//! A server and two mounts that do one job at a time, so that a fault can follow any call.

use super::model::{Call, DIR, Data, Node, Path, SYMLINK, Tree, is_file};
use crate::fault::{self, Fault};
use crate::kernel::{Kernel, Outcome};
use crate::machine;
use crate::server::{self, Disk, SERVER};
use crate::world::{self, ENDED, World};
use dfs_client::recovered::RecoveryArea;
use dfs_client::vfs::OpenFlags;
use dfs_core::name::Name;
use dfs_core::{Code, Ino};
use rand::RngExt;
use rand::rngs::StdRng;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use turmoil::Sim;

pub type Result<T> = std::result::Result<T, String>;
type Job = Box<dyn FnOnce(Arc<Kernel>) -> Pin<Box<dyn Future<Output = ()>>>>;
/// Receives the result of a job.
pub type LiveProcesses<T> = Rc<RefCell<Option<T>>>;

/// The next job of a machine, which starts once it has mounted.
#[derive(Default)]
struct Inbox {
    job: RefCell<Option<Job>>,
    arrived: Notify,
}

pub struct Machines<'a> {
    pub world: Rc<World>,
    sim: Sim<'a>,
    inboxes: BTreeMap<String, Rc<Inbox>>,
}

async fn work(name: String, world: Rc<World>, inbox: Rc<Inbox>) -> turmoil::Result {
    let kernel = world::mount(&name, &world).await?;
    loop {
        match inbox.job.take() {
            Some(job) => job(kernel.clone()).await,
            None => inbox.arrived.notified().await,
        }
    }
}

impl Machines<'_> {
    pub fn start(world: &Rc<World>, random: &mut StdRng) -> Self {
        let latency = Duration::from_millis(random.random_range(2..fault::LATENCY_MAX_MS));
        let mut sim = world::network(world.seed, latency).build();
        let work_dir = world.work_dir.join(SERVER);
        let disk = Arc::new(Disk { metadata: Arc::default(), work_dir, drift: 0, bucket: None });
        let running = world.running.clone();
        sim.host(SERVER, move || server::run(disk.clone(), running.clone()));
        let inboxes: BTreeMap<_, Rc<Inbox>> =
            world.clients.iter().map(|name| (name.clone(), Rc::default())).collect();
        for (name, inbox) in inboxes.clone() {
            let world = world.clone();
            sim.host(name.clone(), move || work(name.clone(), world.clone(), inbox.clone()));
        }
        Machines { world: world.clone(), sim, inboxes }
    }

    pub fn inject(&mut self, fault: Fault) {
        self.world.history.note(&fault);
        let Ok(()) = fault.inject_into(&mut self.sim, |_| Ok::<_, std::convert::Infallible>(()));
    }

    /// Lets time pass until `is_done`, or for `longest`. Returns whether it is done.
    pub fn wait(&mut self, longest: Duration, is_done: impl Fn() -> bool) -> Result<bool> {
        let end = self.sim.elapsed() + longest;
        while !is_done() && self.sim.elapsed() < end {
            machine::set_time(self.sim.elapsed());
            self.world.step(&mut self.sim)?;
        }
        Ok(is_done())
    }

    pub fn pause(&mut self, time: Duration) -> Result<()> {
        self.wait(time, || false).map(drop)
    }

    /// Starts a job on a machine.
    pub fn begin<T: 'static>(
        &self,
        machine: &str,
        job: impl AsyncFnOnce(Arc<Kernel>) -> T + 'static,
    ) -> LiveProcesses<T> {
        let (running, inbox) = (LiveProcesses::default(), &self.inboxes[machine]);
        let result = running.clone();
        inbox.job.replace(Some(Box::new(|kernel| {
            Box::pin(async move { _ = result.replace(Some(job(kernel).await)) })
        })));
        inbox.arrived.notify_one();
        running
    }

    pub fn finish<T>(&mut self, running: &LiveProcesses<T>) -> Result<T> {
        self.wait(ENDED, || running.borrow().is_some())?;
        running.take().ok_or_else(|| "a call never returns".to_owned())
    }

    /// Starts a call in the directory `dir`.
    pub fn call(&self, machine: &str, dir: Ino, call: Call) -> LiveProcesses<Outcome<()>> {
        let (history, name) = (self.world.history.clone(), machine.to_owned());
        self.begin(machine, async move |kernel| {
            history.note(format_args!("{name}: {call:?}"));
            let outcome = execute(&kernel, dir, call).await;
            history.note(format_args!("{name}: {outcome:?}"));
            outcome
        })
    }

    /// Creates a directory in the root, durably.
    pub fn make_dir(&mut self, machine: &str, text: String) -> Result<Ino> {
        let running = self.begin(machine, async move |kernel| {
            let dir = kernel.mkdir(kernel.vfs().root(), &name(&text)).await?;
            kernel.fsync_dir(dir).await.map(|()| dir)
        });
        self.finish(&running)?.map_err(|code| format!("cannot create a directory: {code:?}"))
    }

    /// Returns the result of syncfs(2), after which the mount must have nothing left to save.
    pub fn settle(&mut self, machine: &str) -> Result<Outcome<()>> {
        let running = self.begin(machine, async |kernel| {
            let synced = kernel.vfs().syncfs().await.map_err(|error| error.code);
            (synced, kernel.vfs().unsaved())
        });
        match self.finish(&running)? {
            (synced, unsaved) if unsaved.is_empty() => Ok(synced),
            (synced, unsaved) => Err(format!("syncfs gives {synced:?} and leaves {unsaved:?}")),
        }
    }

    /// Reads everything below `dir`.
    pub fn tree(&mut self, machine: &str, dir: Ino) -> Result<Tree> {
        let running = self.begin(machine, async move |kernel| {
            let mut tree = list(&kernel, dir, "").await?;
            if tree.contains_key(DIR) {
                let below = kernel.stat(dir, &name(DIR)).await?.ino;
                tree.extend(list(&kernel, below, "dir/").await?);
            }
            Ok(tree)
        });
        self.finish(&running)?.map_err(|code: Code| format!("cannot read the tree: {code:?}"))
    }

    /// Takes the complete writes out of the recovery area of a machine.
    pub fn take_recovered(&self, machine: &str) -> Result<BTreeSet<Data>> {
        let area =
            RecoveryArea::of(&world::config(machine, &self.world).cache_dir.join("recovered"));
        let mut found = BTreeSet::new();
        for entry in area.list().map_err(|error| error.to_string())? {
            let bytes = std::fs::read(area.data_path(&entry.name)).map_err(|e| e.to_string())?;
            let data = Data::parse(&bytes);
            self.world.history.note(format_args!("recovered {data:?}: {}", entry.meta.reason));
            found.extend(data);
            area.remove(&entry.name).map_err(|error| error.to_string())?;
        }
        Ok(found)
    }
}

fn name(text: &str) -> Name {
    Name::new(text.as_bytes()).expect("a plain name")
}

async fn resolve(kernel: &Kernel, dir: Ino, path: Path) -> Outcome<(Ino, Name)> {
    Ok(match path.split_once('/') {
        Some((parent, last)) => (kernel.stat(dir, &name(parent)).await?.ino, name(last)),
        None => (dir, name(path)),
    })
}

async fn execute(kernel: &Arc<Kernel>, dir: Ino, call: Call) -> Outcome<()> {
    match call {
        Call::Write(path, data) => {
            let (dir, name) = resolve(kernel, dir, path).await?;
            let flags = OpenFlags { write: true, truncate: true, ..OpenFlags::default() };
            let open = kernel.create(dir, &name, flags).await?;
            // Every other file is written as by a shell redirection.
            let is_redirected = data.tag.is_multiple_of(2);
            let first = if is_redirected { kernel.close_duplicate(&open).await } else { Ok(()) };
            let written = kernel.write(&open, &data.bytes()).await;
            first.and(written).and(kernel.close(open).await)
        }
        Call::Unlink(path) => {
            let (dir, name) = resolve(kernel, dir, path).await?;
            kernel.unlink(dir, &name).await
        }
        Call::Rename(from, to) | Call::Link(from, to) => {
            let (from, to) = (resolve(kernel, dir, from).await?, resolve(kernel, dir, to).await?);
            match call {
                Call::Link(..) => kernel.link(from.0, &from.1, &to.1).await.map(drop),
                _ => kernel.rename((from.0, &from.1), (to.0, &to.1)).await,
            }
        }
        Call::Chmod(path, mode) => {
            let (dir, name) = resolve(kernel, dir, path).await?;
            kernel.chmod(kernel.stat(dir, &name).await?.ino, mode).await
        }
        Call::Symlink => kernel.symlink(dir, &name(SYMLINK)).await.map(drop),
        Call::Mkdir => kernel.mkdir(dir, &name(DIR)).await.map(drop),
        Call::Rmdir => kernel.rmdir(dir, &name(DIR)).await.map(drop),
    }
}

/// The entries of one directory. A mixture of writes fails with `Io`.
async fn list(kernel: &Arc<Kernel>, dir: Ino, prefix: &str) -> Outcome<Tree> {
    let mut tree = Tree::new();
    for entry in kernel.list(dir).await?.into_keys().filter(|entry| !entry.starts_with('.')) {
        let stat = kernel.stat(dir, &name(&entry)).await?;
        let mut node = Node { mode: stat.mode, links: 0, data: Data::EMPTY };
        if is_file(&entry) {
            let flags = OpenFlags { read: true, ..OpenFlags::default() };
            let open = kernel.open(dir, &name(&entry), flags).await?;
            let bytes = kernel.read(&open).await?;
            kernel.close(open).await?;
            (node.links, node.data) = (stat.links, Data::parse(&bytes).ok_or(Code::Io)?);
        }
        tree.insert(format!("{prefix}{entry}"), node);
    }
    Ok(tree)
}
