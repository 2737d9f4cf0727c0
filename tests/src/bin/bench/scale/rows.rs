//! The rows of the tables.

/// How a value converts to the cost per unit of work, which is compared between sizes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Growth {
    /// Work done per second.
    Rate,
    /// The cost of one unit.
    Each,
    /// The total cost of `size` units.
    Whole,
    /// Reported but not compared.
    Told,
}

/// A performance target. Exceeding it is reported but is not a failure.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Target {
    /// No target.
    Free,
    /// Maximum ratio of the unit cost at the largest size to that at the smallest.
    Growth(f64),
    /// Every value is at most this.
    Value(f64),
}

/// One measurement.
#[derive(Clone, Copy, Debug)]
pub struct Row {
    /// The part it belongs to.
    pub part: &'static str,
    /// The row's name.
    pub name: &'static str,
    /// The unit of the value.
    pub unit: &'static str,
    /// How values are compared between sizes.
    pub growth: Growth,
    /// The performance target.
    pub target: Target,
}

const fn row(part: &'static str, name: &'static str, unit: &'static str, growth: Growth) -> Row {
    Row { part, name, unit, growth, target: Target::Free }
}

impl Row {
    const fn aims(self, target: Target) -> Row {
        Row { target, ..self }
    }
}

/// The unit of each part's sizes.
pub const SIZES: &[(&str, &str)] = &[
    ("namespace", "files"),
    ("directory", "entries"),
    ("tree", "files"),
    ("sessions", "sessions"),
    ("cache", "MiB"),
    ("sparse", "MiB"),
    ("writers", "writers"),
    ("history", "files"),
];

use Growth::{Each, Rate, Told, Whole};

/// All rows, in table order. Lookup rows are the median latency of sequential RPCs. "cold": just
/// after a server start, with nothing in memory. "read": just after a start, with the database in
/// the page cache. "warm": a repeated lookup.
pub const ROWS: &[Row] = &[
    row("namespace", "bulk load", "/s", Rate),
    row("namespace", "metadata on disk", "MiB", Whole),
    row("namespace", "lookup cold", "us", Each),
    row("namespace", "lookup read", "us", Each).aims(Target::Growth(1.5)),
    row("namespace", "lookup warm", "us", Each).aims(Target::Growth(1.5)),
    row("namespace", "create", "/s", Rate),
    row("namespace", "list", "entries/s", Rate),
    row("namespace", "open and read 1 KiB", "us", Each),
    row("namespace", "restart to first call", "s", Each).aims(Target::Value(5.0)),
    row("namespace", "server memory at start", "MiB", Told),
    row("namespace", "server memory after it", "MiB", Told),
    row("directory", "create", "/s", Rate),
    row("directory", "list", "entries/s", Rate),
    row("directory", "list with attributes", "entries/s", Rate),
    row("directory", "lookup", "us", Each),
    row("directory", "lookup of no name", "us", Each),
    row("directory", "open and read 1 KiB", "us", Each),
    row("directory", "server memory", "MiB", Told),
    row("tree", "write", "us", Each).aims(Target::Growth(1.5)),
    row("tree", "write, calls", "/1000 files", Told),
    row("tree", "read, cold", "us", Each).aims(Target::Growth(1.5)),
    row("tree", "read, cold, calls", "/1000 files", Told),
    row("tree", "stat", "us", Each),
    row("tree", "stat, calls", "/1000 files", Told).aims(Target::Value(5.0)),
    row("tree", "read", "us", Each),
    row("tree", "read, calls", "/1000 files", Told).aims(Target::Value(5.0)),
    row("tree", "shuffled", "us", Each),
    row("tree", "shuffled, calls", "/1000 files", Told).aims(Target::Value(5.0)),
    row("tree", "stat, server restarted", "us", Each).aims(Target::Growth(1.5)),
    row("tree", "stat, server restarted, calls", "/1000 files", Told),
    row("tree", "shuffled, remounted", "us", Each),
    row("tree", "shuffled, remounted, calls", "/1000 files", Told).aims(Target::Value(60.0)),
    row("tree", "daemon memory per file", "bytes", Told),
    row("sessions", "open sessions", "/s", Rate),
    row("sessions", "server memory, each", "KiB", Each),
    row("sessions", "client memory, each", "KiB", Each),
    row("sessions", "change told to all", "ms", Whole),
    row("cache", "write", "MiB/s", Rate),
    row("cache", "read cold", "MiB/s", Rate),
    row("cache", "cache of the writer, most", "MiB", Told),
    row("cache", "cache of the reader, most", "MiB", Told),
    row("sparse", "truncate, write, fsync", "ms", Each),
    row("sparse", "read back elsewhere", "ms", Each),
    row("sparse", "SEEK_DATA and SEEK_HOLE", "ms", Each),
    row("sparse", "disk at the server", "MiB", Told),
    row("sparse", "disk of both caches", "MiB", Told),
    row("writers", "write", "MiB/s", Rate),
    row("writers", "read elsewhere", "MiB/s", Rate),
    row("history", "enable", "s", Whole),
    row("history", "snapshot", "ms", Each).aims(Target::Growth(2.0)),
    row("history", "remove all", "/s", Rate),
    row("history", "server memory before", "MiB", Told),
    row("history", "server memory after", "MiB", Told),
    row("history", "metadata on disk", "MiB", Whole),
];
