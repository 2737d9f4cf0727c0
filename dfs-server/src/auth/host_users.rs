//! Users whose Kerberos tickets a host has presented (`multiuser`). The host may act on their
//! behalf until the tickets expire.
//!
//! This is stored in the user's member record, so it survives restarts, is replicated to standbys
//! and ends with `revoke`.

use super::{AuthenticatedMember, Member, Security, machine, no_program, now};
use dfs_core::access::Credentials;
use dfs_core::{Code, FsError, Result};
use dfs_tls::{Ticket, VerifiedTicket};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

/// The users of each host, by the host's member name.
#[derive(Default)]
pub struct HostUsers(HashMap<String, Arc<[Credentials]>>);

impl HostUsers {
    /// Builds the map from member records, omitting users that no longer exist on the server.
    pub fn of(members: &[Member], now: u64) -> HostUsers {
        let mut all: HashMap<String, Vec<Credentials>> = HashMap::new();
        for member in members {
            for machine in member.machines(now) {
                all.entry(machine.clone()).or_default().extend(user_of(member));
            }
        }
        HostUsers(all.into_iter().map(|(machine, users)| (machine, users.into())).collect())
    }
}

/// The result of verifying a user's ticket.
pub struct Introduction {
    /// The user's credentials on the server.
    pub user: Credentials,
    /// The remaining lifetime of the ticket.
    pub lasts: Duration,
    /// The token that authenticates the server to the user.
    pub token: Vec<u8>,
}

impl Security {
    /// Fails with `NotSupported` if the server cannot verify tickets. Blocks on a helper process.
    pub fn takes_tickets(&self) -> Result<()> {
        Ticket::is_supported().map_err(no_program)
    }

    /// Verifies a ticket that a host presents on a connection with this binding. Blocks on a helper
    /// process. Fails with `NotPermitted`.
    pub fn introduce(
        &self,
        by: &AuthenticatedMember,
        token: &[u8],
        binding: &[u8],
    ) -> Result<Introduction> {
        let introduced =
            VerifiedTicket::verify(token, binding).map_err(no_program).and_then(|shown| {
                let user = self.record_user(by, &shown)?;
                if !self.users_of(&by.name).contains(&user) {
                    self.reload_members();
                }
                let lasts = Duration::from_secs(shown.until.saturating_sub(now()));
                Ok(Introduction { user, lasts, token: shown.token })
            });
        introduced.inspect_err(|error| self.audit.note("refused", &by.name, &error.message))
    }

    /// The member that a verified ticket stands for. Fails with `NotPermitted`.
    pub(super) fn member_of(&self, shown: &VerifiedTicket) -> Result<Member> {
        if machine::user(&shown.user)?.uid == 0 {
            let text =
                format!("{} maps to the superuser, which needs an invitation", shown.principal);
            return Err(FsError::new(Code::NotPermitted, text));
        }
        self.members.enter_principal(&shown.principal, &shown.user)
    }

    fn record_user(&self, by: &AuthenticatedMember, shown: &VerifiedTicket) -> Result<Credentials> {
        let _exclusive = self.member_changes.lock();
        let mut member = self.member_of(shown)?;
        let (own, host) = (&member.rights, &by.rights);
        // All users of a host share its cache and its leases.
        if own.read_only && !host.read_only || !own.path.is_empty() && own.path != host.path {
            let text = format!(
                "{} is more restricted than {} and needs a separate mount",
                member.name, by.name
            );
            return Err(FsError::new(Code::NotPermitted, text));
        }
        let user = user_of(&member)?;
        let is_remapped = self.members.get(&member.name).is_ok_and(|stored| stored != member);
        if member.add_machine(&by.name, shown.until, now()) || is_remapped {
            self.members.put(&member)?;
            self.audit.note("ticket", &by.name, &member.name);
        }
        Ok(user)
    }

    /// The users that a host may act on behalf of.
    pub fn users_of(&self, machine: &str) -> Arc<[Credentials]> {
        self.known.lock().introduced.0.get(machine).cloned().unwrap_or_default()
    }
}

/// The user of a principal: that of `auth_to_local`, unless it was invited as another one.
fn user_of(member: &Member) -> Result<Credentials> {
    match member.rights.user.as_str() {
        "" => machine::user(member.mapped_user()),
        user => machine::user(user),
    }
}
