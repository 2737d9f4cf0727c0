//! Finds the pings in one direction of an HTTP/2 connection (RFC 9113, 4.1 and 6.7).

const HEADER: usize = 9;
/// Length of the preface with which a client begins.
const PREFACE: usize = 24;
const PING: u8 = 0x6;
const ACK: u8 = 0x1;

/// A position in a sequence of frames, and the pings up to it.
#[derive(Debug, Default)]
pub(super) struct Frames {
    /// Bytes until the next header.
    skip: usize,
    header: [u8; HEADER],
    filled: usize,
    pub pings: u64,
    pub ping_replies: u64,
}

impl Frames {
    pub fn new(is_from_client: bool) -> Frames {
        Frames { skip: if is_from_client { PREFACE } else { 0 }, ..Frames::default() }
    }

    /// Advances by the next bytes of the connection.
    pub fn scan(&mut self, mut bytes: &[u8]) {
        loop {
            let skipped = self.skip.min(bytes.len());
            self.skip -= skipped;
            bytes = &bytes[skipped..];
            let taken = (HEADER - self.filled).min(bytes.len());
            self.header[self.filled..][..taken].copy_from_slice(&bytes[..taken]);
            self.filled += taken;
            bytes = &bytes[taken..];
            if self.filled < HEADER {
                return;
            }
            let [high, middle, low, kind, flags, ..] = self.header;
            (self.skip, self.filled) = (u32::from_be_bytes([0, high, middle, low]) as usize, 0);
            match (kind, flags & ACK) {
                (PING, 0) => self.pings += 1,
                (PING, _) => self.ping_replies += 1,
                _ => {}
            }
        }
    }
}

/// A ping, or the reply to one.
#[cfg(test)]
pub(super) fn ping(is_reply: bool) -> Vec<u8> {
    [&[0, 0, 8, PING, u8::from(is_reply), 0, 0, 0, 0][..], &[0; 8]].concat()
}

#[test]
fn pings_are_found_in_pieces_of_any_size_but_not_inside_data() {
    let data = [&[0, 0, 17, 0, 0, 0, 0, 0, 1][..], &ping(false)].concat();
    let empty = vec![0, 0, 0, 4, ACK, 0, 0, 0, 0];
    let all = [vec![PING; PREFACE], empty, ping(false), data, ping(true), ping(false)].concat();
    for size in 1..=all.len() {
        let mut frames = Frames::new(true);
        all.chunks(size).for_each(|piece| frames.scan(piece));
        assert_eq!((frames.pings, frames.ping_replies), (2, 1), "pieces of {size} bytes");
    }
}
