//! Everything that differs between operating systems: detecting forks, and waking an event loop.

#[cfg(unix)]
pub(crate) use unix::{WakeReader, register_fork_handler};
#[cfg(windows)]
pub(crate) use windows::{WakeReader, register_fork_handler};

/// Identifies this process. The number changes in a forked child.
#[pyo3::pyfunction]
pub(crate) fn process() -> u32 {
    annulet::facade::process()
}

#[cfg(unix)]
mod unix {
    use crate::interpreter::call_method;
    use pyo3::intern;
    use pyo3::prelude::*;
    use std::ffi::c_int;
    use std::io::{self, Read};
    use std::os::fd::AsRawFd;
    use std::os::unix::net::UnixStream;

    type Handler = Option<extern "C" fn()>;

    unsafe extern "C" {
        /// Registers POSIX fork handlers: before the fork, then in the parent and in the child.
        fn pthread_atfork(prepare: Handler, parent: Handler, child: Handler) -> c_int;
    }

    /// Runs in the child before `fork` returns.
    extern "C" fn in_child() {
        annulet::facade::forked();
    }

    /// Detects forks, including those of a C host program that does not notify the interpreter.
    ///
    /// # Errors
    /// If the system is out of memory.
    pub(crate) fn register_fork_handler() -> io::Result<()> {
        // SAFETY: the handler only increments an atomic, which is safe in the child of a
        // multithreaded process. It stays loaded, because Python never unloads extension modules.
        match unsafe { pthread_atfork(None, None, Some(in_child)) } {
            0 => {
                annulet::facade::count_forks();
                Ok(())
            }
            error => Err(io::Error::from_raw_os_error(error)),
        }
    }

    /// The end of a wake-up socket that an event loop watches.
    pub(crate) struct WakeReader(UnixStream);

    impl WakeReader {
        /// Also returns the end to write to. Neither blocks.
        pub(crate) fn pair() -> io::Result<(Self, UnixStream)> {
            let (reader, writer) = UnixStream::pair()?;
            reader.set_nonblocking(true)?;
            writer.set_nonblocking(true)?;
            Ok((Self(reader), writer))
        }

        /// Has the loop call `deliver` in `context` after each wake-up.
        pub(crate) fn watch<'py>(
            &self,
            event_loop: &Bound<'py, PyAny>,
            context: &Bound<'py, PyAny>,
            deliver: Bound<'py, PyAny>,
        ) -> PyResult<()> {
            let py = event_loop.py();
            let add_reader = event_loop.getattr(intern!(py, "add_reader"))?;
            let arguments = (add_reader, self.0.as_raw_fd(), deliver);
            call_method(context, intern!(py, "run"), arguments).map(drop)
        }

        /// Consumes the pending wake-ups.
        pub(crate) fn clear(&self) -> io::Result<()> {
            match (&self.0).read(&mut [0; 16]) {
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => Err(error),
                _ => Ok(()),
            }
        }
    }
}

#[cfg(windows)]
mod windows {
    use crate::interpreter::call_method;
    use pyo3::prelude::*;
    use std::io;
    use std::net::{Ipv4Addr, TcpListener, TcpStream};
    use std::os::windows::io::IntoRawSocket;
    use std::sync::{Mutex, PoisonError};

    /// Windows has no fork, but counting forks makes the process's number cheap to read.
    pub(crate) fn register_fork_handler() -> io::Result<()> {
        annulet::facade::count_forks();
        Ok(())
    }

    /// The end of a wake-up socket, until `annulet._windows` takes it over. That module also reads
    /// it, because the default event loop reports finished reads, and not readable sockets.
    pub(crate) struct WakeReader(Mutex<Option<TcpStream>>);

    impl WakeReader {
        /// Also returns the end to write to, which does not block.
        #[expect(clippy::disallowed_methods, reason = "Windows has no `socketpair`")]
        pub(crate) fn pair() -> io::Result<(Self, TcpStream)> {
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
            let writer = TcpStream::connect(listener.local_addr()?)?;
            writer.set_nodelay(true)?;
            writer.set_nonblocking(true)?;
            loop {
                // Another process may have connected first.
                let (reader, peer) = listener.accept()?;
                if peer == writer.local_addr()? {
                    return Ok((Self(Mutex::new(Some(reader))), writer));
                }
            }
        }

        /// Has the loop call `deliver` in `context` after each wake-up.
        pub(crate) fn watch<'py>(
            &self,
            event_loop: &Bound<'py, PyAny>,
            context: &Bound<'py, PyAny>,
            deliver: Bound<'py, PyAny>,
        ) -> PyResult<()> {
            let watch = event_loop
                .py()
                .import("annulet._windows")?
                .getattr("watch")?;
            let reader = self.0.lock().unwrap_or_else(PoisonError::into_inner).take();
            let handle = reader.map(IntoRawSocket::into_raw_socket);
            call_method(context, "run", (watch, event_loop, handle, deliver)).map(drop)
        }

        pub(crate) fn clear(&self) -> io::Result<()> {
            Ok(())
        }
    }
}
