//! The health checks that follow from a server's status, shared by `dfs health` and the HTTP API.

use crate::v1::{HealthCheck, StatusRep};
use dfs_core::size;

/// The space check fails if less than 1/N of the disk is free.
const SPACE_PART: u64 = 20;

/// The result of a check without affected paths.
pub fn check(name: &str, ok: bool, found: String, hint: Option<&str>) -> HealthCheck {
    let (name, hint) = (name.into(), hint.unwrap_or_default().into());
    HealthCheck { name, ok, found, hint, ..HealthCheck::default() }
}

/// The checks `access`, `changes` and `space`.
pub fn of_status(status: &StatusRep) -> [HealthCheck; 3] {
    [
        check(
            "access",
            true,
            if status.secured { "authentication required" } else { "no authentication" }.into(),
            (!status.secured).then_some("for trusted networks only; see `dfs-server secure`"),
        ),
        check(
            "changes",
            !status.recovering && !status.read_only,
            match (status.read_only, status.recovering) {
                (true, _) => "refused, because the server is read-only".into(),
                (false, true) => "waiting for clients to reconnect".into(),
                (false, false) => "accepted".into(),
            },
            status.recovering.then_some("the grace period after a restart ends within 15 s"),
        ),
        space(status.available_bytes, status.total_bytes),
    ]
}

fn space(free: u64, total: u64) -> HealthCheck {
    if total == 0 {
        let found = "not known yet: no file store has reported any".into();
        return HealthCheck { warning: true, ..check("space", true, found, None) };
    }
    let full = free < total / SPACE_PART;
    let found = format!("{} free of {}", size::format(free), size::format(total));
    check("space", !full, found, full.then_some("`dfs df` and `dfs du /` show what uses the space"))
}
