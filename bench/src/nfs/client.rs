//! Calls to the server, over blocking connections.

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use anyhow::Context as _;
use fuser::Errno;
use nfs3_client::io::{AsyncRead, AsyncWrite};
use nfs3_client::net::Connector;
use nfs3_client::nfs3_types::nfs3::{Nfs3Result, nfs_fh3};
use nfs3_client::nfs3_types::rpc::{auth_unix, opaque_auth};
use nfs3_client::{Nfs3Client, Nfs3ConnectionBuilder, RpcError};
use parking_lot::Mutex;

use super::convert;

/// A connection with blocking reads and writes. One thread uses it at a time.
#[derive(Debug)]
pub(super) struct Socket(TcpStream);

impl AsyncRead for Socket {
    async fn async_read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        match self.0.read(buf)? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            count => Ok(count),
        }
    }
}

impl AsyncWrite for Socket {
    async fn async_write(&mut self, buf: &[u8]) -> io::Result<usize> {
        self.0.write(buf)
    }
}

/// Opens blocking connections.
struct SocketConnector;

impl Connector for SocketConnector {
    type Connection = Socket;

    async fn connect(&self, addr: SocketAddr) -> io::Result<Socket> {
        let stream = TcpStream::connect(addr)?;
        stream.set_nodelay(true)?;
        Ok(Socket(stream))
    }

    async fn connect_with_port(&self, addr: SocketAddr, _local_port: u16) -> io::Result<Socket> {
        self.connect(addr).await
    }
}

/// Runs a future to completion. All futures over [`Socket`] are ready at the first poll.
pub(super) fn block_on<F: Future>(future: F) -> F::Output {
    let mut context = Context::from_waker(Waker::noop());
    let mut future = pin!(future);
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut context) {
            return output;
        }
    }
}

/// Credentials of all calls: the kernel has already checked those of the real caller.
fn root() -> opaque_auth<'static> {
    opaque_auth::auth_unix(&auth_unix::default())
}

/// Connections to one server, as many as there are concurrent calls.
#[derive(Debug)]
pub(super) struct Pool {
    server: SocketAddr,
    idle: Mutex<Vec<Nfs3Client<Socket>>>,
}

impl Pool {
    /// Connects and returns the file handle of the export's root.
    ///
    /// # Errors
    /// If the server cannot be reached or has no such export.
    pub(super) fn connect(
        server: SocketAddr,
        mount_port: u16,
        export: &str,
    ) -> anyhow::Result<(Self, nfs_fh3)> {
        let builder = Nfs3ConnectionBuilder::new(SocketConnector, server.ip().to_string(), export)
            .connect_from_privileged_port(false)
            .mount_port(mount_port)
            .nfs3_port(server.port())
            .credential(root());
        let connection = block_on(builder.mount()).context("the mount protocol failed")?;
        let root = connection.root_nfs_fh3();
        let idle = Mutex::new(vec![connection.into_nfs3_client()]);
        Ok((Self { server, idle }, root))
    }

    /// Makes one call. A connection on which a call failed is not reused.
    ///
    /// # Errors
    /// The server's error, or EIO if it did not answer.
    pub(super) fn call<T, E>(
        &self,
        call: impl AsyncFnOnce(&mut Nfs3Client<Socket>) -> Result<Nfs3Result<T, E>, RpcError>,
    ) -> Result<T, Errno> {
        let idle = self.idle.lock().pop();
        let mut client = match idle {
            Some(client) => client,
            None => self.another().map_err(|error| lost(&error))?,
        };
        let result = block_on(call(&mut client)).map_err(|error| lost(&error))?;
        self.idle.lock().push(client);
        match result {
            Nfs3Result::Ok(value) => Ok(value),
            Nfs3Result::Err((status, _)) => Err(convert::errno(status)),
        }
    }

    fn another(&self) -> io::Result<Nfs3Client<Socket>> {
        let socket = block_on(SocketConnector.connect(self.server))?;
        Ok(Nfs3Client::new_with_auth(socket, root(), opaque_auth::default()))
    }
}

fn lost(error: &dyn std::error::Error) -> Errno {
    eprintln!("the NFS server does not answer: {error}");
    Errno::EIO
}
