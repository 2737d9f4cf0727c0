//! The kernel's counters of a TCP socket.

use std::os::fd::RawFd;
use std::time::Duration;

/// A snapshot of `TCP_INFO` (tcp(7)).
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counters {
    /// Bytes that the peer has acknowledged.
    pub acknowledged: u64,
    /// Bytes that have arrived.
    pub received: u64,
    /// Written bytes that are still unsent or unacknowledged.
    pub backlog: u64,
    pub is_retransmitting: bool,
    /// The shortest round-trip time.
    pub round_trip: Duration,
}

/// `None` if the socket is not a TCP socket.
#[allow(unsafe_code)]
pub(super) fn counters(socket: RawFd) -> Option<Counters> {
    let mut len = size_of::<libc::tcp_info>() as libc::socklen_t;
    let mut backlog: libc::c_int = 0;
    // SAFETY: all-zero bytes are a valid `tcp_info`, and the kernel writes at most `len` bytes of
    // it. `TIOCOUTQ` writes one `int`.
    let (status, info) = unsafe {
        let mut info: libc::tcp_info = std::mem::zeroed();
        let to = (&raw mut info).cast();
        let status = libc::getsockopt(socket, libc::IPPROTO_TCP, libc::TCP_INFO, to, &raw mut len);
        (status | libc::ioctl(socket, libc::TIOCOUTQ, &raw mut backlog), info)
    };
    (status == 0).then(|| Counters {
        acknowledged: info.tcpi_bytes_acked,
        received: info.tcpi_bytes_received,
        backlog: backlog.unsigned_abs().into(),
        is_retransmitting: info.tcpi_retransmits > 0,
        round_trip: Duration::from_micros(info.tcpi_min_rtt.min(info.tcpi_rtt).into()),
    })
}
