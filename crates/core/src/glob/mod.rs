//! Glob patterns, for listings and for the ignore rules of sync.
//!
//! `?` and `[…]` match one character. A byte that is not UTF-8 counts as a character that is in no
//! class. A match takes at most the length of the pattern times the length of the path, and nothing
//! is recursive, so a pattern may come from any client. `globset` matches bytes, and panics when a
//! pattern exceeds a limit of its regular expressions.

mod ignore;
mod parse;
#[cfg(test)]
mod tests;

use crate::Result;
pub use ignore::IgnoreRules;

/// A compiled pattern with `*`, `?`, `[a-z]`, `{a,b}`, `**` and `\`.
#[derive(Debug)]
pub struct Glob {
    /// The states of a nondeterministic automaton. The position after the last one accepts.
    states: Vec<State>,
    /// Every match starts with this text.
    prefix: String,
    /// Every match ends with this text.
    suffix: String,
}

/// A state leads to the next one, unless it names a target. All targets lie ahead.
#[derive(Debug)]
enum State {
    Literal(char),
    /// One character other than `/`. `?` is the negated empty class.
    Class {
        is_negated: bool,
        members: Vec<Member>,
    },
    /// Any number of characters other than `/`.
    Star,
    /// Any number of characters.
    AnyPath,
    /// Leads both to the next state and to the target.
    Fork(usize),
    Jump(usize),
}

#[derive(Debug)]
enum Member {
    Range(char, char),
    /// A class such as `[:alpha:]`.
    Named(fn(char) -> bool),
}

impl Glob {
    /// Compiles a pattern. Fails with `Invalid` if it is malformed.
    pub fn new(pattern: &str) -> Result<Glob> {
        parse::compile(pattern)
    }

    /// The only path that matches, if the pattern has no wildcard.
    fn literal(&self) -> Option<&str> {
        (self.prefix.chars().count() == self.states.len()).then_some(&self.prefix)
    }

    /// Whether the whole of `path` matches.
    pub fn matches(&self, path: &[u8]) -> bool {
        if !path.starts_with(self.prefix.as_bytes()) || !path.ends_with(self.suffix.as_bytes()) {
            return false;
        }
        let mut active = vec![false; self.states.len() + 1];
        active[0] = true;
        self.skip_ahead(&mut active);
        let mut characters = path.utf8_chunks().flat_map(|chunk| {
            chunk.valid().chars().map(Some).chain(chunk.invalid().iter().map(|_| None))
        });
        characters.all(|c| self.consume(&mut active, c)) && active[self.states.len()]
    }

    /// Advances the active states over one character. Returns whether any state remains.
    fn consume(&self, active: &mut [bool], c: Option<char>) -> bool {
        let (mut remains, is_slash) = (false, c == Some('/'));
        active[self.states.len()] = false;
        // Backwards, so that a state does not consume the character after its predecessor did.
        for (at, state) in self.states.iter().enumerate().rev() {
            if !std::mem::take(&mut active[at]) {
                continue;
            }
            let (accepts, next) = match state {
                State::Literal(literal) => (c == Some(*literal), at + 1),
                State::Class { is_negated, members } => {
                    let is_member = c.is_some_and(|c| members.iter().any(|it| it.contains(c)));
                    (!is_slash && is_member != *is_negated, at + 1)
                }
                State::Star => (!is_slash, at),
                State::AnyPath => (true, at),
                State::Fork(_) | State::Jump(_) => continue,
            };
            active[next] |= accepts;
            remains |= accepts;
        }
        self.skip_ahead(active);
        remains
    }

    /// Activates the states that are reachable without a character.
    fn skip_ahead(&self, active: &mut [bool]) {
        for (at, state) in self.states.iter().enumerate() {
            match state {
                _ if !active[at] => {}
                State::Star | State::AnyPath => active[at + 1] = true,
                State::Fork(target) => (active[at + 1], active[*target]) = (true, true),
                State::Jump(target) => active[*target] = true,
                State::Literal(_) | State::Class { .. } => {}
            }
        }
    }
}

impl Member {
    fn contains(&self, c: char) -> bool {
        match self {
            Member::Range(first, last) => (*first..=*last).contains(&c),
            Member::Named(contains) => contains(c),
        }
    }
}
