//! The only module of this crate that opens sockets.

use annulet_net::Resolver;
use socket2::{Domain, Protocol, SockRef, Socket, TcpKeepalive, Type};
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::LazyLock;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};

/// The addresses of the peers.
pub(crate) static RESOLVER: LazyLock<Resolver> = LazyLock::new(Resolver::default);

/// The listen backlog.
const BACKLOG: i32 = 1024;
/// The idle time before the first TCP keepalive. A host that loses power or its network sends
/// nothing, so a request would wait for its whole timeout. The kernels exchange the probes, so a
/// slow disk, node or network does not fail them, and idle connections wake no thread. However, a
/// node that reads nothing of a large request also counts as dead.
const PROBED_AFTER: Duration = Duration::from_secs(2);
/// The interval between keepalives, which is the shortest possible.
const PROBED_AGAIN: Duration = Duration::from_secs(1);
/// The number of unanswered keepalives that close a connection.
const PROBES: u32 = 3;

/// Listens on `host:port`; port 0 takes a free one.
///
/// # Errors
/// If the address cannot be resolved or is taken.
pub(crate) fn listen(address: &str) -> io::Result<TcpListener> {
    let mut last = io::Error::new(
        io::ErrorKind::NotFound,
        "the host name resolves to no address",
    );
    for resolved in address.to_socket_addrs()? {
        match listen_at(resolved) {
            Ok(listener) => return Ok(listener),
            Err(error) => last = error,
        }
    }
    Err(last)
}

fn listen_at(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(
        Domain::for_address(address),
        Type::STREAM,
        Some(Protocol::TCP),
    )?;
    // Lets a node restart at once on the same port.
    #[cfg(unix)]
    socket.set_reuse_address(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    socket.set_nonblocking(true)?;
    TcpListener::from_std(socket.into())
}

/// Connects to `host:port`, with keepalives that detect a dead host within seconds.
///
/// # Errors
/// If the connection cannot be established.
pub(crate) async fn connect(address: &str) -> io::Result<TcpStream> {
    connect_probed(address, PROBED_AFTER, PROBES).await
}

/// Describes a timeout, and the lookup of `host:port` if that may be its cause.
pub(crate) fn timed_out(what: &str, address: &str) -> String {
    match RESOLVER.trouble(address) {
        Some(why) => format!("{what}; {why}"),
        None => what.to_owned(),
    }
}

async fn connect_probed(address: &str, after: Duration, probes: u32) -> io::Result<TcpStream> {
    let stream = RESOLVER.connect(address).await?;
    stream.set_nodelay(true)?;
    let socket = SockRef::from(&stream);
    let keepalive = TcpKeepalive::new()
        .with_time(after)
        .with_interval(PROBED_AGAIN)
        .with_retries(probes);
    socket.set_tcp_keepalive(&keepalive)?;
    // No keepalives are sent while data is unacknowledged, so that gets the same timeout.
    #[cfg(target_os = "linux")]
    socket.set_tcp_user_timeout(Some(after + probes * PROBED_AGAIN))?;
    Ok(stream)
}

/// The bytes written that the peer has yet to acknowledge. 0 if that is unknown.
#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "no safe library has this request")]
pub(crate) fn unacknowledged(stream: &TcpStream) -> u64 {
    use std::os::fd::AsRawFd;
    let mut bytes: libc::c_int = 0;
    // SAFETY: the kernel writes one integer to `bytes`, and `stream` keeps the socket open.
    unsafe { libc::ioctl(stream.as_raw_fd(), libc::TIOCOUTQ, &raw mut bytes) };
    u64::try_from(bytes).unwrap_or(0)
}

/// Elsewhere, the bytes count as delivered once the kernel has taken them.
#[cfg(not(target_os = "linux"))]
pub(crate) fn unacknowledged(_: &TcpStream) -> u64 {
    0
}

#[cfg(all(test, target_os = "linux"))]
#[allow(clippy::unwrap_used)] // In a test, a panic is the report.
mod tests {
    use super::*;
    use crate::support::TIMEOUT;
    use std::os::fd::AsRawFd;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::time::timeout;

    /// The least that probes can be set to.
    const SECOND: Duration = Duration::from_secs(1);

    /// Both ends of a connection.
    async fn connected() -> (TcpStream, TcpStream) {
        let listener = listen("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let near = connect_probed(&address, SECOND, 1).await.unwrap();
        (near, listener.accept().await.unwrap().0)
    }

    /// Silently drops every packet for this end, as if its machine had lost power, by requiring a
    /// higher TTL than packets have. Unlike a socket filter, this needs no privileges.
    #[expect(unsafe_code, reason = "no safe library has this socket option")]
    fn cut(end: &TcpStream) {
        let ttl: libc::c_int = 255;
        let value = (&raw const ttl).cast();
        let size = size_of_val(&ttl) as _;
        let level = libc::IPPROTO_IP;
        let option = libc::IP_MINTTL;
        // SAFETY: `value` points to `size` readable bytes, and `end` keeps the socket open.
        let result = unsafe { libc::setsockopt(end.as_raw_fd(), level, option, value, size) };
        assert_eq!(result, 0, "{}", io::Error::last_os_error());
    }

    /// What becomes of a question.
    async fn answer(near: &mut TcpStream) -> io::ErrorKind {
        let answer = timeout(TIMEOUT, near.read_u8()).await;
        answer.expect("it is given up").unwrap_err().kind()
    }

    #[tokio::test]
    async fn a_question_to_a_machine_that_has_died_without_a_word_is_given_up() {
        let (mut near, far) = connected().await;
        cut(&far);
        near.write_u8(1).await.unwrap();
        assert_eq!(answer(&mut near).await, io::ErrorKind::TimedOut);
    }

    #[tokio::test]
    async fn a_question_is_given_up_when_the_machine_dies_over_it() {
        let (mut near, mut far) = connected().await;
        near.write_u8(1).await.unwrap();
        far.read_u8().await.unwrap();
        cut(&far);
        assert_eq!(answer(&mut near).await, io::ErrorKind::TimedOut);
    }

    #[tokio::test]
    async fn a_server_that_takes_long_for_an_answer_is_waited_for() {
        let (mut near, _far) = connected().await;
        near.write_u8(1).await.unwrap();
        let early = timeout(5 * SECOND, near.read_u8()).await;
        assert!(early.is_err(), "{early:?}");
    }
}
