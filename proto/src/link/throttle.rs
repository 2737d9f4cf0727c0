//! Holds back writes to a TCP socket while its [`Window`] is full.

use super::socket;
use super::window::Window;
use std::os::fd::RawFd;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::{Instant, Sleep, sleep};

/// The kernel does not signal acknowledgements, so a full window is polled, at growing intervals.
const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub(super) struct Throttle {
    socket: Option<RawFd>,
    window: Window,
    opened: Instant,
    /// Bytes that may be written without asking the kernel again.
    credit: usize,
    pause: Option<Pin<Box<Sleep>>>,
    next_pause: Duration,
}

impl Throttle {
    /// Without a socket, nothing is held back.
    pub fn new(socket: Option<RawFd>) -> Throttle {
        let (window, opened) = (Window::new(), Instant::now());
        Throttle { socket, window, opened, credit: 0, pause: None, next_pause: PAUSE_MIN }
    }

    /// How many of `len` bytes may be written now; at least one, unless `len` is 0.
    pub fn poll_credit(&mut self, cx: &mut Context<'_>, len: usize) -> Poll<usize> {
        while self.credit < len {
            if let Some(pause) = &mut self.pause {
                ready!(pause.as_mut().poll(cx));
                self.pause = None;
            }
            let counters = self.socket.and_then(socket::counters);
            let credit = counters.map(|now| self.window.credit(self.opened.elapsed(), now));
            self.credit = credit.and_then(|credit| credit.try_into().ok()).unwrap_or(usize::MAX);
            if self.credit > 0 {
                self.next_pause = PAUSE_MIN;
                break;
            }
            self.pause = Some(Box::pin(sleep(self.next_pause)));
            self.next_pause = (self.next_pause * 3 / 2).min(PAUSE_MAX);
        }
        Poll::Ready(len.min(self.credit))
    }

    pub fn spend(&mut self, bytes: usize) {
        self.credit = self.credit.saturating_sub(bytes);
    }

    /// Makes the next write ask the kernel, because the link may have become slower.
    pub fn remeasure(&mut self) {
        self.credit = 0;
    }
}
