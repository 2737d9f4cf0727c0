//! Simulations of the operation journal, with the default mount options.
//!
//! A seed gives one program. Each round runs it in a new directory and stops it after another of its
//! calls, with the link down for the last few. A second client then checks the result:
//!
//! * Without a conflict, the tree is exactly that of the calls that returned.
//! * With conflicts, the bytes of every successful close are on the server or in the recovery area,
//!   unless a program replaced or removed them. A refused write cancels the removals that follow it.

mod holders;
mod machines;
mod model;

use crate::fault::Fault;
use crate::kernel::Outcome;
use crate::machine;
use crate::scenario::Interruption;
use crate::server::SERVER;
use crate::world::World;
use dfs_core::Ino;
use machines::{LiveProcesses, Machines, Result};
use model::{Call, Data, Model, Tree, data_of, is_file};
use rand::RngExt;
use rand::rngs::StdRng;
use std::rc::Rc;
use std::time::Duration;

const WRITER: &str = "client1";
const OTHER: &str = "client2";
/// The most calls that are made while the link is down.
const UNSENT_MAX: usize = 6;
/// The rounds of a simulation with partitions, each of which outlasts a lease.
const PARTITIONS: usize = 2;
/// A call that takes this long while the link is down waits for the server.
const BLOCKED: Duration = Duration::from_millis(60);
/// Longer than a session, and than a grace period.
const PARTITION: Duration = Duration::from_secs(20);

/// One run of the program.
struct Round<'a, 'sim> {
    machines: &'a mut Machines<'sim>,
    random: &'a mut StdRng,
    dir: Ino,
    /// The calls that have succeeded.
    done: Vec<Call>,
    /// A call that has not returned, or that failed because of a conflict.
    doubtful: Option<Call>,
    running: Option<LiveProcesses<Outcome<()>>>,
}

/// Runs the simulation.
pub fn run(world: &Rc<World>, interruption: Interruption, mut random: StdRng) -> Result<()> {
    if interruption == Interruption::LostLocks {
        return holders::run(world, random);
    }
    let mut machines = Machines::start(world, &mut random);
    let (first, program) =
        (model::prologue().len(), model::program(&mut random, world.scenario.calls));
    let mut ends: Vec<usize> = (first + 1..=program.len()).collect();
    while interruption != Interruption::Kills && ends.len() > PARTITIONS {
        ends.remove(random.random_range(0..ends.len()));
    }
    for end in ends {
        world.history.note(format_args!("round with {end} calls"));
        let dir = machines.make_dir(WRITER, format!("round{end}"))?;
        let down_from = end.saturating_sub(random.random_range(1..=UNSENT_MAX)).max(first);
        let (machines, random) = (&mut machines, &mut random);
        let mut round =
            Round { machines, random, dir, done: Vec::new(), doubtful: None, running: None };
        round.make_calls(&program[..down_from], Duration::from_secs(30))?;
        match interruption {
            Interruption::Kills => round.kill(&program[down_from..end])?,
            _ => round.partition(&program[down_from..end], interruption)?,
        }
    }
    Ok(())
}

impl Round<'_, '_> {
    /// Makes calls until one takes longer than `patience`.
    fn make_calls(&mut self, calls: &[Call], patience: Duration) -> Result<()> {
        for call in calls {
            let running = self.machines.call(WRITER, self.dir, *call);
            if !self.machines.wait(patience, || running.borrow().is_some())? {
                (self.doubtful, self.running) = (Some(*call), Some(running));
                break;
            }
            self.machines.finish(&running)?.map_err(|code| format!("{call:?} fails: {code:?}"))?;
            self.done.push(*call);
        }
        Ok(())
    }

    /// Waits for the call that was blocked, if its machine has survived. Returns its result.
    fn finish_blocked(&mut self) -> Result<Outcome<()>> {
        self.running.take().map_or(Ok(Ok(())), |running| self.machines.finish(&running))
    }

    fn kill_writer(&mut self) {
        self.machines.inject(Fault::Killed(WRITER.into()));
        self.running = None;
    }

    /// Kills the daemon, the server or both, while requests or replies of `calls` are in flight.
    fn kill(&mut self, calls: &[Call]) -> Result<()> {
        let writer = || WRITER.to_owned();
        let (kills_writer, kills_server) =
            [(true, false), (false, true), (true, true)][self.random.random_range(0..3)];
        // A surviving daemon would notice lost packets only after a timeout.
        let (down, up) = match self.random.random_range(0..if kills_writer { 4 } else { 2 }) {
            0 => (None, None),
            1 => (Some(Fault::Held(writer())), Some(Fault::Released(writer()))),
            2 => (Some(Fault::Cut(writer())), Some(Fault::Reconnected(writer()))),
            _ => (Some(Fault::InboundCut(writer())), Some(Fault::Reconnected(writer()))),
        };
        down.into_iter().for_each(|fault| self.machines.inject(fault));
        self.make_calls(calls, BLOCKED)?;
        self.machines.pause(Duration::from_millis(self.random.random_range(0..20)))?;
        if kills_writer {
            self.kill_writer();
        }
        if kills_server {
            self.machines.inject(Fault::Killed(SERVER.into()));
            self.machines.inject(Fault::Started(SERVER.into()));
        }
        up.into_iter().for_each(|fault| self.machines.inject(fault));
        if kills_writer {
            self.restart_writer()?;
        }
        self.check_exact()
    }

    /// Starts the daemon, and sometimes kills it again while it replays the journal.
    fn restart_writer(&mut self) -> Result<()> {
        self.machines.inject(Fault::Started(WRITER.into()));
        if self.random.random_bool(0.3) {
            self.machines.pause(Duration::from_millis(self.random.random_range(0..200)))?;
            self.kill_writer();
            self.machines.inject(Fault::Started(WRITER.into()));
        }
        Ok(())
    }

    /// Cuts the writer off until its session has lapsed, while `calls` are unconfirmed.
    fn partition(&mut self, calls: &[Call], interruption: Interruption) -> Result<()> {
        let has_conflicts = interruption == Interruption::Conflicts;
        self.machines.inject(match !has_conflicts && self.random.random_bool(0.3) {
            true => Fault::InboundCut(WRITER.into()),
            false => Fault::Cut(WRITER.into()),
        });
        self.make_calls(calls, BLOCKED)?;
        let kills_writer = self.random.random_bool(0.3);
        if kills_writer {
            self.kill_writer();
        }
        if self.random.random_bool(0.3) {
            self.machines.inject(Fault::Killed(SERVER.into()));
            self.machines.inject(Fault::Started(SERVER.into()));
        }
        if self.random.random_bool(0.3) {
            self.machines.world.history.note("the clocks are set back");
            machine::set_clocks_back(Duration::from_secs(3600));
        }
        self.machines.pause(PARTITION)?;
        let theirs = if has_conflicts { Some(self.interfere(calls)?) } else { None };
        self.machines.inject(Fault::Reconnected(WRITER.into()));
        if kills_writer {
            self.restart_writer()?;
        }
        match theirs {
            Some((before, after)) => self.check_nothing_lost(&before, &after),
            None => self.check_exact(),
        }
    }

    /// Lets the other client write some of the names that `calls` use. Returns the tree before and
    /// after that.
    fn interfere(&mut self, calls: &[Call]) -> Result<(Tree, Tree)> {
        let before = self.machines.tree(OTHER, self.dir)?;
        for (tag, call) in (1000..).zip(calls) {
            let theirs = match *call {
                _ if self.random.random_bool(0.4) => continue,
                Call::Write(path, _)
                | Call::Unlink(path)
                | Call::Rename(_, path)
                | Call::Link(_, path)
                    if is_file(path) =>
                {
                    Call::Write(path, Data { tag, len: 32 })
                }
                Call::Rmdir => Call::Write("dir/a", Data { tag, len: 32 }),
                other => other,
            };
            let running = self.machines.call(OTHER, self.dir, theirs);
            // It fails if it needs a name that only the writer has.
            let _ = self.machines.finish(&running)?;
        }
        self.machines.settle(OTHER)?.map_err(|code| format!("the other client fails: {code:?}"))?;
        Ok((before, self.machines.tree(OTHER, self.dir)?))
    }

    /// Checks that the calls have taken effect exactly once.
    fn check_exact(&mut self) -> Result<()> {
        if self.running.is_some() {
            self.finish_blocked()?.map_err(|code| format!("the last call fails: {code:?}"))?;
            self.done.extend(self.doubtful.take());
        }
        self.machines.settle(WRITER)?.map_err(|code| format!("a change is refused: {code:?}"))?;
        let found = self.machines.tree(OTHER, self.dir)?;
        if let Some(data) = self.machines.take_recovered(WRITER)?.first() {
            return Err(format!("{data:?} is in the recovery area without a conflict"));
        }
        let opened = self.doubtful.and_then(|call| match call {
            Call::Write(path, _) => Some(Call::Write(path, Data::EMPTY)),
            _ => None,
        });
        let with =
            |last: Option<Call>| Model::after(&[&self.done, last.as_slice()].concat()).tree();
        match [None, opened, self.doubtful].map(with).contains(&found) {
            true => Ok(()),
            false => Err(format!("expected {:#?}, found {found:#?}", with(None))),
        }
    }

    /// Checks that no data is lost after the other client has changed `before` to `after`.
    fn check_nothing_lost(&mut self, before: &Tree, after: &Tree) -> Result<()> {
        let (old, new) = (data_of(before), data_of(after));
        let (written, destroyed) = (&new - &old, &old - &new);
        // Both may report the conflict.
        let _ = (self.finish_blocked()?, self.machines.settle(WRITER)?);
        let on_server = data_of(&self.machines.tree(OTHER, self.dir)?);
        let recovered = self.machines.take_recovered(WRITER)?;
        let own = Model::after(&self.done).tree();
        let mut needed = &data_of(&own) | &written;
        let is_refused =
            |call: &Call| matches!(call, Call::Write(_, data) if recovered.contains(data));
        if let Some(refused) = self.done.iter().position(is_refused) {
            needed.extend(data_of(&Model::after(&self.done[..=refused]).tree()));
        }
        // The last call had not returned, so it may count as later than the other client's.
        if let Some(target) = self.doubtful.and_then(Call::target) {
            let replaced = [&own, after].map(|tree| tree.get(target).map(|node| node.data));
            needed.retain(|data| !replaced.contains(&Some(*data)));
        }
        let kept = &(&on_server | &recovered) | &destroyed;
        match needed.difference(&kept).next() {
            None => Ok(()),
            Some(lost) => {
                Err(format!("{lost:?} is neither on the server nor in the recovery area"))
            }
        }
    }
}
