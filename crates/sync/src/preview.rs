//! `dfs sync --dry-run`: prints the first step for each path, and changes nothing.

use crate::error::{Refusal, StepError};
use crate::local::watcher;
use crate::sides::Sides;
use crate::start::reconcile::{RemoteTree, remote_tree};
use crate::step::diverged;
use dfs_core::BootTime;
use dfs_core::sync::{DeletionBurst, Direction, EntryContent, Follow, OneWay, Step, above};
use dfs_paths::failure::{Context, ErrorReporter, Result};
use dfs_paths::output::Output;
use dfs_paths::text;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Attempts to examine a path that is being changed.
const ATTEMPTS: usize = 10;

enum Plan {
    Step(Step),
    Rename(Vec<u8>, Follow),
}

impl Plan {
    fn is_deletion(&self) -> bool {
        matches!(self, Plan::Step(Step::DeleteHere | Step::DeleteThere))
    }
}

/// Prints what a run would do. `sides` has a copy of the journal.
pub async fn run(sides: &Arc<Sides>, confirmed: bool) -> Result<()> {
    let mut errors = ErrorReporter::new();
    if let Some(failure) = &sides.ignore.error {
        return Err(failure.clone());
    }
    let plans = plans(sides, &mut errors).await?;
    let mut renamed = BTreeSet::new();
    for (path, plan) in &plans {
        if let Plan::Rename(from, _) = plan {
            renamed.extend([&path[..], from]);
        }
    }
    let (mut output, mut deleted) = (Output::default(), [0; 2]);
    for (path, plan) in &plans {
        let is_renamed = matches!(plan, Plan::Step(_)) && renamed.contains(&path[..]);
        if is_renamed || above(path).any(|dir| renamed.contains(dir)) {
            continue;
        }
        if let Some(action) = action(plan, sides.direction) {
            output.line(&format!("{}: would be {action}", text::safe(path)))?;
        }
        let journal = sides.journal.lock();
        let is_file =
            journal.get(path).is_some_and(|r| r.stored.state.thing != EntryContent::Directory);
        if let Plan::Step(step @ (Step::DeleteHere | Step::DeleteThere)) = plan {
            deleted[usize::from(*step == Step::DeleteHere)] += usize::from(is_file);
        }
    }
    let files = sides.journal.lock().files();
    let stops = |more: usize| {
        more > 0
            && (more == files
                || !DeletionBurst::default().allows(BootTime::default(), more, files - more))
    };
    if !confirmed && deleted.into_iter().any(stops) {
        output.line("these deletions would wait for --confirm")?;
    }
    output.flush()?;
    errors.end()
}

/// The plan for each path. A directory is deleted only if nothing stays in it.
async fn plans(sides: &Arc<Sides>, errors: &mut ErrorReporter) -> Result<Vec<(Vec<u8>, Plan)>> {
    let (mut plans, mut occupied) = (Vec::new(), BTreeSet::new());
    for path in paths(sides, errors).await? {
        let planned = plan(sides, &path).await;
        if !planned.as_ref().is_ok_and(Plan::is_deletion) {
            occupied.extend(above(&path).map(<[u8]>::to_vec));
        }
        match planned {
            Ok(plan) => plans.push((path, plan)),
            Err(StepError::Refused(why)) => errors.add(why.to_failure(&path))?,
            Err(error) => return Err(error.into_failure(text::safe(&path))),
        }
    }
    plans.retain(|(path, plan)| !plan.is_deletion() || !occupied.contains(path));
    Ok(plans)
}

/// The paths of both sides that are not ignored.
async fn paths(sides: &Sides, errors: &mut ErrorReporter) -> Result<BTreeSet<Vec<u8>>> {
    let there = match sides.remote.ino {
        0 => Ok(RemoteTree::new()),
        _ => remote_tree(&sides.remote.client, &sides.remote.path).await,
    };
    let there = there.about(&sides.remote.path)?.into_iter();
    let there = there
        .filter(|(path, one)| !sides.ignore.has(path, one.state.thing == EntryContent::Directory));
    let here = watcher::scan(&sides.root, b"", &sides.ignore, None);
    for (path, error) in here.unreadable {
        errors.add(Refusal::System(error).to_failure(&path))?;
    }
    Ok(here.found.into_iter().map(|(path, _)| path).chain(there.map(|(path, _)| path)).collect())
}

async fn plan(sides: &Arc<Sides>, path: &[u8]) -> Result<Plan, StepError> {
    for _ in 0..ATTEMPTS {
        match Box::pin(sides.examine(path, Duration::ZERO)).await {
            Ok(found) => match (found.origin, found.action) {
                (Some((from, follow)), _) => return Ok(Plan::Rename(from, follow)),
                (None, OneWay::Step(step)) => return Ok(Plan::Step(step)),
                (None, OneWay::Diverged) => {
                    return Err(StepError::Refused(diverged(sides.direction)));
                }
                (None, OneWay::Forget) if found.record.is_none() => {
                    return Ok(Plan::Step(Step::Nothing));
                }
                (None, OneWay::Forget) => sides.journal.lock().set(path, None)?,
            },
            Err(StepError::Wait(pause)) => tokio::time::sleep(pause).await,
            Err(StepError::Changed) => {}
            Err(error) => return Err(error),
        }
    }
    Err(StepError::Refused(Refusal::Rule("it keeps changing")))
}

fn action(plan: &Plan, direction: Direction) -> Option<String> {
    let action = match plan {
        Plan::Rename(_, Follow::Neither) => return None,
        Plan::Rename(from, follow) => {
            let side = if *follow == Follow::Here { "locally" } else { "on the server" };
            return Some(format!("renamed {side} from {}", text::safe(from)));
        }
        Plan::Step(Step::Nothing | Step::Agree | Step::Compare) => return None,
        Plan::Step(Step::Keep(_)) => "given the same attributes on both sides",
        Plan::Step(Step::Fetch) => "downloaded",
        Plan::Step(Step::Store) => "uploaded",
        Plan::Step(Step::DeleteHere) => "deleted locally",
        Plan::Step(Step::DeleteThere) => "deleted on the server",
        Plan::Step(Step::Conflict) if direction == Direction::Upload => {
            "uploaded, with the server's version as a conflict copy"
        }
        Plan::Step(Step::Conflict) => "downloaded, with the local version as a conflict copy",
    };
    Some(action.to_owned())
}
