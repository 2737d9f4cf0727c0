//! Steps the state machines of a file and dispatches their effects (PROTOCOL 9.4).
//!
//! Every component reports events, and an effect such as a commit needs the components above it.
//! [`EffectHandler`] breaks this cycle. It is the only reference from a component back to the whole
//! content layer. An effect always runs in a task of its own, so dispatching one never waits.

use crate::client::Client;
use crate::content::file::table::FileTable;
use crate::content::file::{File, State};
use crate::content::remote::Remote;
use crate::handover::{Kind, Loss};
use crate::pending::queue::fences::current_stamp;
use dfs_core::inode_state::{Effect, Event};
use dfs_core::loss::{self, Authors};
use dfs_proto::convert;
use std::ops::Deref;
use std::sync::{Arc, Weak};

/// Delivers events to the state machines of files.
pub(crate) struct Dispatcher {
    client: Arc<Client>,
    files: Arc<FileTable>,
    remote: Arc<Remote>,
    /// Weak, because the handler owns the dispatcher.
    handler: Weak<dyn EffectHandler>,
}

/// Executes the effects of the write lease's state machine.
pub(crate) trait EffectHandler: Send + Sync {
    /// Starts a task that executes `effect`.
    fn spawn(self: Arc<Self>, file: Arc<File>, effect: Effect);
}

/// A component that a task uses. It keeps the whole content layer alive, so that the task's effects
/// are executed and the client's hooks stay attached.
pub(crate) struct Retained<T> {
    component: Arc<T>,
    _layer: Arc<dyn EffectHandler>,
}

impl<T> Deref for Retained<T> {
    type Target = Arc<T>;

    fn deref(&self) -> &Arc<T> {
        &self.component
    }
}

impl Dispatcher {
    pub(crate) fn new(
        client: &Arc<Client>,
        files: &Arc<FileTable>,
        remote: &Arc<Remote>,
        handler: Weak<dyn EffectHandler>,
    ) -> Arc<Dispatcher> {
        Arc::new(Dispatcher {
            client: Arc::clone(client),
            files: Arc::clone(files),
            remote: Arc::clone(remote),
            handler,
        })
    }

    /// A reference to `component` that a task can keep.
    pub(crate) fn retain<T>(&self, component: &Arc<T>) -> Retained<T> {
        Retained { component: Arc::clone(component), _layer: self.handler() }
    }

    fn handler(&self) -> Arc<dyn EffectHandler> {
        self.handler.upgrade().expect("every caller keeps the content layer alive")
    }

    /// Steps the state machine of a file's write lease and executes its effect.
    pub(crate) fn step(&self, file: &Arc<File>, event: Event) {
        self.step_locked(file, &mut file.lock(), event);
    }

    /// Like [`step`](Self::step), for a caller that holds the state lock.
    pub(crate) fn step_locked(&self, file: &Arc<File>, state: &mut State, event: Event) {
        let was_dirty = state.machine.is_dirty();
        let had_lock = state.machine.is_locked() && state.machine.writable().is_some();
        let effect = state.machine.step(self.client.clock.now(), event);
        if had_lock && state.machine.is_locked() && state.machine.writable().is_none() {
            // The rescue checks the base version of unsaved bytes.
            let version = (!was_dirty).then(|| state.view.working.version());
            state.losses.step(loss::Event::LeaseLost(version));
        }
        if effect == Some(Effect::SaveAside) {
            self.client.table().record_loss(Some(file.ino), Loss::Writes);
            state.lose();
        }
        self.share_staged(file, state);
        self.track_writers(file, state, event);
        if event == Event::Wrote {
            if !was_dirty {
                state.authors = Authors::default();
                state.losses.step(loss::Event::Clean);
            }
            current_stamp().into_iter().for_each(|stamp| state.authors.add(stamp));
            let earlier = was_dirty.then_some(state.origin);
            state.origin = self.client.pending.queue.origin(state.writer, earlier);
            if was_dirty {
                return;
            }
        }
        if state.machine.next_deadline().is_some() || state.machine.is_dirty() {
            self.files.watch(file.ino);
        }
        file.changed.notify_waiters();
        if let Some(effect) = effect {
            self.dispatch(file, effect);
        }
    }

    /// Counts a file as being written while it has a writer, or the unsaved data of a closed one.
    fn track_writers(&self, file: &File, state: &mut State, event: Event) {
        let writers = &self.client.session.outbox.writers;
        if !state.has_work() {
            state.unsaved_close = None;
        } else if matches!(event, Event::WriterClosed | Event::Rescued(_)) {
            state.unsaved_close = Some(writers.until_saved(file.ino, state.closing > 0));
        }
        match event {
            Event::WriterOpened => writers.open(file.ino),
            Event::WriterClosed => writers.close(file.ino),
            _ => {}
        }
    }

    /// Keeps the staged attributes in the handover table. An event follows each of their changes.
    fn share_staged(&self, file: &File, state: &mut State) {
        let (table, key) = (self.client.table(), Kind::Staged.of(file.ino.0));
        if table.is_enabled() && state.shared_staged != state.staged {
            state.shared_staged = state.staged;
            match state.staged.is_empty() {
                true => table.remove(key),
                false => table.put(key, || convert::set_attr_to(&state.staged)),
            }
        }
    }

    /// Executes an effect in the background. The caller handles `Request` itself.
    pub(crate) fn dispatch(&self, file: &Arc<File>, effect: Effect) {
        if let Effect::Disown(_, fence) = effect {
            self.files.mark_released(fence);
        }
        self.handler().spawn(Arc::clone(file), effect);
    }

    /// Steps the state machine of the read lease.
    pub(crate) fn step_reader(self: &Arc<Self>, file: &Arc<File>, event: Event) {
        let effect = file.lock().readers.step(self.client.clock.now(), event);
        if file.lock().readers.next_deadline().is_some() {
            self.files.watch(file.ino);
        }
        file.changed.notify_waiters();
        let (dispatcher, file) = (self.retain(self), Arc::clone(file));
        match effect {
            Some(Effect::Return) => {
                dfs_threads::spawn_on(&self.client.runtime, async move {
                    let held = file.lock().readers.committable();
                    if let Some(held) = held {
                        dispatcher.remote.release_grant(file.ino, held.grant, held.fence).await;
                    }
                    dispatcher.step_reader(&file, Event::Returned);
                });
            }
            Some(Effect::Disown(grant, fence)) => {
                dfs_threads::spawn_on(&self.client.runtime, async move {
                    dispatcher.remote.release_grant(file.ino, grant, fence).await
                });
            }
            // Nothing is ever unsaved under a read lease.
            _ => {}
        }
    }

    /// Runs the commits and lease releases of one file that are due.
    pub(crate) fn tick_file(self: &Arc<Self>, file: &Arc<File>) {
        if let Some(effect) = self.due_effect(file) {
            self.dispatch(file, effect);
        }
    }

    /// Like [`tick_file`](Self::tick_file), but the caller executes the write lease's effect.
    pub(crate) fn due_effect(self: &Arc<Self>, file: &Arc<File>) -> Option<Effect> {
        self.step_reader(file, Event::Tick);
        let mut state = file.lock();
        let effect = state.machine.step(self.client.clock.now(), Event::Tick);
        let watched = state.machine.next_deadline().is_some()
            || state.machine.is_dirty()
            || state.readers.next_deadline().is_some();
        drop(state);
        if !watched {
            self.files.unwatch(file.ino);
        }
        // A running commit also picks up the current dirty data.
        effect.filter(|effect| *effect != Effect::Commit || file.commit_queue.try_lock().is_ok())
    }

    /// A newer version was announced (row I11, I12).
    pub(crate) fn announce(&self, file: &Arc<File>, state: &mut State) {
        self.step_locked(file, state, Event::Moved);
    }

    /// Records a change of the data. Called under a lease.
    pub(crate) fn mark_written(&self, file: &Arc<File>, state: &mut State) {
        state.written_at = Some(self.client.session.server_time());
        // The time of this change is later than one set before.
        state.staged.mtime = None;
        self.step_locked(file, state, Event::Wrote);
    }

    /// An open handle needs a callback promise or a hold (PROTOCOL 3.6), so both are requested if
    /// there is no promise. A file that its lease kept on an old version advances now.
    pub(crate) fn keep_promise(&self, file: &Arc<File>) {
        match self.client.metadata.attr(file.ino) {
            Some(attr) if file.is_current(&attr) => {}
            Some(_) => self.dispatch(file, Effect::Advance),
            None => {
                self.client.open_hold(file.ino);
                self.dispatch(file, Effect::Advance);
            }
        }
    }
}
