//! Every reader of bytes that come from the network or from disk, and what holds of each of them, whatever
//! the bytes are: it does not panic, it takes no more memory than its input can ask for, it says why it
//! refuses something, and what it has read it writes so that it reads the same again.
//!
//! Two use the list: the test beside it, for a moment each, and the fuzzer in `tests/fuzz/`, for as long as one likes.

mod broken;
mod cached;
mod stored;
mod tables;
mod wire;
mod words;

pub use broken::Mutator;

/// Memory that a reader may take for an input of no length, in bytes.
const MEMORY: u64 = 4 << 20;
/// The same for each byte of the input: a message may have a field of 400 bytes in two.
const MEMORY_PER_BYTE: u64 = 1000;

/// A reader.
#[derive(Clone, Copy)]
pub struct Decoder {
    /// As the fuzzer has it in its manifest.
    pub name: &'static str,
    /// Inputs as the project writes them.
    pub samples: fn() -> Vec<Vec<u8>>,
    /// Reads an input. Answers what was read as another input, or the refusal.
    pub read: fn(&[u8]) -> Result<Vec<u8>, String>,
    /// Puts the checksums of an input right, so that more than those is read of it.
    pub seal: fn(&mut [u8]),
}

/// All of them. `tests/fuzz/Cargo.toml` has the same names.
pub const ALL: &[Decoder] = &[
    wire::MESSAGE,
    wire::VALUE,
    wire::BODY,
    words::ACL,
    words::GLOB,
    words::HOLDER,
    words::INVITATION,
    words::MOUNTS,
    words::OPTIONS,
    words::PINS,
    words::SOURCE,
    stored::ANSWER,
    stored::LOG,
    stored::OBJECT,
    cached::JOURNAL,
    cached::SLOTS,
    cached::DEFERRED,
    cached::MANIFEST,
    tables::METADATA,
    tables::INDEX,
];

impl Decoder {
    /// The reader of this name.
    pub fn named(name: &str) -> Decoder {
        let found = ALL.iter().find(|decoder| decoder.name == name);
        *found.unwrap_or_else(|| panic!("no decoder is called {name}"))
    }

    /// Panics unless all that the crate says holds of this input.
    pub fn check(&self, input: &[u8]) {
        let Ok(written) = self.measured(input) else { return };
        if written != input {
            let again = self.measured(&written);
            assert!(again.as_ref() == Ok(&written), "{written:x?} is read as {again:x?}");
        }
    }

    fn measured(&self, input: &[u8]) -> Result<Vec<u8>, String> {
        let mut result = Ok(Vec::new());
        let memory = allocation_counter::measure(|| result = (self.read)(input)).bytes_max;
        let most = MEMORY + MEMORY_PER_BYTE * input.len() as u64;
        assert!(memory <= most, "{memory} bytes of memory for {} of input", input.len());
        assert!(result.as_ref().err().is_none_or(|why| !why.trim().is_empty()), "no reason");
        result
    }
}

/// For formats without checksums.
fn unsealed(_: &mut [u8]) {}

/// A folder for one input, in memory where that can be.
fn folder() -> tempfile::TempDir {
    let made = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir());
    made.expect("there is room for a folder")
}
