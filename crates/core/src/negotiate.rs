//! Negotiates the protocol version and optional features (PROTOCOL 2.1, 11).
//!
//! A peer without a common version or a required feature is refused with a readable message. A
//! feature that only one side supports is ignored.

use crate::limits::{PROTOCOL_MAX, PROTOCOL_MIN};
use crate::{Code, FsError, Result};

/// The client releases promises on request (`Trim`). Other clients must drop everything instead.
pub const TRIM: &str = "trim";

/// The client supports directory delegations (`docs/internals/design/delegated-directories.md`).
pub const DELEGATION: &str = "delegation";

/// The client keeps working directories and mounts attached when all names of a directory are
/// invalidated, so its promises may be broken to delegate the directory to another client.
pub const EVICTION: &str = "eviction";

/// The client adopts the credentials in `Attached.acts_as`, so it can predict the server's
/// permission checks although all its calls act as one user.
pub const ACCOUNT: &str = "account";

/// The features that this build supports.
pub const FEATURES: &[&str] = &[TRIM, DELEGATION, EVICTION, ACCOUNT];

/// The features that both sides support.
pub fn common(theirs: &[String]) -> Vec<&'static str> {
    FEATURES.iter().copied().filter(|ours| theirs.iter().any(|name| name == ours)).collect()
}

/// The newest protocol number of this program that a peer speaks too. `TooOld` if there is none.
pub fn protocol(min: u32, max: u32) -> Result<u32> {
    let common = max.min(PROTOCOL_MAX);
    if common >= min.max(PROTOCOL_MIN) {
        return Ok(common);
    }
    let (theirs, ours) = (numbers(min, max), numbers(PROTOCOL_MIN, PROTOCOL_MAX));
    Err(FsError::new(Code::TooOld, format!("the peer speaks protocol {theirs}, this side {ours}")))
}

/// Fails with `TooOld` if `required` names something that is not among `present`.
pub fn demand<R: AsRef<str>, P: AsRef<str>>(required: &[R], present: &[P]) -> Result<()> {
    let missing = |name: &&R| !present.iter().any(|have| have.as_ref() == name.as_ref());
    match required.iter().find(missing) {
        None => Ok(()),
        Some(name) => {
            // The name is untrusted: truncate it and escape control characters.
            let name: String = name.as_ref().chars().take(NAME_DISPLAY_MAX).collect();
            Err(FsError::new(Code::TooOld, format!("the required feature {name:?} is missing")))
        }
    }
}

/// Maximum number of characters of a peer's feature name in a message.
const NAME_DISPLAY_MAX: usize = 64;

/// Formats a range of protocol versions.
pub fn numbers(min: u32, max: u32) -> String {
    if min == max { format!("{min}") } else { format!("{min} to {max}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn protocol_is_the_newest_common_one() {
        assert_eq!(protocol(PROTOCOL_MIN, PROTOCOL_MAX).unwrap(), PROTOCOL_MAX);
        assert_eq!(protocol(0, u32::MAX).unwrap(), PROTOCOL_MAX);
        let newer = protocol(PROTOCOL_MAX + 1, PROTOCOL_MAX + 3).unwrap_err();
        let older = protocol(0, PROTOCOL_MIN - 1).unwrap_err();
        assert_eq!((newer.code, older.code), (Code::TooOld, Code::TooOld));
        let theirs = format!("protocol {} to {}, this side", PROTOCOL_MAX + 1, PROTOCOL_MAX + 3);
        assert!(newer.message.contains(&theirs), "{newer}");
        assert_eq!(protocol(PROTOCOL_MAX, 0).unwrap_err().code, Code::TooOld, "inverted range");
    }

    #[test]
    fn features_are_those_of_both() {
        let theirs = ["of-the-future".to_string(), TRIM.to_string(), TRIM.to_string()];
        assert_eq!(common(&theirs), [TRIM]);
        assert_eq!(common(&[]), [""; 0]);
    }

    #[test]
    fn required_feature_that_is_missing_is_named() {
        demand(&["a"], &["b", "a"]).unwrap();
        demand::<&str, &str>(&[], &[]).unwrap();
        let refused = demand(&["a", "c"], &["a"]).unwrap_err();
        assert_eq!(refused.code, Code::TooOld);
        assert!(refused.message.contains("\"c\""), "{refused}");
        let long = "x".repeat(1 << 20);
        assert!(demand(&[long], &[""]).unwrap_err().message.len() < 200);
    }
}
