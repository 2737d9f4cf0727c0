//! The address of a bucket: `s3://NAME/PREFIX`.

use std::fmt;
use std::path::Path;
use std::str::FromStr;

const SCHEME: &str = "s3://";

/// A bucket, and a prefix of its keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Location {
    pub(crate) bucket: String,
    /// Empty, or with a trailing slash.
    pub(crate) prefix: String,
}

impl Location {
    /// The location that a path argument names; `None` for a local path. A mistyped URL is an
    /// error, because it would otherwise name a local directory.
    pub fn of_path(path: &Path) -> Option<Result<Location, String>> {
        let text = path.to_string_lossy();
        let (scheme, rest) = text.split_once(':')?;
        let is_url = !scheme.contains('/') && rest.starts_with("//");
        (is_url || scheme.eq_ignore_ascii_case("s3")).then(|| text.parse())
    }
}

/// Errors do not quote the text, which may contain a password.
impl FromStr for Location {
    type Err = String;

    fn from_str(text: &str) -> Result<Location, String> {
        let rest = text.strip_prefix(SCHEME).ok_or("a bucket is written as s3://NAME/PREFIX")?;
        if rest.contains('@') {
            return Err("credentials belong in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, not \
                        in the URL of a bucket"
                .into());
        }
        let mut parts = rest.strip_suffix('/').unwrap_or(rest).split('/');
        let is_plain = |part: &str| {
            let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.=".contains(c);
            !["", ".", ".."].contains(&part) && part.chars().all(is_allowed)
        };
        if !parts.clone().all(is_plain) {
            return Err("the name and each part of the prefix in s3://NAME/PREFIX consist of \
                        letters, digits and -_.=, without . or .. between slashes; the server is \
                        set by AWS_ENDPOINT_URL"
                .into());
        }
        let bucket = parts.next().unwrap_or_default().to_owned();
        Ok(Location { bucket, prefix: parts.flat_map(|part| [part, "/"]).collect() })
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = format!("{SCHEME}{}/{}", self.bucket, self.prefix);
        f.write_str(text.trim_end_matches('/'))
    }
}

#[test]
fn only_plain_urls_are_locations() {
    for (text, prefix) in [("s3://b", ""), ("s3://b/", ""), ("s3://b/x/y.z/", "x/y.z/")] {
        let location: Location = text.parse().unwrap();
        assert_eq!((&*location.bucket, &*location.prefix), ("b", prefix));
        assert_eq!(location.to_string(), text.trim_end_matches('/'));
    }
    for text in ["s3://", "s3:/b", "S3://b", "s3://b//x", "s3://b/../x", "gs://b", "s3://k:hush@b"]
    {
        let error = Location::of_path(Path::new(text)).unwrap().unwrap_err();
        assert!(!error.contains("hush"), "{error}");
    }
    for text in ["backup", "./s3://b", "12:30", "/a:b"] {
        assert_eq!(Location::of_path(Path::new(text)), None);
    }
}
