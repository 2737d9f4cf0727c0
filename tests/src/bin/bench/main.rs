//! `dfs-bench` runs the same workloads in several directories and prints a comparison.
//! `scripts/bench` sets up the directories.
//!
//! `dfs-bench [OPTION VALUE]... --side LABEL FOLDER COLD...`: the first side is the baseline. COLD
//! is a shell command that empties the client's caches, or an empty string. It requires git, tar,
//! cp, grep, rm, root (to drop the kernel's caches) and 1.5 GiB in each directory.
//!
//! `dfs-bench scale` is a separate benchmark, see [`scale`].

mod big;
mod report;
mod rows;
mod run;
mod scale;
mod small;
mod tree;

use report::Report;
use run::{Run, Side};
use std::path::PathBuf;
use std::process::ExitCode;

/// A group of workloads, which runs in its own directory.
type Group = fn(&mut Run<'_>);

const GROUPS: &[(&str, Group)] = &[
    ("big", big::sequential),
    ("random", big::random),
    ("small", small::files),
    ("parallel", small::parallel),
    ("dirs", small::directories),
    ("fsync", small::append_and_sync),
    ("latency", small::latency),
    ("tree", tree::tree),
];

struct Options {
    sides: Vec<Side>,
    groups: Vec<&'static (&'static str, Group)>,
    scale: f64,
    runs: usize,
    json: Option<PathBuf>,
}

fn main() -> ExitCode {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let ran = match words.split_first() {
        Some((first, rest)) if first == "scale" => scale::run(rest),
        _ => options(&words).and_then(|options| measure(&options)),
    };
    match ran {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("dfs-bench: {error}");
            ExitCode::FAILURE
        }
    }
}

fn options(words: &[String]) -> Result<Options, String> {
    let all = || GROUPS.iter().collect();
    let mut options = Options { sides: Vec::new(), groups: all(), scale: 1.0, runs: 1, json: None };
    let mut words = words.iter().map(String::as_str);
    while let Some(option) = words.next() {
        let mut value = || words.next().ok_or(format!("{option} needs a value"));
        match option {
            "--side" => {
                let (label, directory, cold) =
                    (value()?.to_owned(), value()?.into(), value()?.to_owned());
                options.sides.push(Side { label, work_dir: directory, cold });
            }
            "--only" => options.groups = chosen(GROUPS, value()?)?,
            "--scale" => options.scale = number(option, value()?)?,
            "--runs" => options.runs = number(option, value()?)?,
            "--json" => options.json = Some(value()?.into()),
            _ => return Err(format!("unknown option {option}")),
        }
    }
    if options.sides.is_empty() {
        return Err("at least one --side is required".to_owned());
    }
    if !(options.scale > 0.0 && options.scale.is_finite()) || options.runs == 0 {
        return Err("--scale and --runs must be above zero".to_owned());
    }
    Ok(options)
}

fn number<T: std::str::FromStr>(option: &str, text: &str) -> Result<T, String> {
    text.parse().map_err(|_| format!("{option}: '{text}' is not a number"))
}

/// Returns the table entries that a comma-separated list names.
fn chosen<T>(
    table: &'static [(&str, T)],
    names: &str,
) -> Result<Vec<&'static (&'static str, T)>, String> {
    let find = |name| {
        let known = || table.iter().map(|entry| entry.0).collect::<Vec<_>>().join(", ");
        let found = table.iter().find(|entry| entry.0 == name);
        found.ok_or_else(|| format!("unknown name '{name}'; expected one of: {}", known()))
    };
    names.split(',').map(find).collect()
}

/// Runs each group on all sides before the next, so that compared values are close in time.
fn measure(options: &Options) -> Result<(), String> {
    let labels = options.sides.iter().map(|side| side.label.clone()).collect();
    let mut report = Report::new(labels, options.scale);
    for _ in 0..options.runs {
        for (name, group) in &options.groups {
            for side in &options.sides {
                eprintln!("-- {name}: {}", side.label);
                let mut run = Run::new(side, options.scale, &mut report)?;
                group(&mut run);
                run.end()?;
            }
        }
    }
    print!("{}", report.table());
    if let Some(path) = &options.json {
        std::fs::write(path, report.json()).map_err(|e| format!("{}: {e}", path.display()))?;
    }
    match report.failures() {
        0 => Ok(()),
        failures => Err(format!("{failures} measurements failed")),
    }
}
