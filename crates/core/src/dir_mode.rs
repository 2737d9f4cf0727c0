//! Decides when the kernel may cache a directory listing.
//!
//! The kernel caches one listing per directory. It fills the cache from handles opened with
//! `FOPEN_CACHE_DIR` and serves it to later handles opened with `FOPEN_KEEP_CACHE`. It sees only
//! local changes, and it lets any caching handle continue what another one began. Therefore all
//! caching handles must show the same listing, and other handles bypass the cache. The cache is
//! reused only if it holds the complete current listing.
//!
//! Each listing is identified by a unique number.

/// How a directory is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DirOpen {
    /// Every read goes to the daemon, and nothing is cached.
    Plain,
    /// The kernel drops its cached listing and caches what is read.
    Fill,
    /// The kernel serves its cached listing.
    Keep,
}

/// The caching handles of one directory and the state of the kernel's cache.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DirMode {
    handles: u64,
    /// The listing that all handles show; `None` while it is being received.
    listing: Option<u64>,
    /// Whether the handles show different listings.
    mixed: bool,
    /// The complete listing that the kernel has cached.
    cached: Option<u64>,
}

impl DirMode {
    /// Opens a handle on `listing`, or on a listing that has not been received yet.
    pub fn open(&mut self, listing: Option<u64>) -> DirOpen {
        let alike = listing.is_some() && listing == self.listing && !self.mixed;
        if self.handles > 0 && !alike {
            return DirOpen::Plain;
        }
        self.handles += 1;
        self.listing = listing;
        if listing.is_some() && self.cached == listing {
            return DirOpen::Keep;
        }
        self.cached = None;
        DirOpen::Fill
    }

    /// Counts a caching handle that an earlier daemon has opened on an unknown listing.
    pub fn inherit(&mut self) {
        self.handles += 1;
        self.restarted();
    }

    /// Records a rewinddir(3) on a caching handle. The handle now shows the current listing, while
    /// the kernel may hold part of an older one.
    pub fn restarted(&mut self) {
        (self.mixed, self.cached) = (true, None);
    }

    /// Records that a caching handle reached the end. `listing` is `Some` if the listing is still
    /// current and the kernel will see its end. Returns false if the kernel must drop its cache.
    pub fn ended(&mut self, listing: Option<u64>) -> bool {
        let other = self.listing.is_some() && self.listing != listing;
        let listing = listing.filter(|_| !self.mixed && !other);
        self.cached = listing;
        self.listing = self.listing.or(listing);
        listing.is_some()
    }

    /// Closes a caching handle.
    ///
    /// # Panics
    /// If none is open.
    pub fn close(&mut self) {
        assert!(self.handles > 0, "closed a directory that was not open");
        self.handles -= 1;
        if self.handles == 0 {
            (self.listing, self.mixed) = (None, false);
        }
    }

    /// Whether any caching handle is open.
    pub fn is_open(&self) -> bool {
        self.handles > 0
    }

    /// Whether there is nothing to remember.
    pub fn is_idle(&self) -> bool {
        self.handles == 0 && self.cached.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// A model of the kernel's directory cache.
    #[derive(Default)]
    struct Kernel {
        /// The listing that each cached part came from.
        parts: Vec<u64>,
        /// Whether the kernel considers the cache complete.
        whole: bool,
    }

    #[derive(Clone, Copy, Debug)]
    struct Handle {
        open: DirOpen,
        listing: u64,
    }

    #[derive(Clone, Copy, Debug)]
    enum Op {
        Change,
        /// `known`: whether the listing is already available.
        Open {
            known: bool,
        },
        Read(usize),
        End(usize),
        Rewind(usize),
        Close(usize),
    }

    fn any_op() -> impl Strategy<Value = Op> {
        prop_oneof![
            Just(Op::Change),
            any::<bool>().prop_map(|known| Op::Open { known }),
            (0..4usize).prop_map(Op::Read),
            (0..4usize).prop_map(Op::End),
            (0..4usize).prop_map(Op::Rewind),
            (0..4usize).prop_map(Op::Close),
        ]
    }

    proptest! {
        #[test]
        fn dir_mode_new_handle_sees_the_current_listing(
            ops in prop::collection::vec(any_op(), 0..60)
        ) {
            let (mut mode, mut kernel, mut now) = (DirMode::default(), Kernel::default(), 1);
            let mut handles: Vec<Handle> = Vec::new();
            for op in ops {
                let at = |n: usize| n % handles.len().max(1);
                match op {
                    Op::Change => now += 1,
                    Op::Open { known } => {
                        let open = mode.open(known.then_some(now));
                        if open == DirOpen::Keep {
                            prop_assert!(known);
                            // The kernel rereads an incomplete listing.
                            if kernel.whole {
                                prop_assert!(kernel.parts.iter().all(|part| *part == now));
                            }
                        } else {
                            kernel = Kernel::default();
                        }
                        handles.push(Handle { open, listing: now });
                    }
                    Op::Read(n) | Op::End(n) if !handles.is_empty() => {
                        let handle = handles[at(n)];
                        if handle.open == DirOpen::Plain {
                            continue;
                        }
                        // Worst case: every part that is read is cached.
                        kernel.parts.push(handle.listing);
                        if matches!(op, Op::End(_)) {
                            kernel.whole = true;
                            let true_yet = (handle.listing == now).then_some(now);
                            if !mode.ended(true_yet) {
                                kernel = Kernel::default();
                            }
                        }
                    }
                    Op::Rewind(n) if !handles.is_empty() => {
                        let n = at(n);
                        if handles[n].open != DirOpen::Plain {
                            mode.restarted();
                        }
                        handles[n].listing = now;
                    }
                    Op::Close(n) if !handles.is_empty() => {
                        if handles.swap_remove(at(n)).open != DirOpen::Plain {
                            mode.close();
                        }
                    }
                    Op::Read(_) | Op::End(_) | Op::Rewind(_) | Op::Close(_) => {}
                }
                let cached = handles.iter().filter(|h| h.open != DirOpen::Plain).count();
                prop_assert_eq!(mode.handles, cached as u64);
            }
        }
    }

    #[test]
    fn dir_mode_keeps_a_completely_read_listing() {
        let mut mode = DirMode::default();
        assert_eq!(mode.open(None), DirOpen::Fill);
        assert_eq!(mode.open(None), DirOpen::Plain, "its listing may differ");
        assert!(mode.ended(Some(5)));
        assert_eq!(mode.open(Some(5)), DirOpen::Keep);
        mode.close();
        mode.close();
        assert_eq!(mode.open(Some(6)), DirOpen::Fill);
        assert_eq!(mode.open(Some(6)), DirOpen::Fill, "nobody read to the end");
        assert_eq!(mode.open(Some(7)), DirOpen::Plain);
        assert!(!mode.ended(None), "it changed meanwhile");
        mode.restarted();
        assert!(!mode.ended(Some(7)), "a part may be of the old one");
        mode.close();
        mode.close();
        assert!(mode.is_idle());
    }
}
