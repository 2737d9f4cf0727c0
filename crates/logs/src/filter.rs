//! What is logged: a level, or a list of directives of `tracing`.

use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;

/// Reads what an option says. A level is meant for the crates `ours`; of the libraries below them only
/// warnings are of interest. Fails with the end of a message that begins with the option.
pub fn filter(text: &str, ours: &[&str]) -> Result<EnvFilter, String> {
    let wrong = || {
        let levels = "write error, warn, info, debug, trace or off";
        format!("is not a log level or filter: {levels}")
    };
    if let Some(level) = level(text) {
        let below = level.min(LevelFilter::WARN);
        let ours = ours.iter().map(|name| format!(",{name}={level}"));
        return Ok(EnvFilter::new(below.to_string() + &ours.collect::<String>()));
    }
    // `tracing` takes any other word for the name of a module, from which everything is logged.
    let known = |word: &str| level(word).is_some() || word.contains(['=', ':', '[']);
    // With a space before one it would cut each name one letter too early, or panic within a letter.
    let words: Vec<&str> = text.split(',').map(str::trim).collect();
    if !words.iter().all(|word| known(word) || ours.contains(word)) {
        return Err(wrong());
    }
    // Values of fields stand for themselves: to build an expression can take longer than anybody waits.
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
    fn regression_value_of_a_field_is_no_expression() {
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
