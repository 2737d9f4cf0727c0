//! Classifies GSSAPI failures by status code, because the message texts are not stable.

use crate::Refusal;
use libgssapi::error::MajorFlags as Major;

/// The side that failed. Some codes mean different things on each side.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// The client.
    Initiator,
    /// The server, while loading its key.
    Keytab,
    /// The server, while verifying a client.
    Acceptor,
}

/// MIT's first Kerberos error code. The protocol errors follow in order (RFC 4120, 7.5.9), then the
/// library errors (`krb5.h`).
const FIRST: i32 = -1_765_328_384;

/// Maps the status codes of a failed call to a reason.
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
        // The server's reply cannot be decrypted with the session key.
        31 | 41 | 46 | 158 if side == Side::Initiator => Refusal::ServerUnproven,
        31 | 44 | 45 => Refusal::OtherKey,
        32 => Refusal::Expired,
        // The ticket is not yet valid by the local clock.
        33 | 37 | 148 => Refusal::ClockSkewed,
        34 => Refusal::Replayed,
        35 => Refusal::OtherService,
        68 => Refusal::WrongRealm,
        141 | 195 => Refusal::NoTicket,
        154 | 156 | 220 => Refusal::NoKdc,
        _ => Refusal::Other,
    }
}
