//! PEM files that users supply. Errors never quote the file, which may hold a private key.

use dfs_core::text;
use rustls::pki_types::pem::PemObject;
use std::path::Path;

const BEGIN: &str = "-----BEGIN ";

/// All sections of one kind, at least one. An error states the cause; the caller adds the path.
pub fn read_all<T: PemObject>(path: &Path) -> Result<Vec<T>, String> {
    parse(&std::fs::read(path).map_err(|error| error.to_string())?)
}

/// The first section of one kind. Errors are those of [`read_all`].
pub fn read_first<T: PemObject>(path: &Path) -> Result<T, String> {
    Ok(read_all(path)?.swap_remove(0))
}

fn parse<T: PemObject>(bytes: &[u8]) -> Result<Vec<T>, String> {
    let text = text::normalize_lossy(bytes);
    let lines: Vec<&str> = text.lines().map(str::trim).collect();
    let (mut all, mut line) = (Vec::new(), 1);
    for section in lines.chunk_by(|_, next| !next.starts_with(BEGIN)) {
        for item in T::pem_slice_iter(section.join("\n").as_bytes()) {
            all.push(item.map_err(|_| format!("line {line}: the PEM section is malformed"))?);
        }
        line += section.len();
    }
    if all.is_empty() {
        return Err("it has no PEM section of the expected kind".into());
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustls::pki_types::CertificateDer;

    const ONE: &str = "-----BEGIN CERTIFICATE-----\nAQID\n-----END CERTIFICATE-----\n";

    fn certificates(text: &str) -> Result<Vec<Vec<u8>>, String> {
        Ok(parse::<CertificateDer>(text.as_bytes())?.iter().map(|der| der.to_vec()).collect())
    }

    #[test]
    fn regression_bom_hides_no_certificate_of_a_bundle() {
        for ending in ["\n", "\r\n", "\r"] {
            let bundle = format!("\u{feff}{ONE}").repeat(2).replace('\n', ending);
            assert_eq!(certificates(&bundle), Ok(vec![vec![1, 2, 3]; 2]), "{ending:?}");
        }
    }

    #[test]
    fn malformed_section_is_named_by_its_line() {
        for broken in [ONE.replace("AQID", "A!"), ONE.replace("-----END", "")] {
            let error = certificates(&format!("# comment\n{ONE}{broken}{ONE}")).unwrap_err();
            assert_eq!(error, "line 5: the PEM section is malformed");
        }
        certificates("text").unwrap_err();
    }
}
