//! Invitations: one-line codes that enroll a client.

use crate::Pin;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use dfs_core::{Code, FsError, Result};
use std::fmt;
use std::str::FromStr;

/// The prefix of an invitation.
const SCHEME: &str = "dfs-invite:";
const PIN: usize = 32;
const SECRET: usize = 16;

/// The single-use secret of an invitation.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Secret(pub [u8; SECRET]);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

/// An invitation. Its text form, `dfs-invite:HOST:PORT:CODE`, needs no quoting in a shell or in
/// mount options. Several addresses are separated by `+`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Invitation {
    /// The server's `HOST:PORT`, or those of several name servers separated by commas.
    pub server: String,
    /// The fingerprint of the server's CA.
    pub pin: Pin,
    /// The secret to present to the server.
    pub secret: Secret,
}

impl fmt::Display for Invitation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let code = URL_SAFE_NO_PAD.encode([&self.pin.0[..], &self.secret.0].concat());
        write!(f, "{SCHEME}{}:{code}", self.server.replace(',', "+"))
    }
}

impl FromStr for Invitation {
    type Err = FsError;

    /// Ignores surrounding whitespace. Fails with `Invalid`.
    fn from_str(text: &str) -> Result<Invitation> {
        let broken = |why: &str| FsError::new(Code::Invalid, format!("invalid invitation: {why}"));
        let rest = dfs_core::text::trim(text).strip_prefix(SCHEME);
        let rest = rest.ok_or_else(|| broken("it must begin with dfs-invite:"))?;
        let (server, code) = rest.rsplit_once(':').ok_or_else(|| broken("it is truncated"))?;
        let port = server.rsplit_once(':').filter(|(host, _)| !host.is_empty());
        if port.is_none_or(|(_, port)| port.parse::<u16>().is_err()) {
            return Err(broken("it is truncated"));
        }
        let code = URL_SAFE_NO_PAD.decode(code).ok().filter(|code| code.len() == PIN + SECRET);
        let code = code.ok_or_else(|| broken("some characters are missing or changed"))?;
        let (mut pin, mut secret) = ([0; PIN], [0; SECRET]);
        pin.copy_from_slice(&code[..PIN]);
        secret.copy_from_slice(&code[PIN..]);
        Ok(Invitation { server: server.replace('+', ","), pin: Pin(pin), secret: Secret(secret) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invitation_is_one_word_and_round_trips() {
        for server in ["nas:7440", "10.0.0.1:7440", "[::1]:7440", "one:1,two:7440"] {
            let invitation = Invitation {
                server: server.into(),
                pin: Pin([0xfb; PIN]),
                secret: Secret([7; SECRET]),
            };
            let line = invitation.to_string();
            assert!(!line.contains([' ', ',', '/', '=']), "{line}");
            assert_eq!(line.contains('+'), server.contains(','), "{line}");
            assert_eq!(format!(" {line}\n").parse::<Invitation>().unwrap(), invitation);
            for bad in [&line[..line.len() - 1], &line[4..], &line.replace(":7440", "")] {
                assert_eq!(bad.parse::<Invitation>().unwrap_err().code, Code::Invalid, "{bad}");
            }
        }
    }
}
