//! Sends commit requests and deferred creates (`docs/internals/design/delegated-directories.md`).
//!
//! A file that was created locally reaches the server with its first commit, or in a commit without
//! data if another request depends on it. One task at a time sends a file's create. After a final
//! refusal the file is removed locally and its data goes to the recovery area.

use super::CommitPurpose;
use crate::client::{Client, change};
use crate::content::dispatcher::Dispatcher;
use crate::content::file::File;
use crate::content::file::table::FileTable;
use crate::content::remote::system;
use crate::content::services::Services;
use crate::metadata::Key;
use crate::pending::creates::{
    CreateSendGuard, PendingCreate, ReservedInode, TELL_WITHIN, is_final,
};
use crate::rpc::Order;
use crate::sending;
use crate::transport::Sent;
use dfs_core::access::Credentials;
use dfs_core::inode_state::Event;
use dfs_core::limits::RESERVED_AT_ONCE;
use dfs_core::{Code, Fence, FsError, Ino, Result};
use dfs_proto::{convert, v1};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::task::JoinHandle;

/// Delay before a refused create is retried.
const RETRY: Duration = Duration::from_secs(1);

/// Sends commits and deferred creates to the name server.
pub(crate) struct CommitSender {
    client: Arc<Client>,
    files: Arc<FileTable>,
    dispatcher: Arc<Dispatcher>,
    /// Deferred creates of an earlier daemon. Locked while they are sent.
    left_over: tokio::sync::Mutex<Vec<v1::CommitReq>>,
}

impl CommitSender {
    pub(crate) fn new(services: &Services) -> Arc<CommitSender> {
        Arc::new(CommitSender {
            client: Arc::clone(&services.client),
            files: Arc::clone(&services.files),
            dispatcher: Arc::clone(&services.dispatcher),
            left_over: tokio::sync::Mutex::default(),
        })
    }

    /// Sends a commit, including the file's create if that is still deferred.
    pub(crate) async fn send_commit(
        &self,
        file: &Arc<File>,
        request: v1::CommitReq,
        aim: &CommitPurpose,
    ) -> Result<v1::CommitRep> {
        let telling = self.client.pending.creates.begin(file.ino).await;
        self.send_telling(file.ino, Some(file), telling, request, aim.sent()).await
    }

    /// Sends a commit, with the deferred create `telling` if there is one.
    async fn send_telling(
        &self,
        ino: Ino,
        file: Option<&Arc<File>>,
        telling: Option<CreateSendGuard>,
        mut request: v1::CommitReq,
        sent: Option<Sent>,
    ) -> Result<v1::CommitRep> {
        let made = telling.as_ref().map(|telling| Arc::clone(&telling.file));
        if let Some(made) = &made {
            made.go_along(&mut request, self.files.changed_at(ino));
        }
        let sent = sent.filter(|_| made.is_some() && sending::may());
        // The creation of its directory may still be in flight.
        let after = made.as_ref().and_then(|made| self.client.pending.order.last(made.dir));
        // No other client knows the file, so the cached attributes stay valid.
        let touched = if sent.is_some() { Vec::new() } else { vec![Key::Attr(ino)] };
        let order = Order { sent, after: Vec::from_iter(after) };
        let now = self.client.clock.now();
        let (asked, late) =
            (self.client.metadata.asked(), self.client.pending.unflushed.answered());
        let early =
            request.attrs_only && made.is_some() || request.later && self.client.session.relaxed();
        let apply = move |client: &Client, reply: &v1::CommitRep| {
            match early {
                true => client.pending.unflushed.add(),
                false => client.pending.unflushed.flushed(late),
            }
            let (attr, mark) = (convert::need_attr(reply.attr.clone())?, reply.mark);
            let mark = mark.unwrap_or_default();
            match made {
                None => client.metadata.own_attr(asked, &mark, attr),
                Some(made) => {
                    client.pending.creates.found(reply.roomy, now);
                    let dir = convert::need_attr(reply.dir.clone())?;
                    client.metadata.told(asked, &mark, dir, &made.name, attr);
                }
            }
            Ok(())
        };
        let who = self.commit_credentials(ino).await?;
        let change = change::run(&self.client, &who, touched, request, order, apply);
        let answer = Box::pin(change).await;
        let Some(telling) = telling else { return answer };
        let answer = answer.map_err(|error| self.not_made(&telling.file, file, error));
        if answer.as_ref().err().is_none_or(is_final) {
            self.client.pending.creates.end(telling);
        }
        answer
    }

    /// The credentials for a commit. The lease authorizes the data, but only the owner may set the
    /// timestamps sent with it, so with root squashing the owner's IDs are used.
    async fn commit_credentials(&self, ino: Ino) -> Result<Credentials> {
        if !self.client.session.root_squash() {
            return Ok(system());
        }
        let attr = self.client.attr(ino).await?;
        Ok(Credentials::new(attr.uid, attr.gid, Vec::new()))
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
    pub(crate) fn tell_in_time(self: &Arc<Self>) {
        if self.client.pending.creates.watched.swap(true, Ordering::AcqRel) {
            return;
        }
        let sender = self.dispatcher.retain(self);
        self.client.runtime.spawn(async move {
            let creates = &sender.client.pending.creates;
            loop {
                let pause =
                    if creates.is_paused(sender.client.clock.now()) { RETRY } else { TELL_WITHIN };
                tokio::time::sleep(pause).await;
                let now = sender.client.clock.now();
                let due = creates.all().into_iter().filter(|f| now.since(f.made) >= TELL_WITHIN);
                sender.client.tell(due.collect()).await;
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
    pub(crate) async fn tell(self: &Arc<Self>, ino: Ino) -> Result<()> {
        if self.client.pending.creates.is_empty() {
            return Ok(());
        }
        self.client.rpc.hurry();
        let cut = |e| Err(FsError::new(Code::Io, format!("deferred create task failed: {e}")));
        crate::interrupt::wait(self.spawn_deferred_create(ino)).await?.unwrap_or_else(cut)
    }

    /// Sends a deferred create in a task that continues if the caller stops waiting.
    pub(crate) fn spawn_deferred_create(self: &Arc<Self>, ino: Ino) -> JoinHandle<Result<()>> {
        let sender = self.dispatcher.retain(self);
        self.client.runtime.spawn(async move { sender.tell_alone(ino, None).await })
    }

    /// Prepares the removal of a file's name. Returns true if its create failed and is abandoned;
    /// its unsaved bytes then go to the recovery area.
    pub(crate) async fn remove_untold(self: &Arc<Self>, ino: Ino) -> Result<bool> {
        match self.tell(ino).await {
            Ok(()) => return Ok(false),
            Err(error) if error.code == Code::Interrupted => return Err(error),
            Err(_) => {}
        }
        let Some(telling) = self.client.pending.creates.begin(ino).await else { return Ok(true) };
        self.give_up_making(&telling.file, self.files.find(ino).as_ref());
        self.client.pending.creates.end(telling);
        Ok(true)
    }

    /// Sends a deferred create without the data, which a later commit sends.
    pub(crate) async fn tell_alone(&self, ino: Ino, sent: Option<Sent>) -> Result<()> {
        let Some(telling) = self.client.pending.creates.begin(ino).await else { return Ok(()) };
        let request = telling.file.telling();
        let known = self.files.find(ino);
        self.send_telling(ino, known.as_ref(), Some(telling), request, sent).await.map(drop)
    }

    /// Sets the deferred creates that an earlier daemon left. Called once, at startup.
    pub(crate) fn set_recovered_creates(&self, creates: Vec<v1::CommitReq>) {
        *self.left_over.try_lock().expect("not shared yet") = creates;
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
    fn not_made(&self, made: &PendingCreate, file: Option<&Arc<File>>, error: FsError) -> FsError {
        if error.code != Code::Interrupted {
            self.client.pending.creates.pause(self.client.clock.now());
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
            self.dispatcher.step(file, Event::Revoked(drawn.fence));
        }
    }
}
