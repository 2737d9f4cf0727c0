//! Parses option lists into [`Options`].

use super::{Options, table};
use crate::exit::{Failure, Result};
use crate::fstab;

/// Minimum similarity for a suggestion (Jaro-Winkler, 0 to 1).
const SIMILAR: f64 = 0.75;

impl Options {
    /// Adds a comma-separated option list; later options win. `sloppy` ignores unknown options
    /// (mount(8) `-s`). Fails with one line that names the option.
    pub fn add(&mut self, list: &str, sloppy: bool) -> Result<()> {
        for word in list.split(',').map(str::trim).filter(|word| !word.is_empty()) {
            if fstab::ignores(word) {
                continue;
            }
            if let Some(why) = fstab::refuses(word) {
                return Err(Failure::usage(format!("option '{word}' {why}")));
            }
            match self.set(word) {
                Ok(false) if !sloppy => return Err(unknown(word)),
                Ok(_) => {}
                Err(why) => return Err(Failure::usage(format!("option '{word}' {why}"))),
            }
        }
        Ok(())
    }

    /// Applies one option. `Ok(false)` if the key is unknown, or its value is missing or unwanted.
    fn set(&mut self, word: &str) -> std::result::Result<bool, String> {
        let (key, text) = split(word);
        let mut choices = Vec::new();
        for (spelling, set) in table::spellings() {
            let (known, value) = split(spelling);
            if known != key || value.is_some() != text.is_some() {
                continue;
            }
            if value == text || spelling.contains(char::is_uppercase) {
                return set(self, text.unwrap_or_default()).map(|()| true);
            }
            choices.extend(value);
        }
        match choices.is_empty() {
            true => Ok(false),
            false => Err(format!("is unknown: write {}", choices.join(" or "))),
        }
    }
}

/// The key and the value of an option.
fn split(word: &str) -> (&str, Option<&str>) {
    word.split_once('=').map_or((word, None), |(key, value)| (key, Some(value)))
}

/// The error for an unknown option, with the most similar known one.
fn unknown(word: &str) -> Failure {
    let (key, value) = split(word);
    let keys = || table::spellings().map(|(spelling, _)| split(spelling).0);
    if keys().any(|known| known == key) {
        let why = if value.is_some() { "takes no value" } else { "needs a value" };
        return Failure::usage(format!("option '{word}' {why}"));
    }
    let nearest = keys()
        .map(|known| (strsim::jaro_winkler(key, known), known))
        .max_by(|a, b| a.0.total_cmp(&b.0))
        .filter(|(similarity, _)| *similarity >= SIMILAR);
    Failure::usage(match nearest {
        Some((_, known)) => format!("unknown option '{word}': did you mean '{known}'?"),
        None => format!("unknown option '{word}': see dfs-fuse --help"),
    })
}
