//! Generates manual pages and shell completions from the programs' help.

use clap::{Args, Command};
use clap_complete::{Shell, generate};
use clap_mangen::Man;
use clap_mangen::roff::{Roff, bold, roman};
use dfs_paths::failure::{Context, Result};
use std::fs;
use std::path::{Path, PathBuf};

/// Programs with plain-text help, and the page names that are aliases for each.
const PROGRAMS: [(&str, &[&str]); 2] = [("dfs-server", &[]), ("dfs-fuse", &["mount.dfs"])];

/// Pages have no date, so that builds are reproducible.
const NO_DATE: &str = " ";

const SOURCE: &str = concat!("dfs ", env!("CARGO_PKG_VERSION"));

/// `dfs manual`
#[derive(Debug, Args)]
pub struct Manual {
    /// Output directory, laid out like /usr/share
    pub dir: PathBuf,
}

/// Writes everything below a directory, laid out as in `/usr/share`.
pub fn write(mut definition: Command, args: &Manual) -> Result<()> {
    definition.build();
    for command in definition.get_subcommands().filter(|command| !command.is_hide_set()) {
        page_of(command.clone(), &args.dir)?;
    }
    page_of(definition.clone(), &args.dir)?;
    for (shell, path) in [
        (Shell::Bash, "bash-completion/completions/dfs"),
        (Shell::Zsh, "zsh/site-functions/_dfs"),
        (Shell::Fish, "fish/vendor_completions.d/dfs.fish"),
    ] {
        let mut script = Vec::new();
        generate(shell, &mut definition, "dfs", &mut script);
        save(&args.dir.join(path), &script)?;
    }
    for (program, links) in PROGRAMS {
        let page = |name| args.dir.join(format!("man/man8/{name}.8"));
        let help = crate::mount::output_of(program, "--help")?;
        save(&page(program), page_from(program, &help).as_bytes())?;
        for link in links {
            save(&page(link), format!(".so man8/{program}.8\n").as_bytes())?;
        }
    }
    Ok(())
}

fn page_of(command: Command, dir: &Path) -> Result<()> {
    let page = Man::new(command).date(NO_DATE).source(SOURCE).manual("dfs");
    let mut text = Vec::new();
    page.render(&mut text)?;
    save(&dir.join("man/man1").join(page.get_filename()), &text)
}

fn save(path: &Path, content: &[u8]) -> Result<()> {
    let above = path.parent().unwrap_or(path);
    fs::create_dir_all(above).and_then(|()| fs::write(path, content)).at_path(path)
}

/// Converts a help text to a manual page. The first line is the summary, a line that ends in a
/// colon starts a section, and two or more spaces separate an option from its description.
fn page_from(program: &str, help: &str) -> String {
    let mut page = Roff::new();
    page.control("TH", [program, "8", NO_DATE, SOURCE, "dfs"]);
    let (what, rest) = help.split_once('\n').unwrap_or((help, ""));
    page.control("SH", ["NAME"]).text([roman(format!("{program} - {}", what.to_lowercase()))]);
    let (mut section, mut lines) = ("", rest.lines().peekable());
    while let Some(line) = lines.next() {
        let text = line.trim();
        let is_indented = line.starts_with(' ');
        let mut with_rest = |text: &str| {
            let mut all = text.to_owned();
            // An option continues on further-indented lines; a paragraph on unindented ones.
            while let Some(next) = lines.next_if(|next| match is_indented {
                true => next.starts_with("        "),
                false => !next.is_empty() && !next.starts_with(' '),
            }) {
                all = format!("{all} {}", next.trim());
            }
            all
        };
        if text.is_empty() {
            continue;
        } else if let Some(usage) = text.strip_prefix("Usage:") {
            section = "SYNOPSIS";
            page.control("SH", [section]).text([bold(usage.trim())]);
        } else if !is_indented && text.ends_with(':') {
            section = text.trim_end_matches(':');
            page.control("SH", [section.to_uppercase().as_str()]);
        } else if section == "SYNOPSIS" && is_indented {
            page.control("br", []).text([bold(text)]);
        } else if let (true, Some((option, does))) = (is_indented, text.split_once("  ")) {
            let does = with_rest(does.trim());
            page.control("TP", []).text([bold(option)]).text([roman(does)]);
        } else {
            if section == "SYNOPSIS" {
                section = "DESCRIPTION";
                page.control("SH", [section]);
            }
            page.control("PP", []).text([roman(with_rest(text))]);
        }
    }
    page.render()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_has_the_sections_and_options_of_the_help() {
        let help = "Do it\n\nUsage: it DIR\n  it -x\n\nDIR is\none.\n\nHow:\n  -x, --ex A  one\n              two\n  word=on  yes\n  By itself.\n";
        let page = page_from("it", help);
        let body = page.split_once(".SH NAME\n").unwrap().1;
        let expected = "it \\- do it\n.SH SYNOPSIS\n\\fBit DIR\\fR\n.br\n\\fBit \\-x\\fR\n\
            .SH DESCRIPTION\n.PP\nDIR is one.\n.SH HOW\n.TP\n\\fB\\-x, \\-\\-ex A\\fR\none two\n\
            .TP\n\\fBword=on\\fR\nyes\n.PP\nBy itself.\n";
        assert_eq!(body, expected);
    }
}
