//! The settings under which statements run.
//!
//! A direct connection sets them once. Behind a pooler the next transaction may run in another
//! server process, so each one sets them for itself.

use super::address::APPLICATION;
use rand::TryRng;
use tokio_postgres::Row;

/// If another program has a name that the tables need, they go into a new schema. Its name is that
/// of the current one with this prefix, and it comes first in the search path.
pub(super) const OWN_SCHEMA_PREFIX: &str = "dfs_";
/// A pooler logs in with another name than its client, or passes that name on with `SET`. The time
/// limits are those that this version has: meant for interactive users, they would fail commits.
const INSPECT: &str = "
SELECT source = 'client' AND setting = $1,
  ARRAY(SELECT name FROM pg_settings WHERE name IN ('statement_timeout', 'lock_timeout',
    'transaction_timeout', 'idle_in_transaction_session_timeout', 'idle_session_timeout')),
  ARRAY(SELECT quote_ident(prefix || schema)
    FROM unnest(ARRAY[$3, '']) WITH ORDINALITY AS prefixes (prefix, first),
      unnest(current_schemas(false)::text[]) WITH ORDINALITY AS schemas (schema, second)
    ORDER BY first, second),
  set_config('application_name', $2, false)
FROM pg_settings WHERE name = 'application_name'";

/// What a new connection has found out about its server.
#[derive(Default)]
pub(super) struct Session {
    /// Whether the peer is the server itself, not a connection pooler.
    pub is_direct: bool,
    /// Each has the form `NAME = VALUE`.
    settings: Vec<String>,
}

impl Session {
    /// A name for one login, which no pooler can have been configured with.
    pub(super) fn login_name() -> String {
        format!("{APPLICATION} {:x}", rand::rngs::SysRng.try_next_u32().unwrap_or_default())
    }

    /// The statement whose row [`Session::of`] decodes, and its parameters. It also gives the
    /// connection its usual name.
    pub(super) fn query(login_name: String) -> (&'static str, [String; 3]) {
        (INSPECT, [login_name, APPLICATION.into(), OWN_SCHEMA_PREFIX.into()])
    }

    pub(super) fn of(row: &Row) -> Session {
        let (limits, schemas): (Vec<&str>, Vec<&str>) = (row.get(1), row.get(2));
        let mut settings = Vec::from_iter(limits.iter().map(|name| format!("{name} = 0")));
        // Only a warning tells that a commit has not reached its standby.
        settings.push("client_min_messages = warning".into());
        settings
            .extend((!schemas.is_empty()).then(|| format!("search_path = {}", schemas.join(", "))));
        Session { is_direct: row.get(0), settings }
    }

    /// The statements that apply the settings to the rest of a direct connection. A plan that was
    /// cached while a table was small would scan all of it after it has grown.
    pub(super) fn for_connection(&self) -> String {
        self.statements("SET") + "SET plan_cache_mode = force_custom_plan;"
    }

    /// The statements that apply the settings to a transaction; none on a direct connection.
    pub(super) fn for_transaction(&self) -> String {
        if self.is_direct { String::new() } else { self.statements("SET LOCAL") }
    }

    fn statements(&self, set: &str) -> String {
        self.settings.iter().map(|setting| format!("{set} {setting}; ")).collect()
    }
}
