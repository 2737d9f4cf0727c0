//! Timed locks, which programs without a mount hold between calls (`Paths.Fetch`).
//!
//! A lock ends when it is released or goes unused for its term. Like the write lease that backs it,
//! it does not survive a server restart.

use crate::limits::{FILE_LOCK_TERM, FILE_LOCKS};
use crate::{BootTime, Code, FsError, Ino, Result};
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// The token that a program presents to use its lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Token {
    /// Identifies the server run that issued the token.
    start: u16,
    /// Random, so that the token cannot be guessed.
    number: u128,
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}-{:032x}", self.start, self.number)
    }
}

impl FromStr for Token {
    type Err = FsError;

    fn from_str(text: &str) -> Result<Token> {
        let token = text.split_once('-').and_then(|(start, number)| {
            let start = u16::from_str_radix(start, 16).ok()?;
            Some(Token { start, number: u128::from_str_radix(number, 16).ok()? })
        });
        token.ok_or_else(|| FsError::new(Code::Invalid, "malformed lock token"))
    }
}

/// The locks of one server run. `T` is the resource that each lock holds.
#[derive(Debug)]
pub struct FileLocks<T> {
    start: u16,
    locks: BTreeMap<u128, FileLock<T>>,
}

#[derive(Debug)]
struct FileLock<T> {
    uid: u32,
    ino: Ino,
    term: Duration,
    expires: BootTime,
    resource: T,
}

impl<T> FileLocks<T> {
    /// Creates an empty table. `start` must differ from that of earlier server runs.
    pub fn new(start: u16) -> FileLocks<T> {
        FileLocks { start, locks: BTreeMap::new() }
    }

    /// Records a user's lock under a random number. `term` is capped at [`FILE_LOCK_TERM`]. Errors:
    /// `NoLocks` if the table is full.
    pub fn take(
        &mut self,
        now: BootTime,
        number: u128,
        (uid, ino): (u32, Ino),
        term: Duration,
        resource: T,
    ) -> Result<Token> {
        if self.locks.len() >= FILE_LOCKS {
            return Err(FsError::new(Code::NoLocks, "too many timed locks are held"));
        }
        let term = term.min(FILE_LOCK_TERM);
        self.locks.insert(number, FileLock { uid, ino, term, expires: now + term, resource });
        Ok(Token { start: self.start, number })
    }

    /// Restarts the term of a user's lock, checking `ino` if given. Errors: `Fenced` if the lock
    /// has ended, `NotPermitted` if another user holds it, `Invalid` if it is for another file.
    pub fn renew(&mut self, now: BootTime, token: Token, uid: u32, ino: Option<Ino>) -> Result<&T> {
        let ended = |text| FsError::new(Code::Fenced, text);
        if token.start != self.start {
            return Err(ended("the lock was lost in a server restart"));
        }
        let lock = self.locks.get_mut(&token.number).filter(|lock| now < lock.expires);
        let lock = lock.ok_or_else(|| ended("the lock was released or has expired"))?;
        if lock.uid != uid {
            return Err(FsError::new(Code::NotPermitted, "the lock belongs to another user"));
        }
        if ino.is_some_and(|ino| ino != lock.ino) {
            let text = format!("the lock belongs to another file, inode {}", lock.ino);
            return Err(FsError::new(Code::Invalid, text));
        }
        lock.expires = now + lock.term;
        Ok(&lock.resource)
    }

    /// Releases a lock and returns its resource. Errors: as for [`FileLocks::renew`].
    pub fn release(&mut self, now: BootTime, token: Token, uid: u32) -> Result<T> {
        self.renew(now, token, uid, None)?;
        let lock = self.locks.remove(&token.number);
        lock.map(|lock| lock.resource)
            .ok_or_else(|| FsError::new(Code::Fenced, "the lock has ended"))
    }

    /// The term of a lock and its expiry time.
    pub fn term(&self, token: Token) -> Option<(Duration, BootTime)> {
        self.locks.get(&token.number).map(|lock| (lock.term, lock.expires))
    }

    /// Removes the expired locks and returns their resources.
    pub fn ended(&mut self, now: BootTime) -> Vec<T> {
        let ended = self.locks.extract_if(.., |_, lock| lock.expires <= now);
        ended.map(|(_, lock)| lock.resource).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TERM: Duration = Duration::from_secs(10);

    fn at(seconds: u64) -> BootTime {
        BootTime(Duration::from_secs(seconds))
    }

    #[test]
    fn lock_ends_when_it_is_not_used_for_its_term() {
        let mut locks = FileLocks::new(3);
        let token = locks.take(at(0), 7, (1, Ino(5)), TERM, "a").unwrap();
        let long = locks.take(at(0), 8, (1, Ino(6)), TERM * 100, "b").unwrap();
        assert_eq!(locks.term(long), Some((FILE_LOCK_TERM, at(0) + FILE_LOCK_TERM)));
        assert_eq!(locks.renew(at(9), token, 1, Some(Ino(5))).unwrap(), &"a");
        assert!(locks.ended(at(18)).is_empty());
        assert_eq!(locks.renew(at(19), token, 1, None).unwrap_err().code, Code::Fenced);
        assert_eq!(locks.ended(at(19)), ["a"]);
        assert_eq!(locks.term(token), None);
    }

    #[test]
    fn lock_is_valid_only_for_its_user_file_and_server_run() {
        let mut locks = FileLocks::new(3);
        let token = locks.take(at(0), 7, (1, Ino(5)), TERM, ()).unwrap();
        let mut refused = |token, uid, ino| {
            let refused = locks.renew(at(5), token, uid, Some(Ino(ino))).unwrap_err();
            // A rejected call does not renew the term.
            assert_eq!(locks.term(Token { start: 3, number: 7 }), Some((TERM, at(10))));
            refused.code
        };
        assert_eq!(refused(token, 2, 5), Code::NotPermitted);
        assert_eq!(refused(token, 1, 6), Code::Invalid);
        assert_eq!(refused(Token { start: 2, ..token }, 1, 5), Code::Fenced);
        assert_eq!(refused(Token { number: 8, ..token }, 1, 5), Code::Fenced);
        assert_eq!(locks.release(at(5), token, 2).unwrap_err().code, Code::NotPermitted);
        locks.release(at(5), token, 1).unwrap();
        assert_eq!(locks.release(at(5), token, 1).unwrap_err().code, Code::Fenced);
    }

    #[test]
    fn locks_are_bounded_and_tokens_are_text() {
        let mut locks = FileLocks::new(u16::MAX);
        for number in 0..FILE_LOCKS as u128 {
            let token = locks.take(at(0), u128::MAX - number, (1, Ino(5)), TERM, ()).unwrap();
            assert_eq!(token.to_string().parse::<Token>().unwrap(), token);
        }
        assert_eq!(locks.take(at(0), 0, (1, Ino(5)), TERM, ()).unwrap_err().code, Code::NoLocks);
        for broken in ["", "-", "1", "x-1", "1-x", "12345-1"] {
            assert_eq!(broken.parse::<Token>().unwrap_err().code, Code::Invalid, "{broken}");
        }
    }
}
