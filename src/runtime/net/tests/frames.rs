//! Faults D1 and X6: frames that are too large, incomplete, slow or not read.

use super::support::*;
use crate::frame::{FrameReader, FrameWriter};
use crate::{ConnectionLimits, FrameError};
use bytes::Bytes;
use quorate_core::wire;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncWriteExt, DuplexStream, duplex};

fn reader(limit: usize) -> (DuplexStream, FrameReader<DuplexStream>) {
    let (near, far) = duplex(1 << 16);
    (near, FrameReader::new(far, limit, ConnectionLimits::default()))
}

#[tokio::test]
async fn frames_are_read_correctly_from_chunks_of_any_size() {
    let bytes: Vec<u8> = [framed(b"one"), framed(b""), framed(&[7; 1000])].concat();
    for piece in [1, 2, 3, 5, 7, 100, 5000] {
        let (mut near, mut reader) = reader(1000);
        let written = async {
            for piece in bytes.chunks(piece) {
                near.write_all(piece).await.expect("room");
                tokio::task::yield_now().await;
            }
            drop(near);
        };
        let read = async {
            assert_eq!(reader.next().await.expect("whole"), Some(Bytes::from("one")));
            assert_eq!(reader.next().await.expect("whole"), Some(Bytes::new()));
            assert_eq!(reader.next().await.expect("whole"), Some(Bytes::from(vec![7; 1000])));
            assert_eq!(reader.next().await.expect("the end"), None);
        };
        tokio::join!(written, read);
    }
}

#[tokio::test]
async fn truncated_frame_is_error_at_every_length() {
    let bytes = framed(b"some bytes");
    for length in 1..bytes.len() {
        let (mut near, mut reader) = reader(1000);
        near.write_all(&bytes[..length]).await.expect("room");
        drop(near);
        assert!(matches!(reader.next().await, Err(FrameError::Truncated)), "{length}");
    }
}

#[tokio::test]
async fn small_frame_does_not_keep_the_read_buffer() {
    let (mut near, mut reader) = reader(1000);
    near.write_all(&framed(b"reply")).await.expect("room");
    assert!(reader.next().await.expect("whole").is_some_and(|frame| frame.is_unique()));
}

/// Fault D1.
#[tokio::test]
async fn frame_length_above_limit_is_refused_and_never_allocated_in_advance() {
    for claimed in [1001, 1 << 20, u32::MAX >> 1] {
        let (mut near, mut reader) = reader(1000);
        near.write_all(&claimed.to_le_bytes()).await.expect("room");
        let next = reader.next().await;
        assert!(matches!(next, Err(FrameError::TooLarge { claimed: found, limit: 1000 })
                     if found == claimed as usize));
    }
    let (mut near, mut reader) = reader(wire::MAX_BYTES);
    let claimed = u32::try_from(wire::MAX_BYTES).expect("it fits");
    near.write_all(&claimed.to_le_bytes()).await.expect("room");
    near.write_all(&[0; 1000]).await.expect("room");
    tokio::select! {
        biased;
        next = reader.next() => panic!("{next:?}"),
        () = tokio::task::yield_now() => (),
    }
    assert!(reader.capacity() < 1 << 17, "{} bytes for 1004", reader.capacity());
}

/// Limits with a short timeout.
fn short_timeout() -> ConnectionLimits {
    ConnectionLimits { message_timeout: Duration::from_millis(100), ..ConnectionLimits::default() }
}

#[tokio::test]
async fn frame_that_arrives_byte_by_byte_times_out() {
    let (mut near, far) = duplex(1 << 16);
    let mut reader = FrameReader::new(far, 60_000, short_timeout());
    near.write_all(&60_000u32.to_le_bytes()).await.expect("room");
    let dripping = async {
        while near.write_all(&[9]).await.is_ok() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    let frame = async {
        let next = reader.next().await;
        drop(reader);
        next
    };
    let (next, ()) = tokio::join!(frame, dripping);
    assert!(matches!(next, Err(FrameError::TimedOut)), "{next:?}");
}

#[tokio::test(start_paused = true)]
async fn throttled_sender_keeps_the_time_for_its_frame() {
    let (mut near, mut reader) = reader(1000);
    let timeout = ConnectionLimits::default().message_timeout;
    near.write_all(&[9, 0]).await.expect("room");
    assert!(tokio::time::timeout(timeout / 4, reader.next()).await.is_err());
    tokio::time::sleep(timeout).await;
    reader.extend_deadline(timeout);
    assert!(tokio::time::timeout(timeout / 4, reader.next()).await.is_err(), "it still waits");
}

/// Cancelled calls do not extend the deadline of a frame.
#[tokio::test]
async fn cancelled_read_does_not_extend_frame_deadline() {
    let (mut near, far) = duplex(1 << 16);
    let mut reader = FrameReader::new(far, 1000, short_timeout());
    near.write_all(&[9, 0]).await.expect("room");
    let repeated = async {
        loop {
            let next = tokio::time::timeout(Duration::from_millis(10), reader.next());
            if let Ok(next) = next.await {
                break next;
            }
        }
    };
    let next = tokio::time::timeout(TEST_TIMEOUT, repeated).await.expect("the frame times out");
    assert!(matches!(next, Err(FrameError::TimedOut)), "{next:?}");
}

#[tokio::test]
async fn idle_timeout_applies_only_where_configured() {
    let (mut near, mut reader) = reader(1000);
    reader.admit(1000, Some(Duration::from_millis(100)), None);
    near.write_all(&framed(b"still here")).await.expect("room");
    assert_eq!(reader.next().await.expect("whole"), Some(Bytes::from("still here")));
    assert!(matches!(reader.next().await, Err(FrameError::Idle)));
    // Without an idle timeout, the reader keeps waiting, also after a cancelled call.
    let (mut near, mut reader) = self::reader(1000);
    assert!(tokio::time::timeout(Duration::from_millis(200), reader.next()).await.is_err());
    near.write_all(&framed(b"at last")).await.expect("room");
    assert_eq!(reader.next().await.expect("whole"), Some(Bytes::from("at last")));
}

/// Fault X6.
#[tokio::test]
async fn write_to_peer_that_stops_reading_times_out_and_ends_connection() {
    let (near, _far) = duplex(1000);
    let mut writer = FrameWriter::new(near, short_timeout());
    writer.write(&[Bytes::from("taken")]).await.expect("there is room");
    let error =
        writer.write(&[Bytes::from(vec![0; 2000])]).await.expect_err("the peer does not read");
    assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    // The stream ends in the middle of a frame, so the peer would misread any further data.
    let error = writer.write(&[Bytes::from("more")]).await.expect_err("half of a frame is out");
    assert_eq!(error.kind(), io::ErrorKind::BrokenPipe);
}

#[tokio::test]
async fn cancelled_write_ends_connection() {
    let (near, _far) = duplex(1000);
    let mut writer = FrameWriter::new(near, ConnectionLimits::default());
    let large = [Bytes::from(vec![0; 2000])];
    tokio::select! {
        biased;
        written = writer.write(&large) => panic!("{written:?}"),
        () = tokio::task::yield_now() => (),
    }
    assert!(writer.write(&[]).await.is_err());
}

/// Clients may send at most the size of a request, which is less than replicas may send.
#[tokio::test]
async fn frames_of_clients_have_their_own_limit() {
    let mut cluster = TestCluster::default();
    let (_, mut acceptor) = cluster.listen().await;
    let (mut dialed, mut accepted) = connect(&cluster.endpoint(client(0)), &mut acceptor).await;
    let bundle = cluster.parameters.bundle_bytes as usize;
    let large = Bytes::from(vec![1; bundle + 1000]);
    let both = async {
        dialed.writer.write(std::slice::from_ref(&large)).await.expect("the connection is open");
        let over = Bytes::from(vec![1; 2 * bundle]);
        // The peer closes the connection when it reads the length.
        let _ = dialed.writer.write(&[over]).await;
    };
    let read = async {
        assert!(next(&mut accepted).await == large);
        let next = accepted.reader.next().await;
        assert!(matches!(next, Err(FrameError::TooLarge { .. })), "{next:?}");
        drop(accepted);
    };
    tokio::join!(both, read);
}
