//! Decoders for network messages.

use crate::{Decoder, unsealed};
use bytes::Bytes;
use dfs_core::Result as Checked;
use dfs_proto::bulk::{Bulk, CaptureResponse, MessageBody};
use dfs_proto::v1::*;
use dfs_proto::{convert, fail, mount};
use futures_util::FutureExt;
use http_body::{Body as _, Frame};
use prost::Message;
use std::collections::VecDeque;
use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tower::{Service, service_fn};

/// Examples of every message: its name, and its bytes in hexadecimal digits.
const GOLDEN: [&str; 4] = [
    include_str!("../../../proto/testdata/golden/common.txt"),
    include_str!("../../../proto/testdata/golden/meta.txt"),
    include_str!("../../../proto/testdata/golden/coherence.txt"),
    include_str!("../../../proto/testdata/golden/session.txt"),
];

/// Returns the golden examples of a message.
fn golden(name: &str) -> impl Iterator<Item = Vec<u8>> {
    let of_name = move |line: &&str| line.split(' ').nth(1) == Some(name);
    let lines = GOLDEN.iter().flat_map(|text| text.lines()).filter(|l| l.starts_with("message "));
    let digits = lines.filter(of_name).filter_map(|line| line.rsplit(' ').next());
    digits.map(|digits| {
        let pairs = digits.as_bytes().chunks(2).map(|pair| std::str::from_utf8(pair));
        let byte = |pair: &str| u8::from_str_radix(pair, 16).expect("two digits");
        pairs.map(|pair| byte(pair.expect("digits"))).collect()
    })
}

pub fn example<M: Message + Default>(name: &str) -> M {
    let bytes = golden(name).next().unwrap_or_else(|| panic!("no example of {name}"));
    M::decode(&bytes[..]).expect("the examples are right")
}

/// Decodes a message, converts it to its domain type and back, and encodes it again.
fn through<M: Message + Default>(
    bytes: &[u8],
    convert: impl FnOnce(M) -> Checked<M>,
) -> Result<Vec<u8>, String> {
    let message = M::decode(bytes).map_err(|error| error.to_string())?;
    convert(message).map(|message| message.encode_to_vec()).map_err(|error| error.to_string())
}

/// Handles an input whose first byte selects the message kind.
fn of_kind(
    input: &[u8],
    read: impl FnOnce(u8, &[u8]) -> Result<Vec<u8>, String>,
) -> Result<Vec<u8>, String> {
    let (kind, bytes) = input.split_first().ok_or("nothing")?;
    read(*kind, bytes).map(|bytes| [&[*kind][..], &bytes].concat())
}

/// Complete messages: streamed requests and replies, control stream messages, session establishment
/// and reclaim, and replies of the mount daemon.
pub const MESSAGE: Decoder = Decoder {
    name: "message",
    samples: || {
        let calls = [
            one_call::Request::Lookup(example("LookupReq")),
            one_call::Request::SetAttr(example("SetAttrReq")),
            one_call::Request::Create(example("CreateReq")),
            one_call::Request::Rename(example("RenameReq")),
            one_call::Request::Commit(example("CommitReq")),
        ];
        let replies = [
            one_answer::Reply::Create(example("CreateRep")),
            one_answer::Reply::GetContent(example("ContentRep")),
            one_answer::Reply::GetXattrs(example("XattrsRep")),
        ];
        let calls = calls.map(|request| {
            let call = OneCall { id: 7, after: u64::MAX, depends_from: 0, request: Some(request) };
            (0, call.encode_to_vec())
        });
        let answers = replies.map(|reply| {
            let answer = OneAnswer { id: 7, reply: Some(reply) };
            (1, answer.encode_to_vec())
        });
        let listed = ["FromClient", "FromServer", "EstablishReq", "EstablishRep", "ReclaimReq"];
        let others =
            listed.into_iter().zip(2..).flat_map(|(name, n)| golden(name).map(move |m| (n, m)));
        let call = WaitingCall { tid: 7, op: "open".to_owned(), ..WaitingCall::default() };
        let waiting =
            (7, mount::to_bytes(&WaitingRep { calls: vec![call], ..WaitingRep::default() }));
        let all = calls.into_iter().chain(answers).chain(others).chain([waiting]);
        all.map(|(kind, bytes)| [&[kind][..], &bytes].concat()).collect()
    },
    read: |input| {
        of_kind(input, |kind, bytes| match kind {
            0 => through(bytes, Ok::<OneCall, _>),
            1 => through(bytes, Ok::<OneAnswer, _>),
            2 => through(bytes, Ok::<FromClient, _>),
            3 => through(bytes, Ok::<FromServer, _>),
            4 => through(bytes, Ok::<EstablishReq, _>),
            5 => through(bytes, Ok::<EstablishRep, _>),
            6 => through(bytes, Ok::<ReclaimReq, _>),
            7 => match mount::from_bytes::<WaitingRep>(bytes) {
                Ok(message) => Ok(mount::to_bytes(&message)),
                Err(error) => Err(error.to_string()),
            },
            _ => Err("no such message".to_owned()),
        })
    },
    seal: unsealed,
};

/// Message fields, converted to core types.
pub const VALUE: Decoder = Decoder {
    name: "value",
    samples: || {
        let source = Some(extent::Source::Inline("abc".into()));
        let inline = Extent { off: 5, len: 3, source, ..Extent::default() };
        let source = Some(extent::Source::Object(example("ObjectName")));
        let object = Extent { off: 5, len: 900, source, object_off: 7 };
        let all = [
            (0, example::<Attr>("Attr").encode_to_vec()),
            (1, example::<SetAttr>("SetAttr").encode_to_vec()),
            (2, object.encode_to_vec()),
            (2, inline.encode_to_vec()),
            (3, example::<Caller>("Caller").encode_to_vec()),
            (4, example::<Fail>("Fail").encode_to_vec()),
            (5, example::<Range>("Range").encode_to_vec()),
            (6, example::<ObjectName>("ObjectName").encode_to_vec()),
            (7, example::<Timestamp>("Timestamp").encode_to_vec()),
        ];
        all.map(|(kind, bytes)| [&[kind][..], &bytes].concat()).to_vec()
    },
    read: |input| {
        of_kind(input, |kind, bytes| match kind {
            0 => through(bytes, |attr| Ok(convert::attr_to(&convert::attr_from(attr)?))),
            1 => {
                through(bytes, |set| Ok(convert::set_attr_to(&convert::set_attr_from(Some(set))?)))
            }
            2 => through(bytes, |extent| Ok(convert::extent_to(&convert::extent_from(extent)?))),
            3 => {
                through(bytes, |who| Ok(convert::credentials_to(&convert::credentials_from(&who))))
            }
            4 => through(bytes, |why| Ok(fail::to_wire(&fail::from_wire(&why)))),
            5 => through(bytes, |range| Ok(convert::range_to(convert::range_from(Some(range))))),
            6 => through(bytes, |name| Ok(convert::object_to(convert::object_from(Some(name))?))),
            7 => through(bytes, |time| Ok(convert::time_to(convert::time_from(Some(time))?))),
            _ => Err("no such value".to_owned()),
        })
    },
    seal: unsealed,
};

/// Maximum size of a message in a body.
const LONGEST: usize = 1 << 20;

/// The body of an object transfer. The first input byte is the size of the chunks it arrives in.
pub const BODY: Decoder = Decoder {
    name: "body",
    samples: || {
        let piece = |len: usize| CreateObjectReq {
            data: Bytes::from(vec![7; len]),
            crc: 9,
            ..CreateObjectReq::default()
        };
        let first =
            CreateObjectReq { header: Some(example_header()), ..CreateObjectReq::default() };
        let all = [vec![first, piece(300)], vec![piece(0), piece(10)]];
        all.into_iter().zip([5, 255]).map(|(all, len)| [&[len][..], &sent(all)].concat()).collect()
    },
    read: |input| of_kind(input, |len, bytes| received(bytes, usize::from(len).max(1)).map(sent)),
    seal: unsealed,
};

fn example_header() -> ObjectHeader {
    ObjectHeader { name: Some(example("ObjectName")), len: 310, ..ObjectHeader::default() }
}

/// Returns the wire encoding of these messages.
fn sent(messages: Vec<CreateObjectReq>) -> Vec<u8> {
    let mut body = MessageBody::request(tokio_stream::iter(messages));
    let (mut bytes, mut cx) = (Vec::new(), Context::from_waker(Waker::noop()));
    while let Poll::Ready(Some(Ok(frame))) = Pin::new(&mut body).poll_frame(&mut cx) {
        bytes.extend(frame.into_data().expect("a request has no trailers"));
    }
    bytes
}

/// Decodes the messages of a body that arrives in chunks of `len` bytes.
fn received<M: Bulk>(bytes: &[u8], len: usize) -> Result<Vec<M>, String> {
    let pieces = Pieces(bytes.chunks(len).map(Bytes::copy_from_slice).collect());
    let mut pieces = Some(Body::new(pieces));
    let answer = service_fn(move |_: Request<Body>| {
        let body = pieces.take().unwrap_or_default();
        async { Ok::<_, Infallible>(Response::new(body)) }
    });
    let (mut channel, kept) = CaptureResponse::new(answer);
    let done = channel.call(Request::new(Body::empty())).now_or_never();
    assert!(done.is_some_and(|answer| answer.is_ok()));
    let (mut receiving, mut messages) = (kept.received(LONGEST), Vec::new());
    loop {
        match receiving.message().now_or_never().expect("everything is there") {
            Ok(Some(message)) => messages.push(message),
            Ok(None) => return Ok(messages),
            Err(status) => return Err(status.message().to_owned()),
        }
    }
}

/// An HTTP body that yields fixed chunks.
struct Pieces(VecDeque<Bytes>);

impl http_body::Body for Pieces {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        Poll::Ready(self.0.pop_front().map(|piece| Ok(Frame::data(piece))))
    }
}
