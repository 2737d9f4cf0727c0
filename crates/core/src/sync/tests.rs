use super::*;

const OLD: Timestamp = Timestamp { seconds: 5, nanos: 1 };
const NEW: Timestamp = Timestamp { seconds: 6, nanos: 1 };
const ROUND: Timestamp = Timestamp { seconds: 7, nanos: 0 };

fn file(size: u64, checksum: u128, mtime: Timestamp) -> State {
    let thing = EntryContent::File { size, checksum: Some(checksum) };
    State { thing, kept: SyncedAttrs { mode: 0o644, mtime, xattrs: 0 } }
}

fn other(thing: EntryContent) -> State {
    State { thing, kept: SyncedAttrs::default() }
}

/// A file as the server reports it, without a checksum.
fn remote_file(state: &State, version: u64) -> RemoteState {
    let mut state = state.clone();
    if let EntryContent::File { checksum, .. } = &mut state.thing {
        *checksum = None;
    }
    RemoteState { state, version, ino: 0 }
}

const LARGE: u64 = 1 << 20;

/// One letter for each state: the agreed file A, changed ones, a directory, links.
fn state(letter: char) -> Option<State> {
    Some(match letter {
        '-' => return None,
        'A' => file(LARGE, 1, OLD),
        // Another content of the same size.
        'B' => file(LARGE, 2, NEW),
        // Another content of the same size and time.
        'T' => file(LARGE, 7, OLD),
        // Another size.
        'C' => file(LARGE + 1, 3, NEW),
        // The same size, with an uninformative time.
        'R' => file(LARGE, 4, ROUND),
        'S' => file(LARGE, 5, ROUND),
        // A small file.
        'E' => file(3, 6, OLD),
        'D' => other(EntryContent::Directory),
        'L' => other(EntryContent::Link(b"l".into())),
        'M' => other(EntryContent::Link(b"m".into())),
        _ => unreachable!("no state {letter}"),
    })
}

fn version(letter: char) -> u64 {
    if "DLM".contains(letter) { 0 } else { letter as u64 }
}

/// Decides the step for three letters: agreed, local and server state.
fn step(line: &str) -> Step {
    let letters: Vec<char> = line.chars().collect();
    let agreed =
        state(letters[0]).map(|state| RemoteState { state, version: version(letters[0]), ino: 0 });
    let there = state(letters[2]).map(|state| remote_file(&state, version(letters[2])));
    decide(agreed.as_ref(), state(letters[1]).as_ref(), there.as_ref())
}

#[test]
fn steps_of_files_are_those_of_the_table() {
    use Step::*;
    for (line, expected) in [
        ("---", Nothing),
        ("-A-", Store),
        ("--A", Fetch),
        ("-AA", Compare),
        ("-EE", Compare),
        ("-AC", Conflict),
        ("-RR", Compare),
        ("-AB", Compare),
        ("A--", Agree),
        ("AA-", DeleteHere),
        ("A-A", DeleteThere),
        ("AAA", Nothing),
        ("AB-", Store),
        ("A-B", Fetch),
        ("ABA", Store),
        ("AAC", Fetch),
        ("ABC", Conflict),
        ("ACC", Compare),
        ("AAT", Compare),
        ("ARS", Compare),
    ] {
        assert_eq!(step(line), expected, "{line}");
    }
}

#[test]
fn steps_of_other_things_are_those_of_the_table() {
    use Step::*;
    for (line, expected) in [
        ("-D-", Store),
        ("--D", Fetch),
        ("-DD", Agree),
        ("DDD", Nothing),
        ("DD-", DeleteHere),
        ("D-D", DeleteThere),
        ("LMM", Agree),
        ("LML", Store),
        ("LLM", Fetch),
        ("-LM", Conflict),
        // A change of file type.
        ("ADA", DeleteThere),
        ("AAD", DeleteHere),
        ("-AD", Conflict),
        ("DLD", DeleteThere),
        ("ALD", Conflict),
    ] {
        assert_eq!(step(line), expected, "{line}");
    }
}

/// Whatever the three states are, what one side alone has is neither replaced nor removed.
#[test]
fn no_step_loses_what_was_not_agreed() {
    let letters = "-ABCRSTDLM";
    let all = letters.chars().flat_map(|a| letters.chars().map(move |b| (a, b)));
    for (line, here, there, agreed) in all.flat_map(|(agreed, here)| {
        letters.chars().map(move |there| (format!("{agreed}{here}{there}"), here, there, agreed))
    }) {
        let step = step(&line);
        let (safe_here, safe_there) =
            (here == '-' || here == agreed, there == '-' || there == agreed);
        match step {
            Step::Fetch | Step::DeleteHere => assert!(safe_here, "{line}: {step:?}"),
            Step::Store | Step::DeleteThere => assert!(safe_there, "{line}: {step:?}"),
            Step::Conflict => assert!(!safe_here && !safe_there && here != there, "{line}"),
            Step::Agree | Step::Nothing | Step::Keep(_) => assert_eq!(here, there, "{line}"),
            Step::Compare => assert!(!safe_here || !safe_there, "{line}"),
        }
        assert_eq!(step == Step::Nothing, agreed == here && here == there, "{line}: {step:?}");
    }
}

#[test]
fn comparison_settles_files_of_the_same_size() {
    let (here, there) = (file(3, 2, NEW), file(3, 2, OLD));
    let mut there = remote_file(&there, 9);
    assert_eq!(decide(None, Some(&here), Some(&there)), Step::Compare);
    there.state.thing = EntryContent::File { size: 3, checksum: Some(2) };
    let kept = there.state.kept;
    assert_eq!(decide(None, Some(&here), Some(&there)), Step::Keep(kept));
    there.state.thing = EntryContent::File { size: 3, checksum: Some(7) };
    assert_eq!(decide(None, Some(&here), Some(&there)), Step::Conflict);
}

/// This happens after the server is restored from a backup.
#[test]
fn version_that_was_used_again_is_compared() {
    let a = file(3, 1, OLD);
    let agreed = RemoteState { state: a.clone(), version: 1, ino: 0 };
    let mut there = remote_file(&file(3, 2, NEW), 1);
    let changed = file(4, 3, NEW);
    for here in [&a, &changed] {
        assert_eq!(decide(Some(&agreed), Some(here), Some(&there)), Step::Compare);
    }
    assert_eq!(decide(Some(&agreed), None, Some(&there)), Step::Fetch);
    there.state.thing = EntryContent::File { size: 3, checksum: Some(2) };
    assert_eq!(decide(Some(&agreed), Some(&changed), Some(&there)), Step::Conflict);
    there.state.thing = a.thing.clone();
    assert_eq!(decide(Some(&agreed), Some(&changed), Some(&there)), Step::Store);
}

#[test]
fn attributes_come_from_the_side_that_changed_them() {
    let a = file(3, 1, OLD);
    let agreed = RemoteState { state: a.clone(), version: 1, ino: 0 };
    let kept = |mode, mtime| SyncedAttrs { mode, mtime, xattrs: 0 };
    for (here, there, both) in [
        (kept(0o600, OLD), kept(0o644, OLD), kept(0o600, OLD)),
        (kept(0o644, OLD), kept(0o600, OLD), kept(0o600, OLD)),
        (kept(0o600, OLD), kept(0o640, OLD), kept(0o640, OLD)),
        (kept(0o600, OLD), kept(0o644, NEW), kept(0o600, NEW)),
    ] {
        let here = State { kept: here, ..a.clone() };
        let there = RemoteState { state: State { kept: there, ..a.clone() }, version: 1, ino: 0 };
        assert_eq!(decide(Some(&agreed), Some(&here), Some(&there)), Step::Keep(both));
    }
}
