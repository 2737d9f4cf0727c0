//! System call edge cases, run on both the local disk and a mount. The results must match, except
//! for the known differences that docs/reference/semantics.md explains.

mod content;
mod handles;
mod many;
mod names;
mod shared;
mod stable_handles;
mod unnamed;

use dfs_tests::mount::Mount;
use dfs_tests::server::Server;
use dfs_tests::world::{self, World};
use std::fmt::{Debug, Display};
use std::path::Path;
use std::time::Duration;

/// The results of a group of calls, as (call, result) pairs.
#[derive(Default)]
pub struct CallResults(Vec<(String, String)>);

impl CallResults {
    /// Records a value.
    pub fn note(&mut self, call: impl Display, value: impl Debug) {
        self.0.push((call.to_string(), format!("{value:?}")));
    }

    /// Records a call's value or errno.
    pub fn call<T: Debug, E: Into<std::io::Error>>(
        &mut self,
        call: impl Display,
        got: Result<T, E>,
    ) {
        let text = got.map_or_else(|e| errno(e.into()), |value| format!("{value:?}"));
        self.0.push((call.to_string(), text));
    }

    /// Records a call's success or errno.
    pub fn done<T, E: Into<std::io::Error>>(&mut self, call: impl Display, got: Result<T, E>) {
        self.call(call, got.map(drop));
    }
}

fn errno(error: std::io::Error) -> String {
    match error.raw_os_error() {
        Some(number) => format!("{:?}", nix::errno::Errno::from_raw(number)),
        None => error.to_string(),
    }
}

type Group = fn(&Path, &mut CallResults);

/// A known difference: the call and the mount's result.
type KnownDifference = (&'static str, &'static str);

/// Runs the groups on the local disk and on a mount, and compares the results.
fn compare(groups: &'static [(&'static str, Group)], known: &'static [KnownDifference]) {
    world::run(Duration::from_secs(300), move |w| {
        let (_server, a) = one_mount(w);
        let local = w.subdirectory("local");
        let mut answers = 0;
        let (mut wrong, mut differ) = (Vec::new(), 0);
        for (name, group) in groups {
            let [here, there] = [&local, &a.path().to_path_buf()].map(|side| {
                let work_dir = side.join(name);
                std::fs::create_dir(&work_dir).unwrap();
                let mut answers = CallResults::default();
                group(&work_dir, &mut answers);
                answers.0
            });
            assert_eq!(here.len(), there.len(), "{name}: the result counts differ");
            answers += here.len();
            for ((call, disk), (_, mount)) in here.into_iter().zip(there) {
                let excused = known.iter().find(|(known, _)| *known == call);
                differ += usize::from(excused.is_some());
                let right = excused.map_or(disk.as_str(), |(_, answer)| *answer);
                if mount != right {
                    wrong.push(format!("{name}: {call}: disk {disk}, mount {mount}"));
                } else if excused.is_some() && disk == mount {
                    wrong.push(format!("{name}: {call}: the known difference no longer occurs"));
                }
            }
        }
        assert_eq!(differ, known.len(), "some known differences were not exercised");
        assert!(wrong.is_empty(), "{} of {answers} results:\n{}", wrong.len(), wrong.join("\n"));
        w.say(format!(
            "{answers} results, {} of them known differences from the disk",
            known.len()
        ));
    });
}

fn one_mount(w: &World) -> (Server, Mount) {
    let server = w.server();
    let mount = w.mount(&server, "a");
    (server, mount)
}

#[test]
fn edges_of_names_are_those_of_a_local_disk() {
    compare(names::GROUPS, names::KNOWN);
}

#[test]
fn edges_of_content_are_those_of_a_local_disk() {
    compare(content::GROUPS, content::KNOWN);
}

#[test]
fn edges_of_handles_are_those_of_a_local_disk() {
    compare(handles::GROUPS, handles::KNOWN);
}
