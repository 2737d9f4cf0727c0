//! Log filters: a level, or a list of `tracing` directives.

use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;

/// Parses a log option. A plain level applies to the crates in `ours`; dependencies log at most
/// warnings. The error text is meant to follow the option's name.
pub fn filter(text: &str, ours: &[&str]) -> Result<EnvFilter, String> {
    let wrong = || {
        let levels = "use error, warn, info, debug, trace or off";
        format!("is not a log level or filter: {levels}")
    };
    if let Some(level) = level(text) {
        let below = level.min(LevelFilter::WARN);
        let ours = ours.iter().map(|name| format!(",{name}={level}"));
        return Ok(EnvFilter::new(below.to_string() + &ours.collect::<String>()));
    }
    // `tracing` would treat any other word as a module name and log everything from it.
    let known = |word: &str| level(word).is_some() || word.contains(['=', ':', '[']);
    // With a leading space, `tracing` cuts each name short or panics inside a character.
    let words: Vec<&str> = text.split(',').map(str::trim).collect();
    if !words.iter().all(|word| known(word) || ours.contains(word)) {
        return Err(wrong());
    }
    // Match field values literally: compiling a regex can take exponential time.
    EnvFilter::builder().with_regex(false).parse(words.join(",")).map_err(|_| wrong())
}

fn level(word: &str) -> Option<LevelFilter> {
    match word.to_ascii_lowercase().as_str() {
        "" => None,
        "warning" => Some(LevelFilter::WARN),
        other => other.parse().ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_and_filters_are_understood() {
        for (text, wanted) in [
            ("info", "dfs_a=info,warn"),
            ("DEBUG", "dfs_a=debug,warn"),
            ("warning", "dfs_a=warn,warn"),
            ("error", "dfs_a=error,error"),
            ("off", "dfs_a=off,off"),
            ("dfs_a", "dfs_a=trace"),
            ("dfs_a::b=trace,warn", "dfs_a::b=trace,warn"),
            (" dfs_a::b=trace, warn", "dfs_a::b=trace,warn"),
            ("warn, \u{cc}=info", "\u{cc}=info,warn"),
        ] {
            let filter = filter(text, &["dfs_a"]).unwrap_or_else(|e| panic!("{text} {e}"));
            assert_eq!(filter.to_string(), wanted, "{text}");
        }
    }

    #[test]
    fn regression_field_value_is_not_a_regex() {
        let value = "(a|b)*a".to_owned() + &"(a|b)".repeat(30);
        let filter = filter(&format!("[{{x={value}}}]=info"), &[]).unwrap();
        assert!(filter.to_string().contains(&value), "{filter}");
    }

    #[test]
    fn nonsense_is_no_filter() {
        for text in ["", "verbose", "warn,verbose", "a=b=c", "dfs_a=loud"] {
            assert!(filter(text, &["dfs_a"]).is_err(), "{text}");
        }
    }
}
