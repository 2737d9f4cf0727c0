//! The identity and history position of the server, as the journal records them.

use crate::local::fs::now;
use dfs_core::identity::{self, FileSystemId, Identity, Peer, Position, Verdict};
use dfs_core::sync::{Continuity, Watermark};
use dfs_paths::client::Client;
use serde_json::{Value, json};

/// The key of the [`ServerState`] in the journal.
pub const SERVER: &str = "server";
/// Tolerance for the start time of a server without a history: a fixed part, and the share of its
/// uptime by which two clocks can drift apart.
const SLACK_MS: u64 = 200;
const DRIFT_DIVISOR: u64 = 2000;

/// One observation of the server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ServerState {
    /// `None` from release 6834e99.
    pub id: Option<FileSystemId>,
    /// The default if the server records no history.
    position: Position,
    /// Without a history: the leader epoch, and the earliest and latest possible start of the
    /// process, in milliseconds since 1970 on the local clock.
    process: [u64; 3],
    /// The records that `position` is known to include.
    pub confirmed: Watermark,
}

/// The relation between an observation and an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relation {
    /// The same process has been running since, so nothing was lost.
    Uninterrupted,
    /// The server was restarted, and may have lost changes.
    Restarted(Continuity),
    /// The server has another file system.
    Foreign,
}

impl ServerState {
    /// Observes the server again. With `checkpoint`, the new position includes all earlier changes.
    pub async fn observe(
        &self,
        client: &Client,
        checkpoint: bool,
    ) -> dfs_core::Result<(ServerState, Relation)> {
        let (new, last) = match client.identity(self.position.start, checkpoint).await? {
            Some((Identity { id, position }, last)) => {
                (ServerState { id: Some(id), position, ..ServerState::default() }, last)
            }
            None => (ServerState::without_history(client).await?, None),
        };
        Ok((new, self.relation(&new, last)))
    }

    async fn without_history(client: &Client) -> dfs_core::Result<ServerState> {
        let now_ms = || (now().as_nanos() / 1_000_000) as u64;
        let (before, status, after) = (now_ms(), client.admin().raw_status().await?, now_ms());
        let slack = SLACK_MS + status.up_ms / DRIFT_DIVISOR;
        let earliest = before.saturating_sub(status.up_ms + slack);
        let latest = (after + slack).saturating_sub(status.up_ms);
        Ok(ServerState {
            id: Some(FileSystemId(status.file_system_id)).filter(|id| id.0 != 0),
            process: [status.leader_epoch.into(), earliest, latest],
            ..ServerState::default()
        })
    }

    /// `checkpoint`: the last one of our start in the history of `new`.
    fn relation(&self, new: &ServerState, checkpoint: Option<u64>) -> Relation {
        let has_positions = self.position.start != 0 && new.position.start != 0;
        if let (Some(id), Some(_)) = (self.id, new.id) {
            let position = if has_positions { self.position } else { Position::default() };
            // Accepting a history at the server does not give up the files of this machine.
            let peer = Peer { id: new.id, checkpoint, accepted_before: 0 };
            match identity::check(Identity { id, position }, peer) {
                Verdict::Foreign => return Relation::Foreign,
                Verdict::Behind => return Relation::Restarted(Continuity::Broken),
                Verdict::Same => {}
            }
        }
        let ([epoch, earliest, latest], [new_epoch, from, to]) = (self.process, new.process);
        let is_same_process = epoch != 0 && epoch == new_epoch && earliest <= to && from <= latest;
        match has_positions {
            true if self.position.start == new.position.start => Relation::Uninterrupted,
            true => Relation::Restarted(Continuity::UpTo(self.confirmed)),
            false if is_same_process => Relation::Uninterrupted,
            false => Relation::Restarted(Continuity::Unknown),
        }
    }

    /// The form that the journal stores.
    pub fn encode(&self) -> Vec<u8> {
        let value = json!({
            "id": self.id.map(|id| id.0),
            "position": [self.position.start, self.position.seq],
            "process": self.process,
            "confirmed": [self.confirmed.version, self.confirmed.ino],
        });
        value.to_string().into_bytes()
    }

    /// Reads that form. Missing fields are unknown.
    pub fn decode(bytes: &[u8]) -> ServerState {
        let value: Value = serde_json::from_slice(bytes).unwrap_or_default();
        let number = |key: &str, index: usize| value[key][index].as_u64().unwrap_or_default();
        ServerState {
            id: value["id"].as_u64().map(FileSystemId),
            position: Position { start: number("position", 0), seq: number("position", 1) },
            process: [0, 1, 2].map(|index| number("process", index)),
            confirmed: Watermark { version: number("confirmed", 0), ino: number("confirmed", 1) },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_without_history_is_uninterrupted_only_as_the_same_process() {
        let old = |process| ServerState { process, ..ServerState::default() };
        let recorded = ServerState::decode(&old([2, 1000, 1400]).encode());
        assert_eq!(recorded.relation(&old([2, 1300, 1700]), None), Relation::Uninterrupted);
        let upgraded = ServerState {
            id: Some(FileSystemId(1)),
            position: Position { start: 5, seq: 5 },
            ..ServerState::default()
        };
        for new in [old([3, 1000, 1400]), old([2, 1500, 1900]), upgraded] {
            assert_eq!(recorded.relation(&new, None), Relation::Restarted(Continuity::Unknown));
        }
    }
}
