//! Compiles the text of a pattern into states.

use super::{Glob, Member, State};
use crate::{Code, FsError, Result};

/// Fails with `Invalid` for a malformed pattern.
pub(super) fn compile(pattern: &str) -> Result<Glob> {
    // No path ends with a slash, so `**/` would match nothing.
    let rest = if pattern == "**/" { "**" } else { pattern };
    let mut parser = Parser { rest, ..Parser::default() };
    parser.run().map_err(|why| FsError::new(Code::Invalid, format!("invalid pattern: {why}")))?;
    let literal = |state: &State| if let State::Literal(c) = state { Some(*c) } else { None };
    let prefix = parser.states.iter().map_while(literal).collect();
    Ok(Glob { states: parser.states, prefix, suffix: parser.suffix })
}

#[derive(Default)]
struct Parser<'a> {
    rest: &'a str,
    states: Vec<State>,
    /// The literal characters since the last wildcard or brace.
    suffix: String,
    /// The open braces, innermost last.
    groups: Vec<Group>,
    position: Position,
}

/// What precedes the next character.
#[derive(Clone, Copy, Default, PartialEq)]
enum Position {
    /// A slash, or nothing.
    #[default]
    NameStart,
    /// The `{` or `,` of a group.
    AlternativeStart,
    InName,
}

/// An open `{`, with the states whose targets are not known yet.
struct Group {
    /// The state before the current alternative.
    fork: usize,
    /// The state after each earlier alternative.
    exits: Vec<usize>,
}

impl Parser<'_> {
    fn run(&mut self) -> Result<(), String> {
        while let Some(c) = self.take() {
            match c {
                '?' => self.push(State::Class { is_negated: true, members: Vec::new() }),
                '*' => self.star(),
                '[' => self.class()?,
                '{' => self.begin_alternative(Vec::new()),
                ',' | '}' => match self.groups.pop() {
                    Some(group) => self.end_alternative(group, c == '}'),
                    None if c == ',' => self.push(State::Literal(c)),
                    None => return Err("'}' has no '{'".into()),
                },
                '\\' => {
                    let escaped = self.take().ok_or("it ends with '\\'")?;
                    self.push(State::Literal(escaped));
                }
                c => self.push(State::Literal(c)),
            }
        }
        if self.groups.is_empty() { Ok(()) } else { Err("'{' is not closed".into()) }
    }

    fn take(&mut self) -> Option<char> {
        let mut characters = self.rest.chars();
        let first = characters.next();
        self.rest = characters.as_str();
        first
    }

    fn skip(&mut self, text: &str) -> bool {
        self.rest.strip_prefix(text).map(|rest| self.rest = rest).is_some()
    }

    fn push(&mut self, state: State) {
        match state {
            State::Literal(c) => self.suffix.push(c),
            _ => self.suffix.clear(),
        }
        let is_slash = matches!(state, State::Literal('/'));
        self.position = if is_slash { Position::NameStart } else { Position::InName };
        self.states.push(state);
    }

    /// `**` crosses directories only as a whole name.
    fn star(&mut self) {
        let is_double = self.skip("*") && self.position != Position::InName;
        let ends_alternative = !self.groups.is_empty() && self.rest.starts_with([',', '}']);
        let is_last = self.rest.is_empty() || ends_alternative;
        if is_double && self.skip("/") {
            self.push(State::Fork(self.states.len() + 3));
            self.push(State::AnyPath);
            self.push(State::Literal('/'));
            self.suffix.clear();
        } else if is_double && is_last && self.position == Position::NameStart {
            self.push(State::AnyPath);
        } else {
            self.push(State::Star);
        }
    }

    fn begin_alternative(&mut self, exits: Vec<usize>) {
        let fork = self.states.len();
        self.groups.push(Group { fork, exits });
        self.push(State::Fork(fork + 1));
        self.position = Position::AlternativeStart;
    }

    fn end_alternative(&mut self, Group { fork, mut exits }: Group, is_last: bool) {
        exits.push(self.states.len());
        let next = self.states.len() + 1;
        self.push(State::Jump(next));
        if is_last {
            for exit in exits {
                self.states[exit] = State::Jump(next);
            }
        } else {
            self.states[fork] = State::Fork(next);
            self.begin_alternative(exits);
        }
    }

    /// A backslash is an ordinary member, as is `]` in the first place.
    fn class(&mut self) -> Result<(), String> {
        let (is_negated, mut members) = (self.skip("!") || self.skip("^"), Vec::new());
        while members.is_empty() || !self.skip("]") {
            members.push(self.member()?);
        }
        self.push(State::Class { is_negated, members });
        Ok(())
    }

    fn member(&mut self) -> Result<Member, String> {
        const UNCLOSED: &str = "'[' is not closed";
        if let Some(inner) = self.rest.strip_prefix("[:") {
            let after = inner.trim_start_matches(|c: char| c.is_ascii_lowercase());
            if let Some(rest) = after.strip_prefix(":]") {
                self.rest = rest;
                return named_class(&inner[..inner.len() - after.len()]).map(Member::Named);
            }
        }
        let first = self.take().ok_or(UNCLOSED)?;
        let is_range = !self.rest.starts_with("-]") && self.skip("-");
        let last = if is_range { self.take().ok_or(UNCLOSED)? } else { first };
        if last < first {
            return Err(format!("the range from {first:?} to {last:?} is empty"));
        }
        Ok(Member::Range(first, last))
    }
}

/// The classes of POSIX, as in a UTF-8 locale.
fn named_class(name: &str) -> Result<fn(char) -> bool, String> {
    Ok(match name {
        "alnum" => char::is_alphanumeric,
        "alpha" => char::is_alphabetic,
        "blank" => |c| c == ' ' || c == '\t',
        "cntrl" => char::is_control,
        "digit" => |c| c.is_ascii_digit(),
        "graph" => |c| !c.is_control() && !c.is_whitespace(),
        "lower" => char::is_lowercase,
        "print" => |c| !c.is_control(),
        "punct" => |c| !c.is_control() && !c.is_whitespace() && !c.is_alphanumeric(),
        "space" => char::is_whitespace,
        "upper" => char::is_uppercase,
        "xdigit" => |c| c.is_ascii_hexdigit(),
        _ => return Err(format!("[:{name}:] is not a class")),
    })
}
