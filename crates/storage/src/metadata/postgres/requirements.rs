//! What a name server needs of its database and role, checked without changing anything.

use super::connection::{Connection, Failure, Query};
use super::schema::{self, Contents, HAS_NAME_INDEX, NAME_INDEX};
use super::table;
use dfs_core::{Code, FsError};

/// The encoding of the database, and whether it can store any text.
pub(super) const ENCODING: &str = "
SELECT name, name IN ('UTF8', 'SQL_ASCII') FROM current_setting('server_encoding') AS name";
const MAY_CREATE: &str = "
SELECT current_user::text, coalesce(has_schema_privilege(current_schema()::text, 'CREATE'), false)";
/// The privileges that are missing among the pairs of a table and a privilege.
const MISSING: &str = "
SELECT current_user::text, string_agg(privilege, ', ') || ' on ' || name
FROM unnest($1, $2) AS needed (name, privilege)
WHERE NOT has_table_privilege(name, privilege) GROUP BY name ORDER BY name";
const OWNS_NAMES: &str =
    "SELECT pg_has_role(relowner, 'USAGE') FROM pg_class WHERE oid = 'dentry'::regclass";

/// Fails with `Invalid` if a name server could not lead on a database with these contents.
pub(super) async fn check(connection: &Connection, contents: &Contents) -> Result<(), Failure> {
    let Contents::Ready { position, .. } = contents else {
        check_encoding(connection).await?;
        return check_may_create(connection).await;
    };
    // An existing file system stays usable: its leader stores only ASCII text.
    if position.inodes == 0 {
        check_encoding(connection).await?;
    }
    check_table_privileges(connection).await?;
    let may_index = Query::new(format!("SELECT ({HAS_NAME_INDEX}) OR ({OWNS_NAMES})"));
    match connection.query_once(&may_index).await?.iter().all(|row| row.get(0)) {
        true => Ok(()),
        false => refuse(format!("an index is missing: as the tables' owner, run `{NAME_INDEX}`")),
    }
}

async fn check_encoding(connection: &Connection) -> Result<(), Failure> {
    let rows = connection.query_once(&Query::new(ENCODING)).await?;
    let Some(row) = rows.iter().find(|row| !row.get::<_, bool>(1)) else { return Ok(()) };
    refuse(format!(
        "the database has the encoding {}, which cannot store all text: create it with \
         `createdb --encoding UTF8 --locale C --template template0`",
        row.get::<_, &str>(0)
    ))
}

async fn check_may_create(connection: &Connection) -> Result<(), Failure> {
    let taken = format!(
        "SELECT has_database_privilege(current_database(), 'CREATE') WHERE {}",
        schema::is_name_taken()
    );
    match connection.query_once(&Query::new(taken)).await?.first().map(|row| row.get(0)) {
        Some(true) => return Ok(()),
        Some(false) => {
            let text = "other tables have names that dfs needs, and the role cannot create a \
                        schema for its own: grant it CREATE on the database";
            return refuse(text.into());
        }
        None => {}
    }
    let rows = connection.query_once(&Query::new(MAY_CREATE)).await?;
    let Some(row) = rows.iter().find(|row| !row.get::<_, bool>(1)) else { return Ok(()) };
    refuse(format!(
        "the role {} sees no tables, and lacks the privilege to create them: make it the owner of \
         the database, or grant it USAGE and CREATE on the schema",
        row.get::<_, &str>(0)
    ))
}

async fn check_table_privileges(connection: &Connection) -> Result<(), Failure> {
    let all = ["SELECT", "INSERT", "UPDATE", "DELETE"];
    let changed = table::ALL.into_iter().flat_map(|table| all.map(|needed| (table.name, needed)));
    let needed = changed.chain([("config", "UPDATE"), ("leader", "UPDATE")]);
    let (tables, privileges): (Vec<_>, Vec<_>) =
        needed.map(|(table, privilege)| (table.to_owned(), privilege.to_owned())).unzip();
    let rows = connection.query_once(&Query::new(MISSING).with(tables).with(privileges)).await?;
    let Some(role) = rows.first().map(|row| row.get::<_, &str>(0)) else { return Ok(()) };
    let missing: Vec<&str> = rows.iter().map(|row| row.get(1)).collect();
    refuse(format!("the role {role} lacks privileges: {}", missing.join("; ")))
}

fn refuse(cause: String) -> Result<(), Failure> {
    Err(FsError::new(Code::Invalid, cause).into())
}
