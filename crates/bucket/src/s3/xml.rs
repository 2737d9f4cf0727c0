//! The few elements of S3's replies that `object_store` does not expose.

/// The contents of all elements with this name. They have no attributes and do not nest.
pub(super) fn elements<'a>(xml: &'a str, name: &str) -> Vec<&'a str> {
    let (start, end) = (format!("<{name}>"), format!("</{name}>"));
    xml.split(&start).skip(1).filter_map(|rest| Some(rest.split_once(&end)?.0.trim())).collect()
}

/// The text of the first element with this name.
pub(super) fn text(xml: &str, name: &str) -> Option<String> {
    const ENTITIES: [(&str, &str); 7] = [
        ("&#34;", "\""),
        ("&quot;", "\""),
        ("&#39;", "'"),
        ("&apos;", "'"),
        ("&lt;", "<"),
        ("&gt;", ">"),
        ("&amp;", "&"),
    ];
    let escaped = elements(xml, name).first()?.to_string();
    Some(ENTITIES.iter().fold(escaped, |text, (entity, plain)| text.replace(entity, plain)))
}

/// The name of the root element, without a namespace prefix.
pub(super) fn root(xml: &str) -> Option<&str> {
    let tag = xml.split('<').skip(1).find(|tag| !tag.starts_with(['?', '!']))?;
    let name = tag.split(|c: char| c.is_whitespace() || c == '>' || c == '/').next()?;
    name.rsplit(':').next()
}
