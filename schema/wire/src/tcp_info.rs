//! Reads from the kernel (`TCP_INFO`) when a TCP connection last sent and received data, and its round-trip time. These
//! times are accurate even after this process has stalled, because the kernel keeps receiving.

use std::time::{Duration, Instant};

use tokio::net::TcpStream;

/// The kernel counts in jiffies, which last at most this long.
const RESOLUTION_MS: u64 = 10;

/// When a connection last carried data in each direction, or else when it was established.
pub(crate) struct LastData {
    pub(crate) sent: Instant,
    pub(crate) received: Instant,
}

/// The start of Linux's `struct tcp_info`, which is the same on all architectures.
#[derive(Default)]
#[repr(C)]
struct TcpInfo {
    _states_and_timeouts: [u32; 4],
    snd_mss: u32,
    _segments: [u32; 6],
    last_data_sent: u32,
    _last_ack_sent: u32,
    last_data_recv: u32,
    _other_statistics: [u32; 23],
    /// The smoothed round-trip time would include the client's delayed ACKs.
    min_rtt_micros: u32,
}

pub(crate) fn last_data(stream: &TcpStream) -> Option<LastData> {
    let (now, info) = (Instant::now(), tcp_info(stream)?);
    let ago = |ms: u32| now.checked_sub(Duration::from_millis(u64::from(ms) + RESOLUTION_MS));
    Some(LastData { sent: ago(info.last_data_sent)?, received: ago(info.last_data_recv)? })
}

/// Sends an ACK that the kernel is delaying. Returns how soon input that was waiting for it should have arrived: the
/// round-trip time and a half, or zero if that is unknown.
pub fn acknowledge_now(stream: &TcpStream) -> Duration {
    // It fails only for a connection that has ended.
    #[cfg(target_os = "linux")]
    let _ = stream.set_quickack(true);
    let micros = tcp_info(stream).map(|info| info.min_rtt_micros).filter(|micros| *micros != u32::MAX);
    Duration::from_micros(micros.unwrap_or(0).into()) * 3 / 2
}

#[cfg(target_os = "linux")]
#[allow(unsafe_code)]
fn tcp_info(stream: &TcpStream) -> Option<TcpInfo> {
    use std::{
        ffi::{c_int, c_void},
        os::fd::AsRawFd,
    };

    const IPPROTO_TCP: c_int = 6;
    const TCP_INFO: c_int = 11;

    unsafe extern "C" {
        fn getsockopt(socket: c_int, level: c_int, name: c_int, value: *mut c_void, bytes: *mut u32) -> c_int;
    }

    let (mut info, mut bytes) = (TcpInfo::default(), size_of::<TcpInfo>() as u32);
    // SAFETY: the kernel writes at most `bytes` bytes to `info`, for which every bit pattern is valid.
    let status =
        unsafe { getsockopt(stream.as_raw_fd(), IPPROTO_TCP, TCP_INFO, (&raw mut info).cast(), &raw mut bytes) };
    // Sandboxes that emulate Linux may leave the fields zero.
    (status == 0 && info.snd_mss != 0).then_some(info)
}

#[cfg(not(target_os = "linux"))]
fn tcp_info(_: &TcpStream) -> Option<TcpInfo> {
    None
}
