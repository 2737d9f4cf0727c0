//! Deferred creates: files created locally and sent to the server later
//! (`docs/internals/design/delegated-directories.md`).

use crate::content::Content;
use crate::content::file::File;
use crate::content::remote::system;
use crate::metadata::Key;
use crate::pending::creates::{PendingCreate, ReservedInode, TELL_WITHIN, is_final};
use crate::transport::Sent;
use crate::types::{OpenFlags, Opened};
use dfs_core::access::Credentials;
use dfs_core::attr::{Attr, Kind, NewMode};
use dfs_core::birth;
use dfs_core::inode_state::{Event, Held};
use dfs_core::limits::{LEASE_HOLD_MIN, RESERVED_AT_ONCE};
use dfs_core::name::Name;
use dfs_core::{Code, Fence, FsError, GrantId, Ino, Result};
use dfs_proto::v1;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::task::JoinHandle;

/// Delay before a refused create is retried.
const RETRY: Duration = Duration::from_secs(1);

impl Content {
    /// Creates a file and opens it for writing, if that needs no request; otherwise `None`. The
    /// caller has checked the session lease.
    pub(crate) fn create_deferred(
        &self,
        who: &Credentials,
        dir: Ino,
        name: &Name,
        mode: NewMode,
        flags: OpenFlags,
    ) -> Option<Result<(Attr, Opened)>> {
        if !self.client.metadata.is_delegated(dir) {
            return None;
        }
        let (creates, now) = (&self.client.pending.creates, self.now());
        self.draw_more();
        let _making = creates.making();
        let drawn = creates.draw(now)?;
        let at = self.server_time();
        let place = (dir, name.clone());
        let file = Arc::new(PendingCreate::new(drawn, place, who.clone(), mode, (at, now)));
        // Registered before the file is visible, so that a recall of the directory finds it.
        creates.add(Arc::clone(&file));
        let child =
            |dir: &Attr| Some(birth::plain_child(drawn.ino, Kind::File, mode, dir, who, at));
        let Some(attr) = self.client.metadata.defer(dir, name, child) else {
            creates.remove(drawn.ino);
            creates.put_back(drawn);
            return None;
        };
        creates.note(&file);
        self.tell_in_time();
        let (grant, fence) = (GrantId(drawn.fence.0), drawn.fence);
        let held = Held { grant, fence, hold: LEASE_HOLD_MIN };
        Some(self.open_new(who, &attr, held, flags).map(|opened| (attr, opened)))
    }

    /// Reserves more inode numbers when few are left.
    pub(crate) fn draw_more(&self) {
        let Some(age) = self.client.pending.creates.runs_low() else { return };
        let client = Arc::clone(&self.client);
        self.client.runtime.spawn(async move {
            let request = v1::ReserveReq { caller: None, count: RESERVED_AT_ONCE };
            let reply = client.call(&Credentials::root(), request).await;
            let reply = reply.inspect_err(|error| tracing::debug!(%error, "cannot reserve inodes"));
            let v1::ReserveRep { count, first_ino, first_grant, .. } = reply.unwrap_or_default();
            let numbers = (0..u64::from(count))
                .map(|n| ReservedInode { ino: Ino(first_ino + n), fence: Fence(first_grant + n) });
            client.pending.creates.fill(age, numbers);
        });
    }

    /// Starts the timer that sends the creates of files that stay open.
    fn tell_in_time(&self) {
        if self.client.pending.creates.watched.swap(true, Ordering::AcqRel) {
            return;
        }
        let content = self.arc();
        self.client.runtime.spawn(async move {
            let creates = &content.client.pending.creates;
            loop {
                let pause = if creates.is_paused(content.now()) { RETRY } else { TELL_WITHIN };
                tokio::time::sleep(pause).await;
                let now = content.now();
                let due = creates.all().into_iter().filter(|f| now.since(f.made) >= TELL_WITHIN);
                content.client.tell(due.collect()).await;
                if creates.is_empty() {
                    creates.watched.store(false, Ordering::Release);
                    // A file may have been created meanwhile by a thread that saw the timer
                    // running.
                    if creates.is_empty() || creates.watched.swap(true, Ordering::AcqRel) {
                        return;
                    }
                }
            }
        });
    }

    /// Returns when the server has created the file. Errors: those of the create.
    pub(crate) async fn tell(&self, ino: Ino) -> Result<()> {
        if self.client.pending.creates.is_empty() {
            return Ok(());
        }
        self.client.rpc.hurry();
        let cut = |e| Err(FsError::new(Code::Io, format!("deferred create task failed: {e}")));
        crate::interrupt::wait(self.spawn_deferred_create(ino)).await?.unwrap_or_else(cut)
    }

    /// Sends a deferred create in a task that continues if the caller stops waiting.
    pub(crate) fn spawn_deferred_create(&self, ino: Ino) -> JoinHandle<Result<()>> {
        let content = self.arc();
        self.client.runtime.spawn(async move { content.tell_alone(ino, None).await })
    }

    /// Prepares the removal of a file's name. Returns true if its create failed and is abandoned;
    /// its unsaved bytes then go to the recovery area.
    pub(crate) async fn remove_untold(&self, ino: Ino) -> Result<bool> {
        match self.tell(ino).await {
            Ok(()) => return Ok(false),
            Err(error) if error.code == Code::Interrupted => return Err(error),
            Err(_) => {}
        }
        let Some(telling) = self.client.pending.creates.begin(ino).await else { return Ok(true) };
        self.give_up_making(&telling.file, self.find(ino).as_ref());
        self.client.pending.creates.end(telling);
        Ok(true)
    }

    /// Sends a deferred create without the data, which a later commit sends.
    pub(crate) async fn tell_alone(&self, ino: Ino, sent: Option<Sent>) -> Result<()> {
        let Some(telling) = self.client.pending.creates.begin(ino).await else { return Ok(()) };
        let request = telling.file.telling();
        let known = self.find(ino);
        self.send_telling(ino, known.as_ref(), Some(telling), (request, sent)).await.map(drop)
    }

    /// Sends the deferred creates left by an earlier daemon. The server refuses those whose inode
    /// numbers were already used.
    pub(crate) async fn send_recovered_creates(&self) {
        let mut left = self.left_over.lock().await;
        while let Some(request) = left.last().cloned() {
            let mut request = v1::CommitReq { release: true, ..request };
            request.create.iter_mut().for_each(|file| file.left_over = true);
            let ino = request.ino;
            match self.client.call(&system(), request).await {
                Ok(_) => tracing::info!(ino, "sent a deferred create of the previous daemon"),
                Err(error) => tracing::debug!(ino, %error, "create already sent or refused"),
            }
            left.pop();
        }
    }

    /// Handles a refused create. If the refusal is final, the file is removed locally and its data
    /// goes to the recovery area.
    pub(crate) fn not_made(
        &self,
        made: &PendingCreate,
        file: Option<&Arc<File>>,
        error: FsError,
    ) -> FsError {
        if error.code != Code::Interrupted {
            self.client.pending.creates.pause(self.now());
        }
        if !is_final(&error) {
            self.client.metadata.still_deferred(made.drawn.ino);
            return error;
        }
        let PendingCreate { drawn, dir, name, .. } = made;
        tracing::warn!(ino = %drawn.ino, %dir, %name, %error, "a new file was refused");
        self.client.pending.refusals.add(&[*dir], &error);
        self.give_up_making(made, file);
        FsError::new(Code::Io, format!("the new file {name} was refused: {error}"))
    }

    /// Abandons a deferred create.
    fn give_up_making(&self, made: &PendingCreate, file: Option<&Arc<File>>) {
        let PendingCreate { drawn, dir, name, .. } = made;
        self.client.metadata.unmade(*dir, name, drawn.ino);
        self.client.tell_kernel(&Key::touched_by(*dir, name));
        self.client.pending.creates.remove(drawn.ino);
        self.client.pending.creates.rewrite_journal();
        if let Some(file) = file {
            self.step(file, Event::Revoked(drawn.fence));
        }
    }
}
