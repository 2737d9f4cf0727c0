//! Users whose Kerberos tickets a machine has shown: it speaks for them until these end (`multiuser`).
//!
//! That is noted with the user among the members. So it outlives the server, name servers that stand by know it, and
//! `revoke` ends it.

use super::{Admitted, Member, Security, machine, no_program, now};
use dfs_core::access::Credentials;
use dfs_core::{Code, FsError, Result};
use dfs_tls::{Shown, Ticket};
use std::collections::HashMap;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

/// The users of each machine, by its name.
#[derive(Default)]
pub struct Introduced(HashMap<String, Arc<[Credentials]>>);

impl Introduced {
    /// As it is noted with these members. Who is no user of the server any more is left out.
    pub fn of(members: &[Member], now: u64) -> Introduced {
        let mut all: HashMap<String, Vec<Credentials>> = HashMap::new();
        for member in members {
            for machine in member.machines(now) {
                all.entry(machine.clone()).or_default().extend(user_of(member));
            }
        }
        Introduced(all.into_iter().map(|(machine, users)| (machine, users.into())).collect())
    }
}

/// What a ticket has proven.
pub struct Introduction {
    /// Who he is here.
    pub user: Credentials,
    /// For how long.
    pub lasts: Duration,
    /// What proves the server to him.
    pub token: Vec<u8>,
}

impl Security {
    /// Fails with `NotSupported` if the server cannot look at tickets. Waits for another program.
    pub fn takes_tickets(&self) -> Result<()> {
        Ticket::is_supported().map_err(no_program)
    }

    /// Looks at a ticket that a machine shows over a connection with this binding. Waits for other programs. Fails with
    /// `NotPermitted`.
    pub fn introduce(&self, by: &Admitted, token: &[u8], binding: &[u8]) -> Result<Introduction> {
        let introduced = Shown::by(token, binding).map_err(no_program).and_then(|shown| {
            let user = self.note_user(by, &shown)?;
            if !self.users_of(&by.name).contains(&user) {
                self.look_again();
            }
            let lasts = Duration::from_secs(shown.until.saturating_sub(now()));
            Ok(Introduction { user, lasts, token: shown.token })
        });
        introduced.inspect_err(|error| self.audit.note("refused", &by.name, &error.message))
    }

    /// The member that a verified ticket stands for. Fails with `NotPermitted`.
    pub(super) fn member_of(&self, shown: &Shown) -> Result<Member> {
        if machine::user(&shown.user)?.uid == 0 {
            let text =
                format!("{} maps to the superuser, which needs an invitation", shown.principal);
            return Err(FsError::new(Code::NotPermitted, text));
        }
        self.members.enter_principal(&shown.principal, &shown.user)
    }

    fn note_user(&self, by: &Admitted, shown: &Shown) -> Result<Credentials> {
        let _alone = self.joining.lock().unwrap_or_else(PoisonError::into_inner);
        let mut member = self.member_of(shown)?;
        let (his, its) = (&member.rights, &by.rights);
        // All users of a machine share its cache and its leases.
        if his.read_only && !its.read_only || !his.path.is_empty() && his.path != its.path {
            let text =
                format!("{} may do less than {}: he mounts for himself", member.name, by.name);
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

    /// Those for whom a member speaks.
    pub fn users_of(&self, machine: &str) -> Arc<[Credentials]> {
        self.known().introduced.0.get(machine).cloned().unwrap_or_default()
    }
}

/// The user of a principal: that of `auth_to_local`, unless it was invited as another one.
fn user_of(member: &Member) -> Result<Credentials> {
    match member.rights.user.as_str() {
        "" => machine::user(member.mapped_user()),
        user => machine::user(user),
    }
}
