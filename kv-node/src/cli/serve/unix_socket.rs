//! `--unix-socket`: a further listener for the clients of this machine.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::PathBuf;

use tokio::net::{UnixListener, UnixStream};

/// Most connections that wait to be accepted.
const BACKLOG: u32 = 1024;

#[derive(Debug, clap::Args)]
pub(in crate::cli) struct UnixSocket {
    /// Also accept clients on a Unix socket at this path. It does not use TLS. By default, there is
    /// no such socket.
    #[arg(long, value_name = "PATH")]
    unix_socket: Option<PathBuf>,
    /// Give the Unix socket these permissions, in octal.
    #[arg(long, value_name = "MODE", default_value = "700", value_parser = parse_mode)]
    unix_socket_mode: u32,
}

fn parse_mode(text: &str) -> Result<u32, &'static str> {
    u32::from_str_radix(text, 8).ok().filter(|mode| *mode <= 0o777).ok_or("expected an octal mode, such as 770")
}

/// Removes the file of the socket when it is dropped.
pub(in crate::cli) struct SocketFile(PathBuf);

impl Drop for SocketFile {
    fn drop(&mut self) {
        // The next start removes it otherwise.
        let _ = fs::remove_file(&self.0);
    }
}

impl UnixSocket {
    /// A socket on which nobody listens is replaced: a process that was killed has left it.
    pub(in crate::cli) async fn listen(&self) -> Result<Option<(UnixListener, SocketFile)>, String> {
        let Some(path) = &self.unix_socket else { return Ok(None) };
        let listening = async {
            let is_socket = fs::symlink_metadata(path).is_ok_and(|file| file.file_type().is_socket());
            if is_socket
                && UnixStream::connect(path).await.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
            {
                fs::remove_file(path)?;
            }
            // Nobody can connect before the permissions are set.
            let socket = tokio::net::UnixSocket::new_stream()?;
            socket.bind(path)?;
            let file = SocketFile(path.clone());
            fs::set_permissions(path, Permissions::from_mode(self.unix_socket_mode))?;
            io::Result::Ok(Some((socket.listen(BACKLOG)?, file)))
        };
        listening.await.map_err(|error| format!("cannot listen on {} (--unix-socket): {error}", path.display()))
    }
}
