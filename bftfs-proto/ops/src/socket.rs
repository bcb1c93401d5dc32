//! The socket: a connection carries one command and its reply, each a line of JSON. Whoever sends
//! nothing gets the status.

use std::fs;
use std::future::pending;
use std::io::{self, Read as _, Write as _};
use std::net::Shutdown;
use std::os::unix::fs::FileTypeExt as _;
use std::os::unix::net::UnixStream as StdStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use socket2::{Domain, SockAddr, Socket, Type};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::timeout;
use tracing::debug;

use crate::{DeskError, Operated, OperatorCommand, Refusal, TIMEOUT, accept, to_json};

/// Maximum size of a command, in bytes.
const COMMAND_BYTES_MAX: u64 = 1 << 10;
/// Maximum size of a reply, in bytes.
const REPLY_BYTES_MAX: u64 = 16 << 20;
/// A reader that has sent nothing for so long gets the status.
const SILENCE: Duration = Duration::from_millis(100);
/// What to say about a malformed command.
const EXAMPLE: &str = r#"send a line such as {"command":"status"}"#;

/// Why a process did not do as it was told.
#[derive(Debug, thiserror::Error)]
pub enum AskError {
    /// No process answers.
    #[error("no process answers on {0} ({1}): is it running, and is this its socket?")]
    Silent(PathBuf, io::Error),
    /// It refuses.
    #[error("the process on {0} refuses: {1}")]
    Refused(PathBuf, String),
}

/// Sends a command to the process behind a socket. Returns the reply, a line of JSON.
///
/// # Errors
/// If no process answers in time, or it refuses the command.
pub fn ask(socket: &Path, command: OperatorCommand) -> Result<String, AskError> {
    let line = exchange(socket, command).map_err(|error| AskError::Silent(socket.into(), error))?;
    match serde_json::from_str(&line) {
        Ok(Refusal { error }) => Err(AskError::Refused(socket.into(), error)),
        Err(_) => Ok(line),
    }
}

/// The queue of a process that hangs fills up, and connect(2) would then wait without end.
fn connect(path: &Path) -> io::Result<StdStream> {
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    socket.set_write_timeout(Some(TIMEOUT))?;
    socket.connect(&SockAddr::unix(path)?)?;
    Ok(socket.into())
}

fn exchange(socket: &Path, command: OperatorCommand) -> io::Result<String> {
    let mut stream = connect(socket)?;
    stream.set_read_timeout(Some(2 * TIMEOUT))?;
    writeln!(stream, "{}", serde_json::to_string(&command)?)?;
    stream.shutdown(Shutdown::Write)?;
    let mut line = String::new();
    stream.take(REPLY_BYTES_MAX).read_to_string(&mut line)?;
    if line.ends_with('\n') { Ok(line) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
}

/// Whether a process listens, even one that hangs.
fn is_in_use(path: &Path) -> bool {
    connect(path).err().is_none_or(|error| error.kind() == io::ErrorKind::WouldBlock)
}

/// Creates the socket. One on which no process listens is replaced.
pub(crate) fn listen(path: &Path) -> Result<UnixListener, DeskError> {
    let failed = |error| DeskError::Socket(path.into(), error);
    match fs::symlink_metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(failed(error)),
        Ok(there) if !there.file_type().is_socket() => {
            return Err(DeskError::NoSocket(path.into()));
        }
        Ok(_) if is_in_use(path) => return Err(DeskError::Answered(path.into())),
        Ok(_) => fs::remove_file(path).map_err(failed)?,
    }
    UnixListener::bind(path).map_err(failed)
}

pub(crate) async fn serve<P: Operated>(listener: Option<UnixListener>, process: Arc<P>) -> ! {
    let Some(listener) = listener else { pending().await };
    let next = async || listener.accept().await.map(|(stream, _)| stream);
    accept("the socket", next, |stream| answer(stream, process.clone())).await
}

async fn answer<P: Operated>(mut stream: UnixStream, process: Arc<P>) {
    let (reader, mut writer) = stream.split();
    let mut reader = BufReader::new(reader.take(COMMAND_BYTES_MAX));
    let is_silent = matches!(timeout(SILENCE, reader.fill_buf()).await, Err(_) | Ok(Ok([])));
    let mut reply = async |mut line: Vec<u8>| {
        line.push(b'\n');
        if let Err(error) = writer.write_all(&line).await.and(writer.shutdown().await) {
            debug!("an operator left before the reply: {error}");
        }
    };
    if is_silent {
        reply(to_json(process.perform(OperatorCommand::Status).await)).await;
    }
    let mut line = String::new();
    let read = reader.read_line(&mut line).await;
    match read.and_then(|_| Ok(serde_json::from_str(&line)?)) {
        // It came late. Its reply, the report from before it, is sent.
        Ok(command) if is_silent => drop(process.perform(command).await),
        Err(_) if is_silent => {}
        Ok(OperatorCommand::Trace { after }) => reply(to_json(process.trace(after).await)).await,
        Ok(command) => reply(to_json(process.perform(command).await)).await,
        Err(error) => reply(Refusal::to_json(format!("{EXAMPLE}: {error}"))).await,
    }
}
