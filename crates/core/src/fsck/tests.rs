use super::*;
use crate::limits::STRIPE_UNIT;
use crate::new_inode;
use crate::time::Timestamp;

const ROOT: Ino = Ino::ROOT;
const DIR: Ino = Ino(2);
const FILE: Ino = Ino(3);
const OBJECT: ObjectName = ObjectName { ino: FILE, born: 9, n: 0 };

/// A directory with a file that has two names and ten bytes in an object.
struct Rows {
    inodes: Vec<Attr>,
    names: Vec<(Ino, &'static str, Ino, Kind)>,
    stripes: Vec<(Ino, u64, Vec<Extent>)>,
}

impl Rows {
    fn new() -> Rows {
        let node = |ino, kind, nlink, size, parent| {
            let attr = new_inode::blank(ino, kind, Timestamp::default());
            Attr { nlink, size, parent, ..attr }
        };
        Rows {
            inodes: vec![
                node(ROOT, Kind::Directory, 3, 2, ROOT),
                node(DIR, Kind::Directory, 2, 1, ROOT),
                node(FILE, Kind::File, 2, 10, Ino(0)),
            ],
            names: vec![
                (ROOT, "dir", DIR, Kind::Directory),
                (ROOT, "a", FILE, Kind::File),
                (DIR, "b", FILE, Kind::File),
            ],
            stripes: vec![(FILE, 0, vec![in_object(0, 10)])],
        }
    }

    fn checked(&self) -> CheckOutcome {
        let mut tree = Tree::default();
        self.inodes.iter().for_each(|attr| tree.inode(attr, STRIPE_UNIT));
        for (dir, name, ino, kind) in &self.names {
            tree.name(*dir, Name::new(name.as_bytes()).unwrap(), *ino, *kind);
        }
        self.stripes.iter().for_each(|(ino, index, extents)| tree.stripe(*ino, *index, extents));
        tree.finish()
    }
}

fn in_object(start: u64, end: u64) -> Extent {
    Extent { range: Range::new(start, end), source: Source::Object(OBJECT, start) }
}

/// The damage found after applying `change` to the rows.
fn inconsistencies(change: impl FnOnce(&mut Rows)) -> Vec<Inconsistency> {
    let mut rows = Rows::new();
    change(&mut rows);
    rows.checked().damages
}

#[test]
fn fsck_of_an_intact_tree_finds_nothing() {
    let mut rows = Rows::new();
    let gone = Attr { nlink: 0, ..new_inode::blank(Ino(7), Kind::File, Timestamp::default()) };
    rows.inodes.push(gone);
    let range = Range::new(0, 10);
    let uses = vec![ObjectUse { object: OBJECT, ino: FILE, offset: 0, range }];
    let whole = CheckOutcome { damages: vec![], removed: vec![Ino(7)], uses, inodes: 4 };
    assert_eq!(rows.checked(), whole);
}

#[test]
fn fsck_finds_invalid_entries_and_names() {
    let name = |name: &str| Name::new(name.as_bytes()).unwrap();
    let nowhere = inconsistencies(|rows| rows.names[1].2 = Ino(99));
    let lost = Inconsistency::Nowhere { dir: ROOT, name: name("a"), ino: Ino(99) };
    assert_eq!(nowhere, [lost, Inconsistency::Links { ino: FILE, said: 2, found: 1 }]);
    let kind = inconsistencies(|rows| rows.names[2].3 = Kind::Fifo);
    assert_eq!(kind, [Inconsistency::Kind { dir: DIR, name: name("b"), ino: FILE }]);
    let unnamed = inconsistencies(|rows| {
        rows.names.truncate(1);
        (rows.inodes[0].size, rows.inodes[1].size) = (1, 0);
    });
    assert_eq!(unnamed, [Inconsistency::Unnamed { ino: FILE, said: 2 }]);
    let no_dir = inconsistencies(|rows| {
        rows.inodes.remove(1);
        rows.names.remove(1);
        (rows.inodes[0].size, rows.inodes[0].nlink) = (1, 3);
    });
    let lost = Inconsistency::Nowhere { dir: ROOT, name: name("dir"), ino: DIR };
    let adrift = Inconsistency::Adrift { dir: DIR, name: name("b"), ino: FILE };
    assert_eq!(no_dir, [lost, adrift, Inconsistency::Unnamed { ino: FILE, said: 2 }]);
}

#[test]
fn fsck_finds_wrong_counts_and_parents() {
    let links = inconsistencies(|rows| rows.inodes[2].nlink = 5);
    assert_eq!(links, [Inconsistency::Links { ino: FILE, said: 5, found: 2 }]);
    let removed = inconsistencies(|rows| rows.inodes[2].nlink = 0);
    assert_eq!(removed, [Inconsistency::Links { ino: FILE, said: 0, found: 2 }]);
    let links = inconsistencies(|rows| rows.inodes[0].nlink = 2);
    assert_eq!(links, [Inconsistency::Links { ino: ROOT, said: 2, found: 3 }]);
    let entries = inconsistencies(|rows| rows.inodes[1].size = 7);
    assert_eq!(entries, [Inconsistency::Entries { dir: DIR, said: 7, found: 1 }]);
    let parent = inconsistencies(|rows| rows.inodes[1].parent = FILE);
    assert_eq!(parent, [Inconsistency::Parent { dir: DIR, said: FILE, found: ROOT }]);
    let names = inconsistencies(|rows| {
        rows.names.push((ROOT, "again", DIR, Kind::Directory));
        (rows.inodes[0].size, rows.inodes[0].nlink) = (3, 4);
    });
    assert_eq!(names, [Inconsistency::Names { dir: DIR }]);
}

#[test]
fn fsck_finds_directory_cycles() {
    let circle = inconsistencies(|rows| {
        for (ino, above) in [(4, 5), (5, 6), (6, 4)] {
            let blank = new_inode::blank(Ino(ino), Kind::Directory, Timestamp::default());
            rows.inodes.push(Attr { nlink: 3, size: 1, parent: Ino(above), ..blank });
            rows.names.push((Ino(above), "x", Ino(ino), Kind::Directory));
        }
    });
    assert_eq!(circle, [Inconsistency::Circle { dir: Ino(4) }]);
}

#[test]
fn fsck_finds_invalid_extents() {
    let found = |ino, index, extents: &[Extent]| {
        let found = inconsistencies(|rows| rows.stripes = vec![(ino, index, extents.to_vec())]);
        match &found[..] {
            [] => "",
            [Inconsistency::Extents { what, .. }] => what,
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(found(FILE, 0, &[in_object(0, 4), in_object(4, 10)]), "");
    assert_eq!(found(FILE, 0, &[in_object(0, 5), in_object(4, 10)]), "stored more than once");
    assert_eq!(found(FILE, 0, &[in_object(0, 11)]), "stored past the end of the file");
    assert_eq!(found(FILE, 1, &[in_object(0, 10)]), "stored in the wrong stripe");
    for nobody in [DIR, Ino(99)] {
        let what = "stored for a file that does not exist";
        assert_eq!(found(nobody, 0, &[in_object(0, 10)]), what);
    }
}

#[test]
fn corrupt_object_range_maps_to_the_file_range() {
    let used = ObjectUse { object: OBJECT, ino: FILE, offset: 100, range: Range::new(1000, 1050) };
    let hurt = |start, end| match used.affected_by(Range::new(start, end), "is bad") {
        None => None,
        Some(Inconsistency::Content { ino: FILE, range, object: OBJECT, what: "is bad" }) => {
            Some(range)
        }
        Some(other) => panic!("{other:?}"),
    };
    assert_eq!(hurt(0, 100), None);
    assert_eq!(hurt(150, 200), None);
    assert_eq!(hurt(0, 110), Some(Range::new(1000, 1010)));
    assert_eq!(hurt(120, 500), Some(Range::new(1020, 1050)));
}

#[test]
fn fsck_finds_a_file_that_has_lost_a_stripe() {
    assert_eq!(inconsistencies(|rows| rows.inodes[2].blocks = 1), []);
    let lost = inconsistencies(|rows| {
        rows.inodes[2].blocks = 1;
        rows.stripes.clear();
    });
    assert!(matches!(lost[..], [Inconsistency::Extents { ino: FILE, .. }]), "{lost:?}");
}
