//! Decides whether a file that a store reports gets a directory entry (PROTOCOL 6.5).

use super::ReplicaRecord;

/// What the metadata remembers about a path that file stores have reported. It outlives the
/// directory entry, so that a repeated report does not undo a deletion, rename or change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PathRecord {
    /// The highest version that got a directory entry; 0 if none has.
    pub named: u64,
    /// The content version that the file had then.
    pub content_ver: u64,
    /// The last version that was refused a directory entry; 0 if none was.
    pub refused: u64,
}

/// A replica of a file, and the context in which it is reported.
#[derive(Clone, Copy, Debug)]
pub struct PathReport {
    /// The replica.
    pub replica: ReplicaRecord,
    /// The highest `born` among the tombstones of the path; 0 if there is none.
    pub deleted: u64,
    /// A client is known to wait for this write, or to have been given its version.
    pub is_requested: bool,
    /// Replicas with a lower version are obsolete.
    pub minver: u64,
    /// Versions up to this one may have been named without a record.
    pub unrecorded: u64,
}

/// The result of [`PathRecord::judge`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Naming {
    /// The file is to get its directory entry.
    Due,
    /// It got one before.
    Done,
    /// It gets none.
    Obsolete,
}

impl PathRecord {
    /// Judges a report about the path of this record.
    pub fn judge(&self, report: &PathReport) -> Naming {
        let ReplicaRecord { version, born, .. } = report.replica;
        let is_handled = born == self.refused || born <= report.unrecorded;
        if born <= report.deleted || born < self.named {
            Naming::Obsolete
        } else if born == self.named {
            Naming::Done
        } else if version < report.minver || (is_handled && !report.is_requested) {
            Naming::Obsolete
        } else {
            Naming::Due
        }
    }

    /// The version with which a file was written at the stores, if its content is unchanged.
    pub fn version_of(&self, content_ver: u64) -> Option<u64> {
        (self.named != 0 && self.content_ver == content_ver).then_some(self.named)
    }
}

#[test]
fn report_is_named_once_unless_it_is_obsolete() {
    let report = |version, born| PathReport {
        replica: ReplicaRecord { version, tombstone: false, born },
        deleted: 0,
        is_requested: false,
        minver: 4,
        unrecorded: 2,
    };
    let (none, record) =
        (PathRecord::default(), PathRecord { named: 6, content_ver: 70, refused: 8 });
    assert_eq!(none.judge(&report(4, 4)), Naming::Due);
    assert_eq!(none.judge(&report(3, 3)), Naming::Obsolete, "below minver");
    assert_eq!(none.judge(&PathReport { deleted: 5, ..report(9, 5) }), Naming::Obsolete);
    assert_eq!(none.judge(&PathReport { deleted: 5, ..report(6, 6) }), Naming::Due);
    assert_eq!(record.judge(&report(9, 6)), Naming::Done, "a bump is not a write");
    assert_eq!(record.judge(&report(9, 5)), Naming::Obsolete);
    assert_eq!(record.judge(&report(7, 7)), Naming::Due);
    for (record, report) in [(record, report(8, 8)), (none, report(9, 2))] {
        assert_eq!(record.judge(&report), Naming::Obsolete);
        assert_eq!(record.judge(&PathReport { is_requested: true, ..report }), Naming::Due);
    }
    assert_eq!([70, 71].map(|content| record.version_of(content)), [Some(6), None]);
    assert_eq!(none.version_of(0), None);
}
