//! Limits on the length of files. Clippy limits that of functions.

use crate::assert_none;
use crate::source::files;

const MEDIAN_MAX: usize = 200;
const P90_MAX: usize = 400;
const FILE_MAX: usize = 500;

#[test]
fn sizes_of_files_are_bounded() {
    let mut sizes: Vec<(usize, String)> =
        files(".rs").into_iter().map(|f| (f.text.lines().count(), f.path)).collect();
    sizes.sort();
    let at = |part: usize| sizes[(sizes.len() - 1) * part / 100].0;
    assert!(at(50) < MEDIAN_MAX, "median file has {} lines", at(50));
    assert!(at(90) < P90_MAX, "one file in ten has {} lines or more", at(90));
    let too_long =
        sizes.iter().filter(|f| f.0 > FILE_MAX).map(|(n, path)| format!("{path}: {n} lines"));
    assert_none("a file has at most 500 lines", too_long.collect());
}
