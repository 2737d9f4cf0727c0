//! A transaction whose parts have labels, so that an error can name the part that failed.

use dfs_client::rpc::transaction::{Content, Transaction};
use dfs_core::{Code, FsError};
use dfs_paths::client::Client;
use dfs_paths::failure::{Failure, Result};
use dfs_proto::call::Reply;
use dfs_proto::v1::change::What;
use dfs_proto::v1::condition::Expected;
use dfs_proto::v1::{NewContent, Place, Timestamp};

/// Conditions and changes, each with the line or path that it comes from.
#[derive(Default)]
pub struct Plan {
    all: Transaction,
    conditions: Vec<String>,
    changes: Vec<String>,
}

/// Why a transaction failed.
pub struct Refusal {
    /// The cause.
    pub error: FsError,
    /// The label of the part that failed, if the server has said which.
    pub label: Option<String>,
}

impl Plan {
    /// Adds a condition.
    pub fn demand(
        &mut self,
        label: &str,
        place: Place,
        expected: Expected,
        since: Option<Timestamp>,
    ) {
        self.all.demand_since(place, expected, since);
        self.conditions.push(label.to_owned());
    }

    /// Adds a change after the earlier ones.
    pub fn change(&mut self, label: &str, place: Place, what: What) {
        self.all.change(place, what);
        self.changes.push(label.to_owned());
    }

    /// Adds a change that stores a file.
    pub fn store(&mut self, label: &str, place: Place, new: NewContent, content: Content) {
        self.all.store(place, new, content);
        self.changes.push(label.to_owned());
    }

    /// Whether it changes nothing.
    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Executes all changes atomically.
    pub async fn commit(self, client: &Client) -> Result<(), Refusal> {
        let reply = client.transact(self.all).await.map_err(Refusal::from)?;
        let failed_part = reply.failed_part;
        reply.into_result().map(drop).map_err(|error| {
            let part = match error.code {
                Code::TxnConflict(condition) => Some(condition),
                _ => failed_part,
            };
            let mut labels = self.conditions.into_iter().chain(self.changes);
            Refusal { error, label: part.and_then(|part| labels.nth(part as usize)) }
        })
    }
}

impl From<FsError> for Refusal {
    fn from(error: FsError) -> Refusal {
        Refusal { error, label: None }
    }
}

impl From<Refusal> for Failure {
    fn from(Refusal { error, label }: Refusal) -> Failure {
        match (error.code, label) {
            (Code::Unavailable, _) => Failure::of_server("transaction", &error)
                .hint("it may have been committed: check before you retry"),
            (_, Some(label)) => Failure::of_server(format!("nothing is changed: {label}"), &error),
            // The message names the path.
            (code, None) if !error.message.is_empty() => {
                let message = dfs_paths::text::safe(error.message.as_bytes());
                Failure::of_server(format!("nothing is changed: {message}"), &code.into())
            }
            (_, None) => Failure::of_server("nothing is changed", &error),
        }
    }
}
