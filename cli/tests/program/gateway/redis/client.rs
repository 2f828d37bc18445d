//! A gateway with a Redis listener, and a client that sends exactly the bytes that it is given.

use crate::gateway::caller::{self, Gateway};
use crate::gateway::{PATIENT, memory};
use crate::support::{Dev, TIMEOUT};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::path::Path;

pub(super) struct Redis {
    pub(super) http: Gateway,
    pub(super) address: String,
}

impl Redis {
    /// Starts a gateway under the memory cap.
    pub(super) fn start(dev: &Dev, flags: &str) -> Self {
        Self::start_by(memory::capped, dev, flags)
    }

    pub(super) fn start_by(start: fn(&Dev, &str) -> Gateway, dev: &Dev, flags: &str) -> Self {
        let http = start(dev, &format!("{PATIENT} --redis 127.0.0.1:0 {flags}"));
        let line = http.running.line().unwrap();
        let address = line.split_once("://").unwrap().1.to_owned();
        Self { http, address }
    }

    pub(super) fn connect(&self) -> Client {
        Client::connect(&self.address)
    }

    pub(super) fn connect_and_ping(&self) -> Client {
        let mut client = self.connect();
        assert_eq!(client.call("PING"), "+PONG");
        client
    }

    pub(super) fn closed(&self, why: &str) -> usize {
        let series = format!("redis_connections_closed_total{{why=\"{why}\"}}");
        self.http.metric(&series)
    }
}

pub(super) struct Client<S = TcpStream>(BufReader<S>);

impl Client {
    pub(super) fn connect(address: &str) -> Self {
        let socket = caller::socket(address);
        socket.set_write_timeout(Some(TIMEOUT)).unwrap();
        Self(BufReader::new(socket))
    }

    pub(super) fn connect_tls(address: &str, ca: &Path) -> Client<impl Read + Write + use<>> {
        Client(BufReader::new(caller::tls_socket(address, ca).unwrap()))
    }

    pub(super) fn finish_sending(&self) {
        self.0.get_ref().shutdown(Shutdown::Write).unwrap();
    }
}

impl<S: Read + Write> Client<S> {
    pub(super) fn call(&mut self, command: &str) -> String {
        self.send(format!("{command}\r\n"));
        self.reply()
    }

    pub(super) fn send(&mut self, bytes: impl AsRef<[u8]>) {
        self.0.get_mut().write_all(bytes.as_ref()).unwrap();
    }

    /// The contents of a bulk string, or else one line.
    pub(super) fn reply(&mut self) -> String {
        let line = self.line();
        let Some(Ok(length)) = line.strip_prefix('$').map(str::parse::<usize>) else {
            return line;
        };
        let mut value = vec![0; length];
        self.0.read_exact(&mut value).unwrap();
        assert_eq!(self.line(), "");
        String::from_utf8(value).unwrap()
    }

    pub(super) fn replies(&mut self, count: usize) -> Vec<String> {
        (0..count).map(|_| self.reply()).collect()
    }

    pub(super) fn line(&mut self) -> String {
        (&mut self.0)
            .lines()
            .next()
            .expect("the connection is open")
            .unwrap()
    }

    /// Waits until the gateway closes the connection, without another reply.
    #[track_caller]
    pub(super) fn expect_closed(self) {
        assert_eq!(std::io::read_to_string(self.0).unwrap(), "");
    }
}

/// A `SET` with a value of this length, without its last line break.
pub(super) fn set(key: &str, length: usize) -> String {
    let key_length = key.len();
    let value = "x".repeat(length);
    format!("*3\r\n$3\r\nSET\r\n${key_length}\r\n{key}\r\n${length}\r\n{value}")
}
