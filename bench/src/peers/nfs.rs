//! NFSv3: nfs-ganesha over ext4, with the kernel's client if there is one.

use std::env;
use std::fs;
use std::net::TcpStream;
use std::path::Path;

use anyhow::{Context as _, Result};

use super::daemon::{Daemon, run, subdirectory, words};
use super::mount::{How, PeerMount};
use super::sandbox::ADDRESS;
use crate::local_disk::spread_subdirectories;

const NFS_PORT: u16 = 20490;
const MOUNT_PORT: u16 = 20491;
/// Name of the exported directory.
const EXPORT: &str = "export";

/// Describes the client for the report.
pub(super) fn client() -> &'static str {
    if in_kernel() { "the kernel's NFS client" } else { "an NFSv3 client in user space over FUSE" }
}

/// Describes what the client may have cached.
pub(super) fn stale() -> &'static str {
    if in_kernel() {
        "names and attributes, 3 to 60 s; contents until opened again"
    } else {
        "nothing"
    }
}

fn in_kernel() -> bool {
    let known = || fs::read_to_string("/proc/filesystems").is_ok_and(|all| all.contains("\tnfs\n"));
    known() || (run("modprobe", &["nfs"]).is_ok() && known())
}

/// Starts the servers, and mounts their export below `parent`.
pub(super) fn mount(parent: &Path) -> Result<PeerMount> {
    let (servers, export) = (serve(parent)?, parent.join(EXPORT));
    let point = subdirectory(parent, "mnt")?;
    let how = if in_kernel() {
        let options =
            format!("vers=3,proto=tcp,nolock,port={NFS_PORT},mountport={MOUNT_PORT},sync");
        let source = format!("{ADDRESS}:{}", export.display());
        How::Kernel(words([&"-t", &"nfs", &"-o", &options, &source, &point]))
    } else {
        let program = env::current_exe().context("cannot find this program")?;
        let (server, port) = (format!("{ADDRESS}:{NFS_PORT}"), MOUNT_PORT.to_string());
        How::Process(words([&program, &"nfs", &server, &port, &export, &point]))
    };
    PeerMount::new(point, how, servers)
}

/// Starts the server, and the port mapper that it requires.
fn serve(dir: &Path) -> Result<Vec<Daemon>> {
    spread_subdirectories(&subdirectory(dir, EXPORT)?);
    fs::create_dir_all("/var/lib/nfs/ganesha/v4recov")
        .context("cannot create its state directory")?;
    let mut mapper = Daemon::server(dir.join("rpcbind.log"), &["rpcbind", "-f"])?;
    mapper.wait("rpcbind", || TcpStream::connect((ADDRESS, 111)).is_ok())?;
    let config = dir.join("ganesha.conf");
    fs::write(&config, configuration(&dir.join(EXPORT)))?;
    let log = dir.join("ganesha.log");
    let pid = dir.join("pid");
    let command = words([&"ganesha.nfsd", &"-F", &"-L", &"STDERR", &"-f", &config, &"-p", &pid]);
    let mut server = Daemon::server(log, &command)?;
    server.wait("nfs-ganesha", || TcpStream::connect((ADDRESS, NFS_PORT)).is_ok())?;
    Ok(vec![mapper, server])
}

fn configuration(export: &Path) -> String {
    format!(
        "NFS_CORE_PARAM {{ Protocols = 3; Enable_NLM = false; Enable_RQUOTA = false; \
         Enable_UDP = false; NFS_Port = {NFS_PORT}; MNT_Port = {MOUNT_PORT}; }}\n\
         EXPORT {{ Export_Id = 1; Path = {}; Protocols = 3; Access_Type = RW; \
         Squash = No_Root_Squash; SecType = sys; Transports = TCP; FSAL {{ Name = VFS; }} }}\n\
         LOG {{ Default_Log_Level = WARN; }}\n",
        export.display()
    )
}
