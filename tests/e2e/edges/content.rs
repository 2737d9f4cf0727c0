//! File I/O edge cases: offsets, sizes, holes, limits and access modes.

use super::{CallResults, Group, KnownDifference};
use dfs_tests::mapping::{Mapping, Sharing};
use dfs_tests::test_user::TestUser;
use dfs_tests::{raw_calls, shell, sys};
use nix::libc;
use rustix::fs::{FallocateFlags, Mode, OFlags, SeekFrom};
use rustix::io::ReadWriteFlags;
use std::fs::File;
use std::io::{IoSlice, IoSliceMut, Read, Seek, Write};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::time::Duration;

pub const GROUPS: &[(&str, Group)] = &[
    ("access", access),
    ("offsets", offsets),
    ("sparse", sparse),
    ("allocation", allocation),
    ("copies", copies),
    ("vectors", vectors),
    ("pipes", pipes),
    ("append", append),
    ("direct", direct),
    ("maps", maps),
    ("limits", limits),
    ("running", running),
];

pub const KNOWN: &[KnownDifference] = &[
    ("collapse", "EOPNOTSUPP"),
    ("insert", "EOPNOTSUPP"),
    // dfs files can extend to the maximum offset; ext4 files end at 16 TiB.
    ("seek to the largest", "()"),
    ("write there", "EINVAL"),
];

fn write(path: &Path, bytes: &[u8]) -> File {
    std::fs::write(path, bytes).unwrap();
    sys::open(path, libc::O_RDWR).unwrap()
}

fn access(directory: &Path, answers: &mut CallResults) {
    let path = directory.join("f");
    write(&path, b"0123456789");
    let (reader, writer) = (File::open(&path).unwrap(), sys::open(&path, libc::O_WRONLY).unwrap());
    answers.done("write of a reader", reader.write_at(b"x", 0));
    answers.done("read of a writer", writer.read_at(&mut [0], 0));
    answers.done("truncate of a reader", reader.set_len(1));
    answers.done(
        "allocate by a reader",
        rustix::fs::fallocate(&reader, FallocateFlags::empty(), 0, 1),
    );
    answers.done("truncate a directory", nix::unistd::truncate(directory, 0));
    answers.done("truncate to less than nothing", nix::unistd::truncate(&path, -1));
    answers.done("truncate what is absent", nix::unistd::truncate(&directory.join("x"), 0));
    answers.call("empty read", reader.read_at(&mut [], 0));
    answers.call("read at the end", reader.read_at(&mut [0; 5], 10));
    answers.call("read far behind", reader.read_at(&mut [0; 5], 1 << 40));
    answers.call("read over the end", reader.read_at(&mut [0; 50], 7));
    answers.call("empty write far behind", writer.write_at(&[], 1 << 40));
    answers.note("size", reader.metadata().unwrap().len());
    answers.note("blocks are those of the bytes", reader.metadata().unwrap().blocks() > 0);
    for flags in [libc::O_SYNC, libc::O_DSYNC, libc::O_NOATIME, libc::O_LARGEFILE, libc::O_NONBLOCK]
    {
        let file = sys::open(&path, libc::O_RDWR | flags);
        answers.call(format!("write with {flags:#o}"), file.and_then(|f| f.write_at(b"abc", 0)));
    }
    std::fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(0o666)).unwrap();
    let other = TestUser::new(1000, 1000, &[]);
    let at = File::open(directory).unwrap();
    for (what, flags) in [("read", OFlags::RDONLY), ("O_NOATIME", OFlags::NOATIME)] {
        let open = || rustix::fs::openat(&at, "f", flags, Mode::empty());
        answers.done(format!("{what} by the owner"), open());
        answers.done(format!("{what} by another"), other.does(open));
    }
    answers.done("O_TRUNC of a reader", sys::open(&path, libc::O_TRUNC));
    answers.note("size after it", std::fs::metadata(&path).unwrap().len());
}

fn offsets(directory: &Path, answers: &mut CallResults) {
    let mut file = write(&directory.join("f"), b"data");
    let end = i64::MAX as u64;
    answers.done("write over the largest offset", file.write_at(b"xx", end));
    answers.done("seek to the largest", file.seek(std::io::SeekFrom::Start(end)).map(drop));
    answers.done("write there", file.write(b"xx"));
    answers.done("seek before the start", file.seek(std::io::SeekFrom::Current(i64::MIN)));
    answers.done("seek over the largest", file.seek(std::io::SeekFrom::Current(i64::MAX)));
    answers.call("seek from the end", file.seek(std::io::SeekFrom::End(-1)));
    answers.call("read there", file.read(&mut [0; 9]));
    answers.done(
        "allocate over the largest",
        rustix::fs::fallocate(&file, FallocateFlags::empty(), end, 1),
    );
    answers.done("allocate nothing", rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, 0));
    answers.done("read at the largest", file.read_at(&mut [0; 1], end));
}

fn sparse(directory: &Path, answers: &mut CallResults) {
    // The end of the largest file that ext4 can hold is at 16 TiB less a block.
    const LAST: u64 = (16 << 40) - 8192;
    const MIB: u64 = 1 << 20;
    let file = write(&directory.join("f"), b"");
    answers.done("write near 16 TiB", file.write_at(b"end", LAST));
    answers.done("write in the middle", file.write_at(&[7; 65_536], 3 * MIB));
    answers.note("size", file.metadata().unwrap().len());
    answers.note("is sparse", file.metadata().unwrap().blocks() < 4096);
    for (what, from) in [
        ("data from 0", SeekFrom::Data(0)),
        ("hole from 0", SeekFrom::Hole(0)),
        ("data in data", SeekFrom::Data(3 * MIB + 5)),
        ("hole from data", SeekFrom::Hole(3 * MIB)),
        ("data from behind", SeekFrom::Data(3 * MIB + 65_536)),
        ("hole at the end", SeekFrom::Hole(LAST)),
        ("data behind the end", SeekFrom::Data(LAST + 3)),
        ("hole behind the end", SeekFrom::Hole(LAST + 3)),
        ("hole far behind", SeekFrom::Hole(1 << 62)),
    ] {
        let found = rustix::fs::seek(&file, from);
        // ext4 finds data at the start of its block.
        answers.call(what, found.map(|at| if at > MIB * MIB { at / 4096 } else { at }));
    }
    let mut bytes = [1; 10];
    answers.call("read in the hole", file.read_at(&mut bytes, 1 << 42));
    answers.note("it is zeros", bytes);
    answers.done("cut in the hole", file.set_len(1 << 42));
    answers.done("grow again", file.set_len((1 << 43) + 1));
    answers.call("read where the end was", file.read_at(&mut bytes, 1 << 43));
    answers.note("it is a zero", bytes[0]);
    answers.done("fsync", file.sync_all());
}

fn allocation(directory: &Path, answers: &mut CallResults) {
    let file = write(&directory.join("f"), &[1; 200_000]);
    let (keep, punch) = (FallocateFlags::KEEP_SIZE, FallocateFlags::PUNCH_HOLE);
    let zero = FallocateFlags::ZERO_RANGE;
    for (what, flags, at, length) in [
        ("keep", keep, 0, 1_000_000),
        ("punch", punch | keep, 5_000, 100_000),
        ("punch behind the end", punch | keep, 190_000, 1_000_000),
        ("punch without keep", punch, 0, 10),
        ("zero", zero, 150_000, 1_000),
        ("zero over the end", zero, 199_000, 2_000),
        ("zero, keep", zero | keep, 200_000, 100_000),
        ("punch and zero", punch | zero | keep, 0, 10),
        ("grow", FallocateFlags::empty(), 0, 262_145),
        ("unknown", FallocateFlags::from_bits_retain(0x4000), 0, 10),
        ("collapse", FallocateFlags::COLLAPSE_RANGE, 0, 65_536),
        ("insert", FallocateFlags::INSERT_RANGE, 65_536, 65_536),
    ] {
        answers.done(what, rustix::fs::fallocate(&file, flags, at, length));
        if what != "collapse" && what != "insert" {
            answers.note(format!("size after {what}"), file.metadata().unwrap().len());
        }
        if what == "grow" {
            let bytes = std::fs::read(directory.join("f")).unwrap();
            answers.note("ones", bytes.iter().filter(|byte| **byte == 1).count());
        }
    }
    let reader = File::open(directory).unwrap();
    answers.done("of a directory", rustix::fs::fallocate(&reader, keep, 0, 10));
}

fn copies(directory: &Path, answers: &mut CallResults) {
    let bytes: Vec<u8> = (0..100_000u32).map(|number| number as u8).collect();
    let (from, to) = (write(&directory.join("from"), &bytes), write(&directory.join("to"), b"old"));
    let copy = |from: &File, at: u64, to: &File, at_to: u64, length: usize| {
        let (mut at, mut at_to) = (at, at_to);
        rustix::fs::copy_file_range(from, Some(&mut at), to, Some(&mut at_to), length)
    };
    answers.call("all", copy(&from, 0, &to, 0, 100_000));
    answers.call("over the end", copy(&from, 99_000, &to, 200_000, 5_000));
    answers.call("behind the end", copy(&from, 100_000, &to, 0, 10));
    answers.call("nothing", copy(&from, 0, &to, 0, 0));
    answers.call("inside, apart", copy(&from, 0, &from, 50_000, 10_000));
    answers.call("inside, overlapping", copy(&from, 0, &from, 100, 10_000));
    let appending = sys::open(&directory.join("to"), libc::O_WRONLY | libc::O_APPEND).unwrap();
    answers.call("to one that appends", copy(&from, 0, &appending, 0, 10));
    let reader = File::open(directory.join("to")).unwrap();
    answers.call("to a reader", copy(&from, 0, &reader, 0, 10));
    answers.call("from a writer", copy(&appending, 0, &to, 0, 10));
    answers.call("of a directory", copy(&File::open(directory).unwrap(), 0, &to, 0, 10));
    answers.call("from /proc", copy(&File::open("/proc/self/status").unwrap(), 0, &to, 0, 10));
    answers.call("to the largest offset", copy(&from, 0, &to, i64::MAX as u64, 10));
    let read = std::fs::read(directory.join("to")).unwrap();
    answers.note("result", (read.len(), read[..100_000] == bytes, &read[200_000..200_004]));
    let elsewhere =
        write(&std::env::temp_dir().join(format!("dfs-copy-{}", std::process::id())), b"12345");
    answers.call("sendfile", rustix::fs::sendfile(&to, &elsewhere, Some(&mut 0), 5));
    answers.call("std::fs::copy", std::fs::copy(directory.join("from"), directory.join("third")));
}

fn vectors(directory: &Path, answers: &mut CallResults) {
    let file = write(&directory.join("f"), b"");
    let parts = [IoSlice::new(b"ab"), IoSlice::new(b""), IoSlice::new(b"cde")];
    for (what, at, flags) in [
        ("plain", 0, ReadWriteFlags::empty()),
        ("DSYNC", 5, ReadWriteFlags::DSYNC),
        ("SYNC", 10, ReadWriteFlags::SYNC),
        ("APPEND", 0, ReadWriteFlags::APPEND),
        ("HIPRI", 0, ReadWriteFlags::HIPRI),
        ("unknown", 0, ReadWriteFlags::from_bits_retain(0x1000_0000)),
    ] {
        answers.call(format!("pwritev2 {what}"), rustix::io::pwritev2(&file, &parts, at, flags));
    }
    let (mut one, mut two) = ([0; 3], [0; 30]);
    let mut room = [IoSliceMut::new(&mut one), IoSliceMut::new(&mut two)];
    answers.call("preadv2", rustix::io::preadv2(&file, &mut room, 1, ReadWriteFlags::empty()));
    answers.note("read", (one, two));
    answers.call("writev", (&file).write_vectored(&parts));
    answers.note("content", std::fs::read(directory.join("f")).unwrap());
}

fn pipes(directory: &Path, answers: &mut CallResults) {
    let bytes: Vec<u8> = (0..50_000u32).map(|number| (number % 251) as u8).collect();
    let (from, to) = (write(&directory.join("from"), &bytes), write(&directory.join("to"), b""));
    let (reader, writer) = std::io::pipe().unwrap();
    answers.call("splice to a pipe", raw_calls::splice(&from, &writer, 20_000));
    answers.call("splice from a pipe", raw_calls::splice(&reader, &to, 20_000));
    answers.note("same", std::fs::read(directory.join("to")).unwrap() == bytes[..20_000]);
    let (mine, theirs) = std::os::unix::net::UnixStream::pair().unwrap();
    answers
        .call("sendfile to a socket", rustix::fs::sendfile(&mine, &from, Some(&mut 1_000), 10_000));
    let mut got = vec![0; 10_000];
    (&theirs).read_exact(&mut got).unwrap();
    answers.note("same", got == bytes[1_000..11_000]);
    answers.call("sendfile at the end", rustix::fs::sendfile(&mine, &from, Some(&mut 50_000), 10));
    let appending = sys::open(&directory.join("to"), libc::O_WRONLY | libc::O_APPEND).unwrap();
    (&writer).write_all(b"more").unwrap();
    answers.call("splice to one that appends", raw_calls::splice(&reader, &appending, 4));
}

fn append(directory: &Path, answers: &mut CallResults) {
    let path = directory.join("f");
    write(&path, b"first");
    let file = sys::open(&path, libc::O_RDWR | libc::O_APPEND).unwrap();
    answers.call("pwrite of one that appends", file.write_at(b"second", 0));
    answers.call("content", std::fs::read_to_string(&path));
    answers.call("position", (&file).stream_position());
    answers.done("write", (&file).write_all(b"third"));
    answers.call("position after it", (&file).stream_position());
    answers.done("cut", file.set_len(3));
    answers.done("write after the cut", (&file).write_all(b"!"));
    answers.call("content", std::fs::read_to_string(&path));
    let other = sys::open(&path, libc::O_RDWR).unwrap();
    rustix::fs::fcntl_setfl(&other, rustix::fs::OFlags::APPEND).unwrap();
    answers.done("write after F_SETFL", (&other).write_all(b"?"));
    answers.call("content", std::fs::read_to_string(&path));
    answers.call("read of one that appends", file.read_at(&mut [0; 100], 0));
}

fn direct(directory: &Path, answers: &mut CallResults) {
    let path = directory.join("f");
    write(&path, &[5; 10_000]);
    // The memory must be aligned on a local disk; pages of a mapping are.
    let source = write(&directory.join("source"), &[9; 8192]);
    let memory = Mapping::new(&source, 8192, Sharing::Private, false).unwrap();
    let file = sys::open(&path, libc::O_RDWR | libc::O_DIRECT).unwrap();
    answers.call("write", memory.write_to(&file, 4096, 4096));
    answers.call(
        "seen at once",
        std::fs::read(&path).map(|bytes| (bytes.len(), bytes[4095], bytes[4096])),
    );
    answers.call("write over the end", memory.write_to(&file, 8192, 8192));
    answers.note("size", file.metadata().unwrap().len());
    answers.call(
        "read",
        memory.read_from(&file, 8192, 0).map(|n| (n, memory.get(0, 1), memory.get(4096, 1))),
    );
    answers.call("read at the end", memory.read_from(&file, 4096, 16_384));
    let cached = sys::open(&path, libc::O_RDWR).unwrap();
    cached.write_at(&[3; 10], 0).unwrap();
    answers.call("sees cached writes", memory.read_from(&file, 4096, 0).map(|_| memory.get(0, 11)));
}

fn maps(directory: &Path, answers: &mut CallResults) {
    let path = directory.join("f");
    let file = write(&path, &[1; 10_000]);
    let reader = File::open(&path).unwrap();
    answers
        .done("shared, writable, of a reader", Mapping::new(&reader, 4096, Sharing::Shared, false));
    answers.done(
        "of a directory",
        Mapping::new(&File::open(directory).unwrap(), 4096, Sharing::Shared, true),
    );
    answers.done("of nothing", Mapping::new(&file, 0, Sharing::Shared, true));
    let mut private = Mapping::new(&reader, 10_000, Sharing::Private, false).unwrap();
    private.put(0, b"private");
    answers.note("private stores stay", std::fs::read(&path).unwrap()[0]);
    let mut shared = Mapping::new(&file, 10_000, Sharing::Shared, false).unwrap();
    shared.put(5_000, b"shared");
    answers.note("shared stores are read at once", &std::fs::read(&path).unwrap()[5_000..5_006]);
    answers.done("msync", shared.sync());
    file.write_at(b"written", 100).unwrap();
    answers.note("writes are seen in the mapping", shared.get(100, 7));
    answers.note("behind the end", shared.get(9_999, 1));
    drop((file, reader));
    std::fs::remove_file(&path).unwrap();
    shared.put(0, b"still");
    answers.note("without a name", shared.get(0, 5));
    answers.done("msync without a name", shared.sync());
}

/// Process resource limits cut writes short as setrlimit(2) specifies.
fn limits(directory: &Path, answers: &mut CallResults) {
    let script = "trap '' XFSZ
        prlimit --pid $$ --fsize=100000
        dd if=/dev/zero of=a bs=70000 count=2 status=none; echo $?; stat -c %s a
        truncate -s 200000 b; echo $?; stat -c %s b
        fallocate -l 200000 c; echo $?; stat -c %s c
        dd if=/dev/zero of=a bs=4096 seek=50 count=1 status=none; echo $?; stat -c %s a";
    let output = shell::try_script(Duration::from_secs(60), directory, script);
    for (number, line) in String::from_utf8_lossy(&output.stdout).lines().enumerate() {
        answers.note(format!("line {number}"), line);
    }
    let errors = String::from_utf8_lossy(&output.stderr).into_owned();
    answers.note("too large", errors.matches("File too large").count());
}

/// Programs and libraries on the mount.
fn running(directory: &Path, answers: &mut CallResults) {
    let program = directory.join("sleep");
    std::fs::copy("/bin/sleep", &program).unwrap();
    let writer = sys::open(&program, libc::O_WRONLY).unwrap();
    answers.done(
        "start while it is written",
        std::process::Command::new(&program).arg("0").status().map(drop),
    );
    drop(writer);
    let start = || std::process::Command::new(&program).arg("60").spawn();
    let mut child =
        dfs_tests::wait::until(Duration::from_secs(60), "the writer is gone", || start().ok());
    answers.done("write while it runs", sys::open(&program, libc::O_WRONLY));
    answers.done("truncate while it runs", nix::unistd::truncate(&program, 1));
    answers.done("unlink while it runs", std::fs::remove_file(&program));
    child.kill().unwrap();
    answers.call("its end", child.wait().map(|status| status.code()));
    let script = directory.join("script");
    std::fs::write(&script, "#!/bin/sh\necho ran\n").unwrap();
    answers.done("without the right to", std::process::Command::new(&script).output());
    std::fs::set_permissions(&script, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    answers.call("a script", std::process::Command::new(&script).output().map(|o| o.stdout));
}
