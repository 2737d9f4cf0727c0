//! Standard output: names, tables and JSON.

use crate::failure::Result;
use crate::text;
use serde_json::Value;
use std::borrow::Cow;
use std::io::{BufWriter, IsTerminal, Stdout, Write};

/// Buffered standard output. Call [`Output::flush`]: only that reports a closed pipe.
pub struct Output {
    stdout: BufWriter<Stdout>,
    terminal: bool,
}

pub use Align::{Left, Right};

/// How a column of a table is aligned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Align {
    /// Text.
    Left,
    /// Numbers.
    Right,
}

impl Default for Output {
    fn default() -> Output {
        let stdout = std::io::stdout();
        Output { terminal: stdout.is_terminal(), stdout: BufWriter::new(stdout) }
    }
}

impl Output {
    /// Escapes a name on a terminal, and leaves it unchanged otherwise.
    pub fn name<'n>(&self, name: &'n [u8]) -> Cow<'n, [u8]> {
        match self.terminal {
            true => match text::safe(name) {
                Cow::Borrowed(same) => Cow::Borrowed(same.as_bytes()),
                Cow::Owned(safe) => Cow::Owned(safe.into_bytes()),
            },
            false => Cow::Borrowed(name),
        }
    }

    /// Prints a name on a line of its own.
    pub fn name_line(&mut self, name: &[u8]) -> Result<()> {
        let name = self.name(name);
        self.stdout.write_all(&name)?;
        Ok(self.stdout.write_all(b"\n")?)
    }

    /// A line of text.
    pub fn line(&mut self, line: &str) -> Result<()> {
        Ok(writeln!(self.stdout, "{line}")?)
    }

    /// Prints the JSON document that is the whole output, and flushes it.
    pub fn json(&mut self, value: &Value) -> Result<()> {
        writeln!(self.stdout, "{value:#}")?;
        self.flush()
    }

    /// Whether standard output is a terminal.
    pub fn is_terminal(&self) -> bool {
        self.terminal
    }

    /// Prints a table. Names of arbitrary length belong in the last column.
    pub fn table(&mut self, aligns: &[Align], rows: &[Vec<Vec<u8>>]) -> Result<()> {
        lay_out(aligns, rows).iter().try_for_each(|line| Ok(self.stdout.write_all(line)?))
    }

    /// Flushes the buffer.
    pub fn flush(&mut self) -> Result<()> {
        Ok(self.stdout.flush()?)
    }
}

/// Builds a table row from strings or byte strings.
#[macro_export]
macro_rules! row {
    ($($cell:expr),* $(,)?) => { vec![$(Vec::<u8>::from($cell)),*] };
}

/// Lays out a table with two spaces between columns and no trailing padding.
fn lay_out(aligns: &[Align], rows: &[Vec<Vec<u8>>]) -> Vec<Vec<u8>> {
    let width = |cell: &Vec<u8>| String::from_utf8_lossy(cell).chars().count();
    let widest = |column: usize| rows.iter().map(|row| width(&row[column])).max().unwrap_or(0);
    let widths: Vec<usize> = (0..aligns.len()).map(widest).collect();
    let line = |row: &Vec<Vec<u8>>| {
        let mut line = Vec::new();
        for (column, cell) in row.iter().enumerate() {
            let pad = vec![b' '; widths[column] - width(cell)];
            let is_last = column + 1 == row.len();
            match aligns[column] {
                Align::Right => line.extend([&pad[..], cell].concat()),
                Align::Left if is_last => line.extend(cell),
                Align::Left => line.extend([cell, &pad[..]].concat()),
            }
            line.extend(if is_last { &b"\n"[..] } else { b"  " });
        }
        line
    };
    rows.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_is_aligned_by_characters() {
        let rows = [row!["N", "WHO", "WHERE"], row!["12", "Jürgen", "a"], row!["3", "x", b"\xff"]];
        let lines = lay_out(&[Align::Right, Align::Left, Align::Left], &rows).concat();
        let text = b" N  WHO     WHERE\n12  J\xc3\xbcrgen  a\n 3  x       \xff\n";
        assert_eq!(lines, text);
    }
}
