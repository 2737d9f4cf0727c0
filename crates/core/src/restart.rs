//! Decides what the keeper of a mount does when its daemon has died.

use std::time::Duration;

/// Consecutive failures after which a program is given up.
const FAILURES_MAX: u32 = 10;
/// A daemon that has lived this long was not part of a crash loop.
const STABLE_AFTER: Duration = Duration::from_secs(10);
/// Each failure adds this to the pause, so that a loop outlasts a brief fault.
const PAUSE_STEP: Duration = Duration::from_millis(100);

/// How a daemon has died.
#[derive(Clone, Copy, Debug)]
pub struct Death {
    /// The time since its start.
    pub uptime: Duration,
    /// It had begun to serve requests.
    pub was_ready: bool,
    /// It got SIGKILL, which says nothing about the program.
    pub was_killed: bool,
}

/// Counts the consecutive failures of one program.
#[derive(Debug, Default)]
pub struct CrashLoop {
    failures: u32,
}

impl CrashLoop {
    /// The pause before the next start; `None` if there must be none.
    pub fn after(&mut self, death: Death) -> Option<Duration> {
        let has_worked = death.uptime >= STABLE_AFTER || death.was_ready && death.was_killed;
        self.failures = if has_worked { 0 } else { self.failures + 1 };
        let pause = if death.was_killed { Duration::ZERO } else { PAUSE_STEP * self.failures };
        (self.failures < FAILURES_MAX).then_some(pause)
    }
}

#[test]
fn only_consecutive_early_deaths_end_the_restarts() {
    let restarts = |seconds, was_ready, was_killed| {
        let death = Death { uptime: Duration::from_secs(seconds), was_ready, was_killed };
        let mut crashes = CrashLoop::default();
        (0..100).map_while(|_| crashes.after(death)).count()
    };
    assert_eq!([restarts(0, true, true), restarts(10, false, false)], [100, 100]);
    assert_eq!([restarts(0, false, true), restarts(0, false, false)], [9, 9]);
    assert_eq!(restarts(9, true, false), 9, "a request that crashes every daemon");
}
