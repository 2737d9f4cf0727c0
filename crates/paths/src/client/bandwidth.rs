//! `--bwlimit`: paces file data. All transfers of a process share the limit of each direction.

use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// Unused time that a transfer may make up for, which covers the delays of timers.
const CREDIT: Duration = Duration::from_millis(50);
/// The smallest flow control window of HTTP/2 that does not need to be negotiated first.
const WINDOW_MIN: u64 = 64 << 10;

/// Transfers take turns of at most this many bytes, so that a large batch does not stop the others.
const TURN: usize = 64 << 10;

/// A limit in bytes per second for each direction.
#[derive(Clone, Copy, Debug, Default)]
pub struct Bandwidth(pub Option<u64>);

impl Bandwidth {
    /// Bytes per second; `None` without a limit, which 0 also selects.
    pub fn rate(self) -> Option<u64> {
        self.0.filter(|rate| *rate > 0)
    }

    /// The bytes that the server may send ahead on one stream. A large window would be a burst.
    pub(crate) fn window(self, usual: u32) -> u32 {
        self.rate().map_or(usual, |rate| (rate / 8).clamp(WINDOW_MIN, usual.into()) as u32)
    }

    pub(crate) fn pacers(self) -> Pacers {
        let pacer = || Pacer(self.rate().map(|rate| (rate, Mutex::new(Instant::now()))));
        Pacers { up: pacer(), down: pacer() }
    }
}

/// The pacers of both directions.
#[derive(Default)]
pub struct Pacers {
    pub up: Pacer,
    pub down: Pacer,
}

/// The rate, and the time until which it is used up.
#[derive(Default)]
pub struct Pacer(Option<(u64, Mutex<Instant>)>);

impl Pacer {
    /// Waits for the time that these bytes take, taking turns with concurrent calls.
    pub async fn pace(&self, bytes: usize) {
        let Some((rate, used_until)) = &self.0 else { return };
        for turn in (0..bytes).step_by(TURN).map(|done| TURN.min(bytes - done)) {
            let due = {
                let mut used_until = used_until.lock();
                let idle_since = Instant::now().checked_sub(CREDIT).unwrap_or(*used_until);
                let time = Duration::from_secs_f64(turn as f64 / *rate as f64);
                *used_until = idle_since.max(*used_until) + time;
                *used_until
            };
            // A timer is too coarse for each turn of a high rate.
            if due > Instant::now() {
                sleep_until(due).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn concurrent_transfers_share_the_limit_and_a_pause_is_not_saved_up() {
        let pacers = Bandwidth(Some(100_000)).pacers();
        // The clock is simulated.
        tokio::time::sleep(Duration::from_secs(60)).await;
        let (began, up) = (Instant::now(), &pacers.up);
        tokio::join!(up.pace(100_000), up.pace(200_000), pacers.down.pace(300_000));
        assert_eq!(began.elapsed(), Duration::from_secs(3) - CREDIT);
    }

    #[tokio::test(start_paused = true)]
    async fn small_transfer_waits_for_one_turn_of_a_large_one() {
        let (pacers, began) = (Bandwidth(Some(TURN as u64)).pacers(), Instant::now());
        let small = async {
            pacers.up.pace(TURN).await;
            began.elapsed()
        };
        let ((), waited) = tokio::join!(biased; pacers.up.pace(100 * TURN), small);
        assert_eq!(waited, Duration::from_secs(2));
    }
}
