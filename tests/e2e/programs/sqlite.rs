//! SQLite, from one mount and from two.

use super::{LIMIT, STEP};
use dfs_tests::mount::Mount;
use dfs_tests::relay::Relay;
use dfs_tests::restarts::{self, Keeper, Killer};
use dfs_tests::shell::Running;
use dfs_tests::{shell, sizes, wait, world};
use nix::sys::signal::Signal;
use rand::RngExt;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

/// How long a writer writes before it is killed.
const LIFE: Duration = Duration::from_millis(400);
/// Timeout for a writer's next row, regardless of the state that killed writers left.
const ROW_WITHIN: Duration = Duration::from_secs(120);

/// Inserts rows until it is killed, and logs each committed row to a file. It keeps its connection
/// open while another client uses the database.
const WRITER: &str = "
import sqlite3, sys, time
path, mode, who, noted = sys.argv[1:]
db = sqlite3.connect(path, timeout=100, isolation_level=None)
found = None
while not found:
    try:
        found = db.execute('pragma journal_mode=' + mode).fetchone()[0]
    except sqlite3.OperationalError as error:
        if str(error) not in ('locking protocol', 'database is locked'):
            raise
assert found == mode, found
db.execute('pragma synchronous=full')
with open(noted, 'a') as out:
    for n in range(1 << 40):
        db.execute('begin immediate')
        began = time.monotonic()
        db.execute('insert into t values(?, ?, ?)', (who, n, 'x' * (n * 37 % 3000)))
        db.execute('commit')
        print(who, n, file=out, flush=True)
        # A waiting writer polls, and starves unless the pause grows with the machine's load.
        time.sleep(0.01 + time.monotonic() - began)
";

/// Compares the rows of a database with the logged ones.
const CHECK: &str = "
import sqlite3, sys
path, noted = sys.argv[1:]
db = sqlite3.connect(path, timeout=100)
integrity = db.execute('pragma integrity_check').fetchall()
assert integrity == [('ok',)], integrity
rows = ['%s %s' % row for row in db.execute('select who, n from t')]
there = set(rows)
assert len(there) == len(rows), 'a row is there twice'
noted = set(open(noted).read().splitlines())
assert noted and noted <= there, 'lost: %s' % sorted(noted - there)
print(len(noted))
";

/// A database on a mount, and the local file in which writers log their rows.
struct Database {
    name: String,
    noted: PathBuf,
}

impl Database {
    fn make(w: &world::World, mount: &Mount, name: &str, mode: &str) -> Database {
        dfs_fixtures::require_program("python3");
        dfs_fixtures::require_program("sqlite3");
        let sql = format!("pragma journal_mode={mode}; create table t(who, n, text);");
        shell::script(STEP, mount.path(), &format!("sqlite3 -init /dev/null {name} '{sql}'"));
        let noted = w.dir().join(format!("{name}.noted"));
        std::fs::write(&noted, "").unwrap();
        Database { name: name.to_owned(), noted }
    }

    fn writer(&self, mount: &Mount, mode: &str, who: &str) -> Writer {
        let mut command = Command::new("python3");
        command.args(["-c", WRITER]).arg(mount.at(&self.name)).args([mode, who]);
        command.arg(&self.noted);
        Writer { process: Running::start(command), who: who.to_owned(), noted: self.noted.clone() }
    }

    /// Checks that this mount shows all logged rows, and returns their number.
    fn check(&self, mount: &Mount) -> usize {
        let mut command = Command::new("python3");
        command.args(["-c", CHECK]).arg(mount.at(&self.name)).arg(&self.noted);
        let output = shell::output_within(STEP, command);
        assert!(output.status.success(), "{}: {}", self.name, shell::describe(&output));
        String::from_utf8_lossy(&output.stdout).trim().parse().unwrap()
    }
}

/// A writer process.
struct Writer {
    process: Running,
    who: String,
    noted: PathBuf,
}

impl Writer {
    fn has_recorded_commit(&self) -> bool {
        let start = format!("{} ", self.who);
        read(&self.noted).lines().any(|line| line.starts_with(&start))
    }

    /// Lets the writer run for `LIFE`, and until it has written at least one row.
    fn write(&mut self) {
        let began = Instant::now();
        wait::until_true(ROW_WITHIN, "a row", || {
            assert!(self.process.is_running(), "writer {} ended by itself", self.who);
            began.elapsed() > LIFE && self.has_recorded_commit()
        });
    }

    fn kill(mut self) {
        self.process.signal(Signal::SIGKILL);
        self.process.end_within(ROW_WITHIN);
    }
}

fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap()
}

/// Runs two writers, and repeatedly kills and replaces a random one.
fn kill_writers(w: &world::World, database: &Database, mounts: [&Mount; 2], mode: &str) {
    let mut random = w.random(1);
    let start = |at: usize, n: usize| database.writer(mounts[at], mode, &format!("{mode}{n}"));
    let mut writers = [Some(start(0, 0)), Some(start(1, 1))];
    for n in 0..sizes::writer_kills() {
        let at = random.random_range(0..2);
        let mut writer = writers[at].take().unwrap();
        writer.write();
        writer.kill();
        writers[at] = Some(start(at, n + 2));
    }
    writers.into_iter().flatten().for_each(Writer::kill);
}

#[test]
fn sqlite_with_killed_writers_loses_no_row() {
    world::run(LIMIT, |w| {
        let server = w.server();
        let a = w.mount(&server, "a");
        let mut rows = Vec::new();
        for mode in ["delete", "truncate", "persist", "wal"] {
            let database = Database::make(w, &a, mode, mode);
            kill_writers(w, &database, [&a, &a], mode);
            rows.push((mode, database.check(&a)));
        }
        let b = w.mount(&server, "b");
        for (mode, noted) in &rows {
            let noted_file = w.dir().join(format!("{mode}.noted"));
            let database = Database { name: (*mode).to_owned(), noted: noted_file };
            assert_eq!(database.check(&b), *noted);
        }
        let kills = sizes::writer_kills();
        w.say(format!(
            "{kills} kills of a writer in each mode, acknowledged rows {rows:?}: none lost"
        ));
    });
}

#[test]
fn sqlite_in_rollback_mode() {
    world::run(LIMIT, |w| {
        let (_server, a, b) = w.two_mounts();
        let database = Database::make(w, &a, "db", "delete");
        let rounds = sizes::transactions();
        let insert = |mount: &Mount, who: &str| {
            let (path, who) = (mount.path().to_path_buf(), who.to_owned());
            wait::start("sqlite3", move || {
                for n in 0..rounds {
                    let sql = format!("insert into t values('{who}', {n}, '');");
                    let command =
                        format!("sqlite3 -init /dev/null -cmd '.timeout 60000' db \"{sql}\"");
                    shell::script(STEP, &path, &command);
                }
            })
        };
        let (one, two) = (insert(&a, "a"), insert(&b, "b"));
        one.within(STEP);
        two.within(STEP);
        let check = "sqlite3 -init /dev/null db 'pragma integrity_check; select who, count(*), sum(n) from t group by who;'";
        let sum: usize = (0..rounds).sum();
        for mount in [&a, &b] {
            let printed = shell::script(STEP, mount.path(), check);
            assert_eq!(printed, format!("ok\na|{rounds}|{sum}\nb|{rounds}|{sum}\n"));
        }
        kill_writers(w, &database, [&a, &b], "delete");
        let noted = database.check(&a);
        assert_eq!(database.check(&b), noted);
        let kills = sizes::writer_kills();
        w.say(format!(
            "2 x {rounds} transactions from two mounts, {noted} rows under {kills} kills: none lost"
        ));
    });
}

#[test]
fn sqlite_in_wal_mode_is_usable_from_one_mount_at_a_time() {
    world::run(LIMIT, |w| {
        let (_server, a, b) = w.two_mounts();
        let database = Database::make(w, &a, "db", "wal");
        let mut writer = database.writer(&a, "wal", "holder");
        writer.write();
        // Readers and writers on another mount get an error. Processes on this mount can join.
        let sql = ["select count(*) from t", "insert into t values('refused', 0, '')"];
        let tries = sql.map(|sql| {
            let (path, text) =
                (b.path().to_path_buf(), format!("sqlite3 -init /dev/null db \"{sql}\""));
            wait::start("sqlite3", move || shell::try_script(STEP, &path, &text))
        });
        for refused in tries.map(|task| task.within(STEP)) {
            let why = shell::describe(&refused);
            let clear = why.contains("locking protocol") || why.contains("database is locked");
            assert!(!refused.status.success() && clear, "{why}");
        }
        let mut beside = database.writer(&a, "wal", "beside");
        beside.write();
        // A killed writer's WAL is taken over by a writer that is waiting on the other mount.
        let mut holders = vec![writer, beside];
        let handovers = sizes::log_handovers();
        for n in 0..handovers {
            holders.iter_mut().for_each(Writer::write);
            let next = database.writer([&b, &a][n % 2], "wal", &format!("next{n}"));
            // The next writer is blocked during these writes.
            holders.iter_mut().for_each(Writer::write);
            holders.into_iter().for_each(Writer::kill);
            holders = vec![next];
        }
        holders.iter_mut().for_each(Writer::write);
        holders.into_iter().for_each(Writer::kill);
        let noted = database.check(&a);
        assert_eq!(database.check(&b), noted);
        assert!(
            !shell::script(STEP, a.path(), "sqlite3 -init /dev/null db 'select who from t'")
                .contains("refused")
        );
        w.say(format!(
            "2 refusals, {handovers} handovers to the other mount, {noted} rows: none lost"
        ));
    });
}

#[test]
fn sqlite_keeps_every_row_across_restarts_of_the_daemon() {
    restarts::as_root_and_as_user(|w, _server, [a, b]| {
        let [shared, wal] = ["delete", "wal"].map(|mode| Database::make(w, &a, mode, mode));
        let mut writers = [
            shared.writer(&a, "delete", "a"),
            shared.writer(&b, "delete", "b"),
            wal.writer(&a, "wal", "first"),
            wal.writer(&a, "wal", "second"),
        ];
        let killer = Killer::start(w, &a);
        while killer.is_running() {
            writers.iter_mut().for_each(Writer::write);
        }
        writers.iter_mut().for_each(Writer::write);
        writers.into_iter().for_each(Writer::kill);
        killer.finish(w, a.cache(), format!("{} and {} rows", shared.check(&b), wal.check(&b)));
    });
}

/// Runs statements. When the file `MOUNT.go` exists, it runs one more, if any, and commits.
const CONNECT: &str = r#"connect() {
        ( timeout 200 python3 -c "
import os, sqlite3, time
db = sqlite3.connect('$1/db', timeout=100, isolation_level=None)
db.executescript('''$2''')
open('$1.ready', 'w')
while not os.path.exists('$1.go'):
    time.sleep(0.1)
db.execute('${3-}')
db.commit()
db.close()" && touch $1.ok; touch $1.done ) >$1.log 2>&1 &
        eventually test -e $1.ready
    };"#;

/// When the mount that is cut off continues its transaction.
#[derive(Clone, Copy, PartialEq)]
enum Continues {
    AfterOutage,
    DuringOutage,
    DuringOutageBeforeCrash,
}

/// `begin` starts a transaction, which another mount interrupts with `other`.
fn interrupted_transaction(begin: &'static str, other: &'static str, when: Continues) {
    world::run(LIMIT, move |w| {
        let server = w.server_builder().short_session().start();
        let relay = Relay::to(server.address());
        let builder = w.mount_builder(&server, "a").option("restart");
        let (a, _b) = (builder.source(relay.address().to_string()).start(), w.mount(&server, "b"));
        let sh = |script: &str| crate::history::sh(w, &server, &format!("{CONNECT} {script}"));
        let setup = "create table t(n); insert into t values(1)";
        sh(&format!("connect a '{setup}; {begin}' 'insert into t values(2)'"));
        relay.cut();
        if when != Continues::AfterOutage {
            sh("touch a.go");
        }
        sh(&format!("touch b.go; connect b '{other} insert into t values(3)'; touch b/new"));
        if when == Continues::DuringOutageBeforeCrash {
            Keeper::of(&a).kill();
        }
        relay.silence();
        sh("eventually ls a/new");
        if when == Continues::AfterOutage {
            Keeper::of(&a).kill();
        }
        sh("touch a.go; eventually test -e a.done; test ! -e a.ok
            sqlite3 -init /dev/null a/db 'insert into t values(4)'
            test $(sqlite3 -init /dev/null b/db 'select group_concat(n) from t') = 1,3,4");
    });
}

#[test]
fn regression_sqlite_creates_no_journal_after_it_has_lost_its_locks() {
    interrupted_transaction("begin exclusive", "", Continues::AfterOutage);
}

#[test]
fn regression_sqlite_gets_no_journal_from_a_new_daemon_after_it_has_lost_its_locks() {
    interrupted_transaction("begin exclusive", "", Continues::DuringOutageBeforeCrash);
}

#[test]
fn regression_sqlite_saves_no_journal_after_it_has_lost_its_locks() {
    let begin = "pragma synchronous=off; begin exclusive; update t set n = 0";
    interrupted_transaction(begin, "pragma journal_mode=memory;", Continues::DuringOutage);
}

#[test]
fn regression_sqlite_does_not_write_its_log_after_it_has_lost_its_locks() {
    world::run(LIMIT, |w| {
        let server = w.server_builder().short_session().start();
        let relay = Relay::to(server.address());
        let builder = w.mount_builder(&server, "a").option("restart");
        let (a, _b) = (builder.source(relay.address().to_string()).start(), w.mount(&server, "b"));
        let sh = |script| crate::history::sh(w, &server, &format!("{CONNECT} {script}"));
        sh("connect a 'pragma journal_mode=wal; create table t(n); insert into t values(1);
            begin immediate; insert into t values(2)'; sync a/db-wal");
        // SQLite itself may get SIGBUS from its index before it writes.
        let mut log = std::fs::File::options().read(true).write(true).open(a.at("db-wal")).unwrap();
        Keeper::of(&a).kill();
        sh("sync a/db-wal; ls a");
        relay.cut();
        sh("ls b; echo >b/new; sync b/new; connect b 'insert into t values(3)'");
        relay.silence();
        sh("eventually ls a/new");
        assert_eq!(log.write(b"x").unwrap_err().raw_os_error(), Some(nix::libc::EIO));
        sh("touch a.go; eventually test -e a.done; test ! -e a.ok
            touch b.go; eventually test -e b.ok; test ! -e b/db-wal
            test $(sqlite3 -init /dev/null a/db 'select group_concat(n) from t') = 1,3");
    });
}
