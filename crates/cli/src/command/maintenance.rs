//! `dfs fsck`, `dfs scrub` and `dfs gc`

use crate::args::Table;
use clap::Args;
use dfs_paths::client::Client;
use dfs_paths::failure::{Failure, Result};
use dfs_paths::output::Output;
use dfs_paths::progress::Progress;
use dfs_paths::text;
use dfs_proto::v1::{CheckReq, CleanRep, CleanReq, Finding};
use serde_json::json;

/// The rate limit for reading file data.
#[derive(Clone, Copy, Debug, Args)]
pub struct RateLimit {
    /// Maximum bytes of file data to read per second; 0 means unlimited
    #[arg(long, value_name = "BYTES", default_value = "64M", value_parser = text::bytes)]
    pub rate: u64,
}

/// `dfs fsck`
#[derive(Debug, Args)]
pub struct Fsck {
    #[command(flatten)]
    pub table: Table,
    /// Also verify the checksums of all file data, as `dfs scrub` does
    #[arg(long)]
    pub data: bool,
    /// Repair the problems that can be fixed without data loss
    #[arg(long)]
    pub repair: bool,
    #[command(flatten)]
    pub pace: RateLimit,
}

/// `dfs scrub`
#[derive(Debug, Args)]
pub struct Scrub {
    #[command(flatten)]
    pub table: Table,
    #[command(flatten)]
    pub pace: RateLimit,
}

/// `dfs gc`
#[derive(Debug, Args)]
pub struct Gc {
    #[command(flatten)]
    pub table: Table,
    /// Only report what would be removed
    #[arg(long)]
    pub dry_run: bool,
    /// Also delete all quarantined objects that no file refers to
    #[arg(long)]
    pub purge_quarantine: bool,
    /// Accept metadata that was rolled back or replaced, and let deletion resume
    #[arg(long, conflicts_with = "dry_run")]
    pub accept_history: bool,
}

/// Checks the metadata and all file data.
pub async fn scrub(client: &Client, args: &Scrub) -> Result<()> {
    let Scrub { table, pace } = *args;
    fsck(client, &Fsck { table, data: true, repair: false, pace }).await
}

/// Checks the file system, prints the findings, and fails if there are any.
pub async fn fsck(client: &Client, args: &Fsck) -> Result<()> {
    let Fsck { data, repair, pace, .. } = *args;
    let request = CheckReq { user: None, data, repair, bytes_per_second: pace.rate };
    let mut check = client.maintenance().check(request).await?;
    let (mut out, mut found) = (Output::default(), Vec::new());
    let (mut progress, mut done, mut warnings) = (Progress::none(), 0, 0);
    let inodes = loop {
        let news = check.next().await?;
        if done == 0 && args.data {
            progress = Progress::with_total(news.all_bytes);
        }
        progress.add(news.done_bytes - done);
        done = news.done_bytes;
        if !news.findings.is_empty() && !args.table.json {
            // A check can take hours, so print findings immediately.
            progress.suspend(|| {
                news.findings.iter().try_for_each(|finding| out.name_line(&describe(finding)))?;
                out.flush()
            })?;
        }
        for warning in &news.warnings {
            progress.suspend(|| eprintln!("dfs: warning: {}", text::safe(&describe(warning))));
        }
        warnings += news.warnings.len();
        found.extend(news.findings);
        if news.end {
            break news.inodes;
        }
    };
    progress.end();
    if args.table.json {
        out.json(&found.iter().map(to_json).collect())?;
    } else {
        let looked_at =
            if args.data { text::size(done) + " of content" } else { "no content read".into() };
        let repaired = found.iter().filter(|finding| !finding.repair.is_empty()).count();
        let wrong = match (found.len(), repaired) {
            (0, _) if warnings > 0 => "nothing is wrong outside the trash and time travel".into(),
            (0, _) => "nothing is wrong".to_owned(),
            (all, 0) => format!("damage found: {all}"),
            (all, repaired) => format!("damage found: {all}, repaired: {repaired}"),
        };
        out.line(&format!("{inodes} files and directories, {looked_at}: {wrong}"))?;
    }
    out.flush()?;
    if found.is_empty() { Ok(()) } else { Err(Failure::Reported) }
}

fn path_of(finding: &Finding) -> Option<Vec<u8>> {
    let path = finding.path.as_ref()?;
    let path = if finding.raw_path.is_empty() { path.as_bytes() } else { &finding.raw_path[..] };
    Some([&b"/"[..], path].concat())
}

/// Formats a finding as `PATH: problem (repair)`.
fn describe(finding: &Finding) -> Vec<u8> {
    let who = path_of(finding).unwrap_or_else(|| match finding.file_id {
        0 if !finding.store.is_empty() => format!("store {}", finding.store).into_bytes(),
        0 => b"metadata".to_vec(),
        ino => format!("inode {ino}").into_bytes(),
    });
    let done = match finding.repair.as_str() {
        "" => String::new(),
        done => format!(" ({done})"),
    };
    [&who, &b": "[..], finding.what.as_bytes(), done.as_bytes()].concat()
}

fn to_json(finding: &Finding) -> serde_json::Value {
    json!({
        "path": path_of(finding).map(|path| String::from_utf8_lossy(&path).into_owned()),
        "inode": finding.file_id,
        "store": (!finding.store.is_empty()).then_some(&finding.store),
        "wrong": finding.what,
        "repaired": (!finding.repair.is_empty()).then_some(&finding.repair),
    })
}

/// Collects garbage now. Fails if deletion is suspended.
pub async fn gc(client: &Client, args: &Gc) -> Result<()> {
    let Gc { dry_run, purge_quarantine, accept_history, .. } = *args;
    let request = CleanReq { user: None, dry_run, purge_quarantine, accept_history };
    let reply = client.maintenance().collect_garbage(request).await?;
    if (purge_quarantine || accept_history) && !reply.has_quarantine {
        return Err(Failure::line("this server has no quarantine").hint("upgrade dfs-server"));
    }
    let CleanRep { removed, removed_bytes, waiting, waiting_bytes, kept, .. } = reply;
    let CleanRep { quarantined, quarantined_bytes, purged, purged_bytes, suspended, .. } = reply;
    let mut out = Output::default();
    if args.table.json {
        out.json(&json!([{
            "dry_run": args.dry_run,
            "removed": removed,
            "removed_bytes": removed_bytes,
            "waiting": waiting,
            "waiting_bytes": waiting_bytes,
            "kept": kept,
            "quarantined": quarantined,
            "quarantined_bytes": quarantined_bytes,
            "purged": purged,
            "purged_bytes": purged_bytes,
            "suspended": !suspended.is_empty(),
        }]))?;
    } else {
        let verb = if args.dry_run { "would be removed" } else { "removed" };
        out.line(&format!("{removed} objects {verb}, {}", text::size(removed_bytes)))?;
        if waiting > 0 {
            let bytes = text::size(waiting_bytes);
            out.line(&format!("{waiting} more are unreferenced and not due yet, {bytes}"))?;
        }
        if purged > 0 {
            let bytes = text::size(purged_bytes);
            out.line(&format!("{purged} objects {verb} from quarantine, {bytes}"))?;
        }
        if quarantined > 0 {
            let bytes = text::size(quarantined_bytes);
            out.line(&format!("{quarantined} objects in quarantine, {bytes}"))?;
        }
    }
    out.flush()?;
    match suspended.is_empty() {
        true => Ok(()),
        false => Err(Failure::line(format!("deletion is suspended: {suspended}"))),
    }
}
