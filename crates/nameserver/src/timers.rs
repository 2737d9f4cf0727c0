//! The long timers of a server. Tests shorten them with the environment variable
//! `DFS_TEST_TIMERS`, for example `collection=1s,repair=500ms,session=3s`.

use std::sync::OnceLock;
use std::time::Duration;

const VARIABLE: &str = "DFS_TEST_TIMERS";
/// The objects that a periodic pass checks per [`Timers::audit`] interval, on average.
const PACE: u64 = 10_000;
/// The longest interval between periodic passes, in [`Timers::audit`] intervals: two weeks.
const PACED_MAX: u64 = 14 * 24;

static TIMERS: OnceLock<Timers> = OnceLock::new();

/// The base durations; related timers are multiples of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timers {
    /// How long an object must stay unexplained before it is quarantined.
    pub collection: Duration,
    /// The interval between checks of recently written replicas.
    pub repair: Duration,
    /// The interval between attempts to raise `minver`.
    pub renewal: Duration,
    /// The session term; `None` is the term of the protocol.
    pub session: Option<Duration>,
}

impl Default for Timers {
    fn default() -> Timers {
        let (collection, repair) = (Duration::from_secs(120), Duration::from_secs(20));
        Timers { collection, repair, renewal: dfs_core::stores::TICK, session: None }
    }
}

/// The timers of this process.
pub fn timers() -> &'static Timers {
    TIMERS.get_or_init(Timers::default)
}

/// Sets the timers of this process from the environment. Has no effect after their first use.
pub fn load() -> Result<(), String> {
    let Some(text) = std::env::var_os(VARIABLE) else { return Ok(()) };
    let parsed = Timers::parse(&text.to_string_lossy());
    parsed.map(Timers::install).map_err(|why| format!("{VARIABLE}: {why}"))
}

/// The setting that has changed the timers of this process, as `VARIABLE=VALUE`.
#[doc(hidden)]
pub fn setting() -> Option<String> {
    Some(format!("{VARIABLE}={}", std::env::var(VARIABLE).ok()?))
}

impl Timers {
    /// Makes these the timers of this process. Has no effect after their first use.
    pub fn install(self) {
        TIMERS.get_or_init(|| self);
    }

    fn parse(text: &str) -> Result<Timers, String> {
        let mut timers = Timers::default();
        for setting in text.split(',') {
            let (name, value) = setting.split_once('=').unwrap_or((setting, ""));
            let value = duration(value)
                .ok_or_else(|| format!("'{setting}' is not NAME=DURATION, such as repair=500ms"))?;
            match name {
                "collection" => timers.collection = value,
                "repair" => timers.repair = value,
                "renewal" => timers.renewal = value,
                "session" => timers.session = Some(value),
                _ => return Err(format!("'{name}' is not collection, repair, renewal or session")),
            }
        }
        Ok(timers)
    }

    /// The session term, which is also the grace period after a start.
    pub fn session_term(&self) -> Duration {
        self.session.unwrap_or(dfs_core::limits::SESSION_TERM)
    }

    /// How long the data of an interrupted upload is kept for its next attempt: one hour.
    pub fn resume_term(&self) -> Duration {
        self.collection * 30
    }

    /// The shortest interval between periodic audits of all objects: one hour.
    pub fn audit(&self) -> Duration {
        self.collection * 30
    }

    /// The interval between periodic passes over this many objects; at least `shortest`. It grows
    /// with the file system, so that the average cost of the passes does not.
    pub fn paced(&self, shortest: Duration, objects: u64) -> Duration {
        let audits = objects.min(PACE * PACED_MAX) as f64 / PACE as f64;
        self.audit().mul_f64(audits).max(shortest)
    }

    /// How long garbage waits when the metadata is in an external database: one hour.
    pub fn external_garbage_delay(&self) -> Duration {
        self.collection * 30
    }

    /// How long a change waits for others before it is sent to a bucket: 20 seconds.
    #[doc(hidden)]
    pub fn bucket_delay(&self) -> Duration {
        self.collection / 6
    }

    /// The shortest interval between deletions from a bucket that has room: one minute.
    #[doc(hidden)]
    pub fn bucket_deletions(&self) -> Duration {
        self.collection / 2
    }

    /// The interval between listings of a bucket: one day.
    #[doc(hidden)]
    pub fn bucket_listing(&self) -> Duration {
        self.audit() * 24
    }

    /// How long a new leader waits for the file stores of the previous one: 30 seconds.
    pub fn store_wait(&self) -> Duration {
        (self.repair * 3 / 2).max(Duration::from_secs(5))
    }

    /// The silence after which a file store counts as absent: 31 seconds.
    pub fn store_timeout(&self) -> Duration {
        self.store_wait() + Duration::from_secs(1)
    }

    /// The interval between checks of certificates for renewal and expiry: one minute.
    #[doc(hidden)]
    pub fn certificates(&self) -> Duration {
        self.repair * 3
    }

    /// The interval between checks of a file store's disk: five seconds.
    #[doc(hidden)]
    pub fn disk_check(&self) -> Duration {
        (self.repair / 4).max(Duration::from_secs(1))
    }

    /// The shortest interval between periodic repair passes, and how long membership must be stable
    /// before surplus replicas are dropped: five minutes.
    pub fn full_repair(&self) -> Duration {
        self.repair * 15
    }
}

fn duration(text: &str) -> Option<Duration> {
    let time = dfs_core::time::parse_duration(text.strip_prefix('+').unwrap_or(text), &["ms", "s"]);
    // The bound keeps the multiples of a timer from overflowing.
    time.filter(|time| !time.is_zero() && time.as_secs() <= u64::from(u32::MAX))
}

#[test]
fn timers_are_parsed_strictly() {
    let timers = Timers::parse("repair=500ms,session=3s").unwrap();
    assert_eq!(timers.repair, Duration::from_millis(500));
    assert_eq!(timers.session, Some(Duration::from_secs(3)));
    assert_eq!(timers.collection, Timers::default().collection);
    for bad in ["", "repair", "repair=0s", "repair=1", "other=1s"] {
        assert!(Timers::parse(bad).is_err(), "{bad}");
    }
}

#[test]
fn periodic_passes_check_the_same_number_of_objects_per_hour() {
    let timers = Timers::default();
    let hours = |objects| timers.paced(timers.audit(), objects).as_secs() / 3600;
    assert_eq!([0, 10_000, 100_000, 1_000_000, u64::MAX].map(hours), [1, 1, 10, 100, 336]);
}
