//! Mistakes with the PostgreSQL database.

use super::deployment::Deployment;
use dfs_tests::logs;
use postgres::{Client, NoTls};
use rand::RngExt;

/// Splits a connection string that ends with the database name.
fn split(database: &str) -> (&str, &str) {
    database.rsplit_once("dbname=").expect("the connection string names a database")
}

/// The connection string of another database on the same server.
pub fn sibling(database: &str, name: &str) -> String {
    format!("{}dbname={name}", split(database).0)
}

fn administer(database: &str, statement: &str) {
    let mut client = Client::connect(&sibling(database, "postgres"), NoTls).unwrap();
    client.batch_execute(statement).unwrap();
}

/// Copies an unused database and returns the connection string of the copy.
pub fn copy(database: &str, name: &str) -> String {
    administer(database, &format!("CREATE DATABASE {name} TEMPLATE {}", split(database).1));
    sibling(database, name)
}

/// Sets whether new connections are read-only.
pub fn set_read_only(database: &str, read_only: bool) {
    let name = split(database).1;
    let statement =
        format!("ALTER DATABASE {name} SET default_transaction_read_only = {read_only}");
    administer(database, &statement);
}

/// Makes a name server's arguments name another database.
pub fn point_at(args: &mut Vec<String>, database: &str) {
    args.retain(|arg| !arg.starts_with("--metadata="));
    args.push(format!("--metadata={database}"));
}

/// Flips one bit in a random binary value.
pub fn flip_bit(deployment: &Deployment<'_>, database: &str) {
    let mut client = Client::connect(database, NoTls).unwrap();
    let columns = "SELECT format('%I.%I', table_schema, table_name), format('%I', column_name) \
        FROM information_schema.columns WHERE data_type = 'bytea' \
        AND table_schema NOT IN ('pg_catalog', 'information_schema') ORDER BY 1, 2";
    let mut values = Vec::new();
    for row in client.query(columns, &[]).unwrap() {
        let (table, column): (String, String) = (row.get(0), row.get(1));
        let rows = format!("SELECT ctid::text, length({column}) FROM {table} WHERE {column} <> ''");
        for row in client.query(&rows, &[]).unwrap() {
            let (id, length): (String, i32) = (row.get(0), row.get(1));
            values.push((table.clone(), column.clone(), id, length));
        }
    }
    let mut random = deployment.w.random(3);
    let (table, column, id, length) = &values[random.random_range(0..values.len())];
    let bit = random.random_range(0..length * 8);
    let flipped = format!("set_bit({column}, {bit}, 1 - get_bit({column}, {bit}))");
    let update = format!("UPDATE {table} SET {column} = {flipped} WHERE ctid = '{id}'");
    assert_eq!(client.execute(&update, &[]).unwrap(), 1);
    logs::say(&format!("flipped bit {bit} of {table}.{column} in row {id}"));
}
