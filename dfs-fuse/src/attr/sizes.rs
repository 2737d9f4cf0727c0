//! An upper bound of the size that the kernel has for each regular file.
//!
//! The kernel may ignore the size in a reply, so a smaller size does not lower the bound. Only an
//! observation of the kernel's size does that.

use dfs_core::Ino;
use parking_lot::Mutex;
use std::collections::HashMap;

/// The bounds of the files that the kernel has cached.
#[derive(Debug, Default)]
pub(crate) struct SizeBounds(Mutex<HashMap<Ino, Bound>>);

#[derive(Clone, Copy, Debug, Default)]
struct Bound {
    max: u64,
    /// The largest size since [`SizeBounds::begin_observation`].
    recent: u64,
    /// The result of the last observation.
    observed: Option<u64>,
}

const UNKNOWN: Bound = Bound { max: u64::MAX, recent: 0, observed: None };

impl SizeBounds {
    /// Records a size before the reply or notification that can make the kernel adopt it.
    pub(crate) fn raise(&self, ino: Ino, size: u64) {
        let mut all = self.0.lock();
        let bound = all.entry(ino).or_default();
        (bound.max, bound.recent) = (bound.max.max(size), bound.recent.max(size));
        bound.observed.take_if(|observed| *observed > size);
    }

    /// The largest size that the kernel may have.
    pub(crate) fn max(&self, ino: Ino) -> u64 {
        self.0.lock().get(&ino).unwrap_or(&UNKNOWN).max
    }

    /// Starts to collect the sizes that an observation could miss.
    pub(crate) fn begin_observation(&self, ino: Ino) {
        self.0.lock().entry(ino).or_insert(UNKNOWN).recent = 0;
    }

    /// The largest size since the observation began.
    pub(crate) fn recent(&self, ino: Ino) -> u64 {
        self.0.lock().get(&ino).map_or(0, |bound| bound.recent)
    }

    /// Records that the kernel had `size`, and will ignore the replies from before the observation.
    pub(crate) fn observed(&self, ino: Ino, size: u64) {
        if let Some(bound) = self.0.lock().get_mut(&ino) {
            (bound.max, bound.observed) = (size.max(bound.recent), Some(size));
        }
    }

    /// Whether the kernel was seen with at least `size`, and has not been offered less since.
    pub(crate) fn has_reached(&self, ino: Ino, size: u64) -> bool {
        self.0.lock().get(&ino).is_some_and(|bound| bound.observed >= Some(size))
    }

    /// Records that the kernel empties a file which has no readers.
    pub(crate) fn emptied(&self, ino: Ino) {
        self.0.lock().insert(ino, Bound::default());
    }

    /// Records that the kernel has dropped the inode.
    pub(crate) fn forget(&self, ino: Ino) {
        self.0.lock().remove(&ino);
    }
}

#[test]
fn bound_falls_only_to_an_observed_size_that_nothing_has_overtaken() {
    let (bounds, ino) = (SizeBounds::default(), Ino(7));
    assert_eq!(bounds.max(ino), u64::MAX);
    [200, 70].into_iter().for_each(|size| bounds.raise(ino, size));
    bounds.begin_observation(ino);
    assert_eq!(bounds.max(ino), 200);
    bounds.raise(ino, 90);
    bounds.observed(ino, 70);
    assert_eq!(bounds.max(ino), 90);
    bounds.begin_observation(ino);
    bounds.observed(ino, 70);
    assert_eq!(bounds.max(ino), 70);
    assert_eq!([70, 71].map(|size| bounds.has_reached(ino, size)), [true, false]);
    bounds.raise(ino, 60);
    assert!(!bounds.has_reached(ino, 70));
    bounds.forget(ino);
    bounds.begin_observation(ino);
    assert_eq!(bounds.max(ino), u64::MAX);
}
