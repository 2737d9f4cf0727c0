//! Changes that are answered when they are sent (`docs/design/delegated-directories.md`): in directories
//! that are delegated to this client, where nobody else can tell whether the server has carried them out
//! yet.

use crate::client::Client;
use crate::config::Patience;
use crate::interrupt;
use crate::metadata::Asked;
use crate::pending::order::Step;
use crate::rpc::Order;
use crate::sending;
use crate::transport::{Call, Sent};
use dfs_core::access::Credentials;
use dfs_core::planted::{Fault, planted};
use dfs_core::time::Timestamp;
use dfs_core::{Code, FsError, Ino, Result};
use std::fmt::Debug;
use std::sync::Arc;
use tokio::sync::oneshot;

/// A change that is known here and not at the server; if it is refused, the next `fsync` fails.
pub(crate) trait EarlyChange<Reply>: Debug + Send + 'static {
    /// The server has carried it out; it was known here since `asked`. Errors: a reply without sense.
    fn told(&self, client: &Client, asked: Asked, reply: Reply) -> Result<()>;

    /// The server did not do what a program believes to be done: it is undone here.
    fn refused(&self, client: &Client);

    /// Returns when nothing else must happen before the directories may be given back.
    fn settled(&self, _: &Arc<Client>) -> impl Future<Output = ()> + Send {
        async {}
    }
}

/// Whom a change of names is about.
pub(crate) struct About {
    /// Directories that must not be given back before it is over.
    pub(crate) dirs: Vec<Ino>,
    /// What gets or loses a name.
    pub(crate) of: Ino,
    /// The change follows the last one of this.
    pub(crate) follows: Ino,
    /// And all that is under way in that.
    pub(crate) follows_within: bool,
}

impl Client {
    /// Makes a change of names known here, and lets the server hear of it. True: that is on its way, and
    /// will happen. False: nothing was done, the server must be asked.
    ///
    /// `known_here` makes it known as of this time, if that is possible, and answers how the server is
    /// told. Errors: those of waiting for a lost server.
    pub(crate) async fn answer_early<Q: Call, A: EarlyChange<Q::Reply>>(
        self: &Arc<Self>,
        who: &Credentials,
        About { dirs, of, follows, follows_within }: About,
        known_here: impl FnOnce(Timestamp) -> Option<(Q, A)>,
    ) -> Result<bool> {
        let delegated = dirs.iter().all(|dir| self.metadata.is_delegated(*dir));
        // A soft mount gives up, and the change would be undone.
        if !delegated || self.config.patience != Patience::Hard || self.session.root_squash() {
            return Ok(false);
        }
        if self.pending.in_flight.is_full() {
            self.rpc.hurry();
        }
        let sent = Sent::default();
        let (step, end) = Step::begin(sent.clone());
        let concerned = [dirs.as_slice(), &[of]].concat();
        // Before it is seen: who is asked for the directory back finds it.
        let begun = self.pending.in_flight.begin(dirs, step.clone());
        let under_way = interrupt::wait(begun).await?;
        if self.session.lease_left().is_none() || !self.rpc.is_answering() {
            return Ok(false);
        }
        let after = self.pending.order.last(follows);
        let possible = match &after {
            // One that is not on its way yet may first have to ask something, which waits for this one.
            Some(step) => {
                let on_its_way = step.sent().is_set() || planted(Fault::RenamedBeforeClose);
                self.session.ordered_calls() && on_its_way
            }
            // Of a file that is not told there is nothing to follow.
            None => !self.pending.creates.has(of),
        };
        let asked = self.metadata.asked();
        let known_here = possible.then(|| known_here(self.session.server_time())).flatten();
        let Some((request, change)) = known_here else { return Ok(false) };
        // Not before: what is known here now was under way already.
        let within = if follows_within { self.within(follows, &step) } else { Vec::new() };
        let after = after.into_iter().chain(within).collect();
        let step = self.pending.order.follow(of, step, end);
        let order = Order { sent: Some(sent.clone()), after };
        let (answer, is_answered) = oneshot::channel();
        let (who, client) = (who.clone(), Arc::clone(self));
        let runtime = client.runtime.clone();
        let task = sending::begin(&runtime, async move {
            let reply = client.rpc.call_early(&who, request, order).await;
            let done = reply.and_then(|reply| change.told(&client, asked, reply));
            if let Err(error) = &done {
                change.refused(&client);
                // A caller that still waits returns the error itself.
                if is_answered.await == Ok(true) {
                    tracing::warn!(?change, %error, "the server refused a change that was answered: it is undone");
                    client.pending.refusals.add(&concerned, error);
                }
            }
            drop(step);
            change.settled(&client).await;
            drop(under_way);
            done
        });
        let is_sent = sent.is_set();
        // The task may have ended already.
        let _ = answer.send(is_sent);
        if !is_sent {
            let cut = |e| Err(FsError::new(Code::Io, format!("a change did not end: {e}")));
            interrupt::wait(task).await?.unwrap_or_else(cut)?;
        }
        Ok(true)
    }

    /// The changes under way in a directory, beside that step.
    fn within(&self, dir: Ino, step: &Step) -> Vec<Step> {
        let files = self.pending.creates.within(dir);
        let told = files.iter().filter_map(|file| self.pending.order.last(file.drawn.ino));
        told.chain(self.pending.in_flight.beside(step, dir)).collect()
    }
}
