use super::Glob;
use proptest::prelude::*;

fn check(rows: &[(&str, &[&str], &[&str])]) {
    for (pattern, matching, others) in rows {
        let glob = Glob::new(pattern).unwrap();
        for path in matching.iter().chain(*others) {
            assert_eq!(glob.matches(path.as_bytes()), matching.contains(path), "{pattern} {path}");
        }
    }
}

#[test]
fn wildcards_stay_within_a_name_except_for_a_double_star() {
    check(&[
        ("*.rs", &["a.rs", ".rs", "a\n.rs"], &["a/b.rs", "a.rsx"]),
        ("a?b", &["a.b"], &["a/b", "ab"]),
        ("a[!x]b", &["a.b"], &["a/b", "axb"]),
        ("a[.-0]b", &["a.b", "a0b"], &["a/b"]),
        ("**", &["a", "a/b"], &[]),
        ("**/", &["a", "a/b"], &[]),
        ("**/c", &["c", "a/b/c"], &["ac", "c/d"]),
        ("a/**", &["a/b", "a/b/c"], &["a", "ab"]),
        ("a/**/**/c", &["a/c", "a/b/b/c"], &["ac", "a/bc"]),
        ("a**", &["a", "ab"], &["a/b"]),
        ("{a/**,**/b}", &["a/x/y", "b", "x/y/b"], &["a", "xb"]),
    ]);
}

#[test]
fn classes_braces_and_escapes_follow_the_shell() {
    check(&[
        ("[]a-c-]", &["]", "b", "-"], &["d"]),
        ("[^]]", &["a"], &["]"]),
        ("[[:digit:][]", &["7", "["], &["d", ":"]),
        ("x{a,{b,c}*}y", &["xay", "xby", "xc.y"], &["xy", "xa.y"]),
        ("a{,.txt}", &["a", "a.txt"], &["a."]),
        ("a,\\*\\{", &["a,*{"], &["a,b{"]),
    ]);
    for wrong in ["[", "[]", "[!", "[a-", "[b-a]", "[[:none:]]", "{a,b", "a}", "a\\"] {
        assert!(Glob::new(wrong).is_err(), "{wrong}");
    }
    assert_eq!(Glob::new("ä\\*").unwrap().literal(), Some("ä*"));
    assert_eq!(Glob::new("ä*").unwrap().literal(), None);
}

#[test]
fn regression_wildcards_match_characters() {
    check(&[
        ("M?rz", &["März", "M日rz", "M🦀rz"], &["Mrz"]),
        ("??", &["äö"], &["ä"]),
        ("[ä]*", &["ä1"], &["ö2"]),
        ("[!ä]?", &["ö2"], &["ä1", "ö"]),
        ("[α-ω]", &["λ"], &["Λ"]),
        ("[[:upper:]][[:alpha:]]", &["Äß"], &["äß"]),
    ]);
}

#[test]
fn byte_that_is_not_utf8_is_one_character() {
    let matches = |pattern, path| Glob::new(pattern).unwrap().matches(path);
    assert!(matches("caf?", b"caf\xe9") && matches("c*", b"caf\xe9") && matches("[!a]", b"\xe9"));
    assert!(matches("???", b"\xe6\x97\xc3\xa4"));
    assert!(!matches("[é\u{fffd}]", b"\xe9") && !matches("\u{fffd}", b"\xe9"));
}

#[test]
fn regression_nesting_and_repetition_are_cheap() {
    let nested = "{a,x".repeat(10_000) + "y" + &"}".repeat(10_000);
    check(&[
        (&nested, &["a", "xxa"], &["xxy"]),
        (&("*a".repeat(100) + "?"), &[&"a".repeat(255)], &[&"a".repeat(100)]),
        (&"{a,a}".repeat(200), &[&"a".repeat(200)], &[&"a".repeat(199)]),
    ]);
}

/// The definition of a match, by backtracking.
fn is_match(parts: &[&str], path: &[char]) -> bool {
    let Some((part, later)) = parts.split_first() else { return path.is_empty() };
    (0..=path.len()).any(|len| {
        let text = String::from_iter(&path[..len]);
        let fits = match *part {
            "{*}" => !text.contains('/'),
            "?" => len == 1 && text != "/",
            "[!ä]" => len == 1 && text != "/" && text != "ä",
            "{a,{ä/,}}" => ["a", "ä/", ""].contains(&&text[..]),
            "/**/" => text.starts_with('/') && text.ends_with('/'),
            literal => text == literal,
        };
        fits && is_match(later, &path[len..])
    })
}

proptest! {
    #[test]
    fn automaton_agrees_with_backtracking(
        parts in prop::collection::vec(
            prop::sample::select(&["a", "ä", "/", "{*}", "?", "[!ä]", "{a,{ä/,}}", "/**/"][..]),
            0..5,
        ),
        paths in prop::collection::vec(
            prop::collection::vec(prop::sample::select(&['a', 'ä', '/'][..]), 0..6),
            30,
        ),
    ) {
        let glob = Glob::new(&parts.concat()).unwrap();
        for path in paths {
            let text = String::from_iter(&path);
            prop_assert_eq!(glob.matches(text.as_bytes()), is_match(&parts, &path), "{}", text);
        }
    }
}
