//! The checks with which a standby finds out that it could not take over.

use super::services::{STEP, until_metric};
use super::{Engines, LIMIT};
use dfs_tests::{postgresql, wait, world};
use std::fs;
use std::net::{TcpListener, TcpStream};

#[test]
fn regression_standby_is_ready_only_while_it_could_take_over() {
    world::run(LIMIT, |w| {
        let engines = Engines::start();
        let sql = |statement| postgresql::sql(&engines.database, statement);
        let leader = engines.name_server(w, "leader").start();
        sql("CREATE ROLE standby LOGIN; GRANT ALL ON ALL TABLES IN SCHEMA public TO standby");
        let url = engines.database.replace("user=postgres", "user=standby");
        let standby = engines.name_server(w, "standby").arg(format!("--metadata={url}"));
        let standby = standby.start_standby();
        until_metric(&standby, "dfs_standby_ready 1");
        assert!(TcpListener::bind(standby.address()).is_err(), "its port is reserved");

        sql("REVOKE INSERT ON stripe FROM standby");
        until_metric(&standby, "dfs_standby_ready 0");
        let log = || fs::read_to_string(w.dir().join("standby.log")).unwrap();
        wait::until_true(STEP, "the cause", || log().contains("INSERT on stripe"));
        sql("GRANT INSERT ON stripe TO standby");
        until_metric(&standby, "dfs_standby_ready 1");
        leader.stop();
        wait::until_true(STEP, "a leader", || TcpStream::connect(standby.address()).is_ok());
    });
}
