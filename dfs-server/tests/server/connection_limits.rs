//! The limits that HTTP/2 sets for each connection.

use crate::harness::{Running, run};
use dfs_core::limits::CALLS_PER_CONNECTION;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

// Frame types (RFC 9113, section 6).
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    [&[0, 0, payload.len() as u8, kind, flags], &stream.to_be_bytes()[..], payload].concat()
}

/// Whether a connection survives `count` calls that arrive together with their cancellation.
async fn survives_cancelled_calls(server: &Running, count: u32) -> bool {
    let mut bytes = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    bytes.extend(frame(SETTINGS, 0, 0, &[]));
    for stream in (0..count).map(|number| 2 * number + 1) {
        // END_HEADERS with "POST http /", and the error code CANCEL.
        bytes.extend(frame(HEADERS, 4, stream, &[0x83, 0x86, 0x84]));
        bytes.extend(frame(RST_STREAM, 0, stream, &[0, 0, 0, 8]));
    }
    bytes.extend(frame(PING, 0, 0, &[0; 8]));
    let address = server.url.strip_prefix("http://").unwrap();
    let mut connection = TcpStream::connect(address).await.unwrap();
    connection.write_all(&bytes).await.unwrap();
    let mut header = [0; 9];
    while connection.read_exact(&mut header).await.is_ok() && header[3] != GOAWAY {
        if header[3] == PING {
            return true;
        }
        connection.read_exact(&mut vec![0; header[2].into()]).await.unwrap();
    }
    false
}

#[test]
fn regression_client_may_cancel_all_its_calls_but_not_flood_the_server() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let server = Running::start(dir.path()).await;
        assert!(survives_cancelled_calls(&server, CALLS_PER_CONNECTION).await);
        assert!(!survives_cancelled_calls(&server, 8 * CALLS_PER_CONNECTION).await);
    });
}
