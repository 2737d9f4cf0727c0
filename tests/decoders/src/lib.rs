//! A registry of every decoder of network or disk input. For any input, a decoder must not panic,
//! must use memory proportional to the input size, must give a reason when it rejects the input,
//! and must round-trip what it accepts.
//!
//! This crate's test runs each decoder briefly. The fuzzer in `tests/fuzz/` uses the same list.

mod broken;
mod cached;
mod stored;
mod tables;
mod wire;
mod words;

pub use broken::Mutator;

/// Memory that a decoder may use for an empty input, in bytes.
const MEMORY: u64 = 4 << 20;
/// Additional memory per input byte: two bytes of a message can decode to a 400-byte field.
const MEMORY_PER_BYTE: u64 = 1000;

/// A decoder under test.
#[derive(Clone, Copy)]
pub struct Decoder {
    /// The name of its target in the fuzzer's manifest.
    pub name: &'static str,
    /// Returns valid inputs, as dfs writes them.
    pub samples: fn() -> Vec<Vec<u8>>,
    /// Decodes an input. Returns the re-encoded value or the error message.
    pub read: fn(&[u8]) -> Result<Vec<u8>, String>,
    /// Recomputes an input's checksums, so that decoding gets past checksum verification.
    pub seal: fn(&mut [u8]),
}

/// All decoders. `tests/fuzz/Cargo.toml` lists the same names.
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
    words::QUANTITY,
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
    /// Returns the decoder with this name.
    pub fn named(name: &str) -> Decoder {
        let found = ALL.iter().find(|decoder| decoder.name == name);
        *found.unwrap_or_else(|| panic!("no decoder is called {name}"))
    }

    /// Panics if decoding this input violates a property listed in the crate documentation.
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
        assert!(result.as_ref().err().is_none_or(|why| !why.trim().is_empty()), "empty error");
        result
    }
}

/// For formats without checksums.
fn unsealed(_: &mut [u8]) {}

/// Creates a temporary directory for one input, in memory if possible.
fn work_dir() -> tempfile::TempDir {
    let made = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir());
    made.expect("cannot create a temporary directory")
}
