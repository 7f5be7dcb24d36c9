//! Reads from the kernel (`TCP_INFO`) when a TCP connection last sent and received data. These times are accurate even
//! after this process has stalled, because the kernel keeps receiving.

use std::time::Instant;

use tokio::net::TcpStream;

/// When a connection last carried data in each direction, or else when it was established.
pub(super) struct LastData {
    pub(super) sent: Instant,
    pub(super) received: Instant,
}

#[cfg(target_os = "linux")]
#[allow(unsafe_code)]
pub(super) fn last_data(stream: &TcpStream) -> Option<LastData> {
    use std::{
        ffi::{c_int, c_void},
        os::fd::AsRawFd,
        time::Duration,
    };

    const IPPROTO_TCP: c_int = 6;
    const TCP_INFO: c_int = 11;

    /// The kernel counts in jiffies, which last at most this long.
    const RESOLUTION_MS: u64 = 10;

    /// The start of `struct tcp_info`, which is the same on all architectures.
    #[derive(Default)]
    #[repr(C)]
    struct TcpInfo {
        _states_and_timeouts: [u32; 4],
        snd_mss: u32,
        _segments: [u32; 6],
        last_data_sent: u32,
        _last_ack_sent: u32,
        last_data_recv: u32,
    }

    unsafe extern "C" {
        fn getsockopt(socket: c_int, level: c_int, name: c_int, value: *mut c_void, bytes: *mut u32) -> c_int;
    }

    let (now, mut info, mut bytes) = (Instant::now(), TcpInfo::default(), size_of::<TcpInfo>() as u32);
    // SAFETY: the kernel writes at most `bytes` bytes to `info`, for which every bit pattern is valid.
    let status =
        unsafe { getsockopt(stream.as_raw_fd(), IPPROTO_TCP, TCP_INFO, (&raw mut info).cast(), &raw mut bytes) };
    // Sandboxes that emulate Linux may leave the fields zero.
    if status != 0 || info.snd_mss == 0 {
        return None;
    }
    let ago = |ms: u32| now.checked_sub(Duration::from_millis(u64::from(ms) + RESOLUTION_MS));
    Some(LastData { sent: ago(info.last_data_sent)?, received: ago(info.last_data_recv)? })
}

#[cfg(not(target_os = "linux"))]
pub(super) fn last_data(_: &TcpStream) -> Option<LastData> {
    None
}
