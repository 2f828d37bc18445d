//! A gateway process, and an HTTP client that sends exactly the bytes that a test gives it.

use crate::support::{Dev, Running, TIMEOUT};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use serde_json::Value;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

pub(crate) struct Gateway {
    pub(crate) running: Running,
    pub(crate) address: String,
}

impl Gateway {
    pub(crate) fn start(dev: &Dev, flags: &str) -> Self {
        Self::run(Self::command(dev, flags))
    }

    pub(crate) fn command(dev: &Dev, flags: &str) -> Command {
        let open = if flags.contains("--token-file") {
            ""
        } else {
            "--no-auth"
        };
        let args = format!("gateway --listen 127.0.0.1:0 {open} {flags}");
        let args: Vec<&str> = args.split_whitespace().collect();
        dev.place.command(&args)
    }

    pub(crate) fn run(command: Command) -> Self {
        let running = Running::start(command);
        let line = running.line().expect("it starts");
        let address = line.split_once("://").unwrap().1.to_owned();
        Self { running, address }
    }

    pub(crate) fn connect(&self) -> Caller<TcpStream> {
        Caller(BufReader::new(socket(&self.address)))
    }

    /// Fails if the gateway's certificate is not from this CA.
    pub(crate) fn connect_tls(&self, ca: &Path) -> io::Result<Caller<impl Read + Write>> {
        Ok(Caller(BufReader::new(tls_socket(&self.address, ca)?)))
    }

    /// Sends a request such as `GET /healthz` on a connection of its own.
    pub(crate) fn call(&self, request: &str, headers: &[&str], body: impl AsRef<[u8]>) -> Reply {
        self.connect().call(request, headers, body)
    }

    pub(crate) fn metric(&self, series: &str) -> usize {
        let text = String::from_utf8(self.get("/metrics").expect(200).body).unwrap();
        let start = format!("annulet_gateway_{series} ");
        let value = text.lines().find_map(|line| line.strip_prefix(&start));
        value.unwrap().parse().unwrap()
    }

    pub(crate) fn get(&self, path: &str) -> Reply {
        self.call(&format!("GET {path}"), &[], "")
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "the test is the gateway's caller"
)]
pub(super) fn socket(address: &str) -> TcpStream {
    let socket = TcpStream::connect(address).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    socket.set_nodelay(true).unwrap();
    socket
}

pub(super) fn tls_socket(address: &str, ca: &Path) -> io::Result<impl Read + Write + use<>> {
    let mut roots = rustls::RootCertStore::empty();
    roots
        .add(CertificateDer::from_pem_file(ca).unwrap())
        .unwrap();
    let provider = Arc::new(annulet_net::tls_provider());
    let config = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    let name = "localhost".try_into().unwrap();
    let mut tls = rustls::ClientConnection::new(Arc::new(config), name).unwrap();
    let mut socket = socket(address);
    tls.complete_io(&mut socket)?;
    Ok(rustls::StreamOwned::new(tls, socket))
}

pub(crate) struct Caller<S>(BufReader<S>);

impl<S: Read + Write> Caller<S> {
    pub(crate) fn call(
        &mut self,
        request: &str,
        headers: &[&str],
        body: impl AsRef<[u8]>,
    ) -> Reply {
        let length = format!("Content-Length: {}", body.as_ref().len());
        self.send_head(request, &[headers, &[&length]].concat());
        self.send(body);
        self.read(!request.starts_with("HEAD"))
    }

    pub(crate) fn send_head(&mut self, request: &str, headers: &[&str]) {
        let has_host = headers.iter().any(|line| line.starts_with("Host"));
        let host = if has_host { "" } else { "Host: localhost\r\n" };
        let headers: String = headers.iter().map(|line| format!("{line}\r\n")).collect();
        self.send(format!("{request} HTTP/1.1\r\n{host}{headers}\r\n"));
    }

    pub(crate) fn send(&mut self, bytes: impl AsRef<[u8]>) {
        self.0.get_mut().write_all(bytes.as_ref()).unwrap();
    }

    pub(crate) fn reply(&mut self) -> Reply {
        self.read(true)
    }

    /// Leaves the body unread.
    pub(crate) fn head(&mut self) -> Reply {
        self.read(false)
    }

    fn read(&mut self, has_body: bool) -> Reply {
        let lines = (&mut self.0).lines().map(Result::unwrap);
        let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
        let mut reply = Reply {
            status: head[0].split(' ').nth(1).unwrap().parse().unwrap(),
            head,
            body: Vec::new(),
        };
        if let Some(length) = reply.header("content-length").filter(|_| has_body) {
            reply.body.resize(length.parse().unwrap(), 0);
            self.0.read_exact(&mut reply.body).unwrap();
        }
        reply
    }

    /// Waits until the gateway closes the connection.
    #[track_caller]
    pub(crate) fn expect_closed(mut self) {
        self.0.read_to_end(&mut Vec::new()).unwrap();
    }
}

pub(crate) struct Reply {
    pub(crate) status: u16,
    head: Vec<String>,
    pub(crate) body: Vec<u8>,
}

impl Reply {
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        let mut lines = self.head.iter();
        lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    }

    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap()
    }

    #[track_caller]
    pub(crate) fn expect(self, status: u16) -> Self {
        let body = String::from_utf8_lossy(&self.body);
        assert_eq!(self.status, status, "{:?} {body:.300}", self.head);
        self
    }
}
