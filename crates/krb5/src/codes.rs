//! What the numbers mean that GSSAPI gives for a failure. Its texts are for people, and change.

use crate::Refusal;
use libgssapi::error::MajorFlags as Major;

/// Who failed: some numbers tell of different things at either end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// The client.
    Initiator,
    /// The server, when it looks for its key.
    Keytab,
    /// The server, about a client.
    Acceptor,
}

/// MIT's number of the first error of Kerberos. The protocol's own follow in order (RFC 4120, 7.5.9),
/// then those of the library (`krb5.h`).
const FIRST: i32 = -1_765_328_384;

/// The reason behind a failed call.
pub fn refusal(side: Side, major: Major, minor: u32) -> Refusal {
    let routine = major.bits() & 0x00ff_0000;
    let is = |flag: Major| routine == flag.bits();
    if is(Major::GSS_S_BAD_BINDINGS) {
        return Refusal::OtherChannel;
    }
    if is(Major::GSS_S_DEFECTIVE_TOKEN) {
        return Refusal::Malformed;
    }
    if is(Major::GSS_S_NO_CRED) {
        return match side {
            Side::Initiator => Refusal::NoTicket,
            Side::Keytab => Refusal::NoKey,
            // The key is there, but the token asks for another mechanism.
            Side::Acceptor => Refusal::Malformed,
        };
    }
    match minor.cast_signed().wrapping_sub(FIRST) {
        7 => Refusal::UnknownService,
        // What the server sent as its proof cannot be decrypted with the key of the ticket.
        31 | 41 | 46 | 158 if side == Side::Initiator => Refusal::ServerUnproven,
        31 | 44 | 45 => Refusal::OtherKey,
        32 => Refusal::Expired,
        // By the clock of this machine the ticket begins later.
        33 | 37 | 148 => Refusal::ClockSkewed,
        34 => Refusal::Replayed,
        35 => Refusal::OtherService,
        68 => Refusal::WrongRealm,
        141 | 195 => Refusal::NoTicket,
        154 | 156 | 220 => Refusal::NoKdc,
        _ => Refusal::Other,
    }
}
