//! The record of how a repeated task has fared. Health reports read it instead of looking for
//! known causes of failure.

use crate::BootTime;
use std::time::Duration;

/// The last success and the last error of a task.
#[derive(Clone, Debug, Default)]
pub struct Outcome {
    succeeded: Option<BootTime>,
    error: Option<(BootTime, String)>,
    /// The errors since the last success, and the time of the first.
    failures: u32,
    failing_since: BootTime,
    /// The start of the attempt in flight.
    running: Option<BootTime>,
}

/// Whether a task works.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// No attempt has ended yet.
    Unknown,
    /// The last attempt has succeeded.
    Ok {
        /// The time since then.
        age: Duration,
    },
    /// The last attempt has failed, or the current one is stalled.
    Failing {
        /// The error.
        cause: String,
        /// The time since the first error in a row, or since the stalled attempt began.
        lasts: Duration,
    },
}

impl Outcome {
    /// Starts an attempt that may hang. Calling it again records progress.
    pub fn begin(&mut self, now: BootTime) {
        self.running = Some(now);
    }

    /// Ends an attempt that shows nothing about the task.
    pub fn cancel(&mut self) {
        self.running = None;
    }

    /// Ends an attempt.
    pub fn record(&mut self, now: BootTime, result: Result<(), String>) {
        self.running = None;
        match result {
            Ok(()) => (self.succeeded, self.failures) = (Some(now), 0),
            Err(cause) => {
                if self.failures == 0 {
                    self.failing_since = now;
                }
                (self.error, self.failures) = (Some((now, cause)), self.failures.saturating_add(1));
            }
        }
    }

    /// The state of the task. An attempt that has made no progress for `stall` counts as failing.
    pub fn verdict(&self, now: BootTime, stall: Duration) -> Verdict {
        if let Some(lasts) = self.running_for(now).filter(|lasts| *lasts >= stall) {
            return Verdict::Failing {
                cause: format!("no progress for {} s", lasts.as_secs()),
                lasts,
            };
        }
        match (&self.error, self.succeeded) {
            (Some((_, cause)), _) if self.failures > 0 => {
                Verdict::Failing { cause: cause.clone(), lasts: now.since(self.failing_since) }
            }
            (_, Some(at)) => Verdict::Ok { age: now.since(at) },
            _ => Verdict::Unknown,
        }
    }

    /// The number of errors since the last success.
    pub fn failures(&self) -> u32 {
        self.failures
    }

    /// For how long the attempt in flight has made no progress.
    pub fn running_for(&self, now: BootTime) -> Option<Duration> {
        self.running.map(|began| now.since(began))
    }

    /// Whether an attempt has ended at or after this time.
    pub fn has_ended_since(&self, time: BootTime) -> bool {
        self.succeeded.is_some_and(|at| at >= time) || self.error_since(time).is_some()
    }

    /// The last error if it is from this time or later, even if a success has followed.
    pub fn error_since(&self, time: BootTime) -> Option<&str> {
        self.error.as_ref().filter(|(at, _)| *at >= time).map(|(_, cause)| cause.as_str())
    }
}

#[test]
fn verdict_follows_the_last_attempt_and_a_stall() {
    let (seconds, mut outcome) = (Duration::from_secs, Outcome::default());
    let (at, stall) = (|time| BootTime(seconds(time)), seconds(10));
    let failing = |cause: &str, lasts| Verdict::Failing { cause: cause.into(), lasts };
    outcome.begin(at(1));
    assert_eq!(outcome.verdict(at(10), stall), Verdict::Unknown);
    outcome.record(at(10), Err("first".into()));
    outcome.record(at(12), Err("second".into()));
    assert_eq!(outcome.verdict(at(13), stall), failing("second", seconds(3)));
    outcome.record(at(14), Ok(()));
    outcome.begin(at(15));
    assert_eq!(outcome.verdict(at(24), stall), Verdict::Ok { age: seconds(10) });
    assert_eq!(outcome.verdict(at(25), stall), failing("no progress for 10 s", stall));
    assert_eq!((outcome.error_since(at(12)), outcome.error_since(at(13))), (Some("second"), None));
    assert!(outcome.has_ended_since(at(14)) && !outcome.has_ended_since(at(15)));
}
