//! The leader and the followers of the floor. Each serves one connection, and exits when it closes.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use super::{RECORD_BYTES, connect};

const PAGE_BYTES: usize = 4 << 10;
/// Size of the log, which is overwritten from its start when it is full.
const LOG_BYTES: usize = 16 << 20;
/// Maximum size of one write to the log. Further records wait in the socket.
const BATCH_BYTES_MAX: usize = 64 << 10;

/// Listens on a free port of the loopback interface, prints it, and serves one connection: as the
/// leader of `followers`, or as a follower if there are none.
///
/// # Errors
/// A socket or the log fails.
pub(crate) fn serve(followers: &[u16]) -> io::Result<()> {
    let log = Log::create()?;
    let followers = followers.iter().map(|port| connect(*port));
    let followers = followers.collect::<io::Result<Vec<_>>>()?;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    println!("{}", listener.local_addr()?.port());
    let (stream, _) = listener.accept()?;
    stream.set_nodelay(true)?;
    let source = Source {
        stream,
        batch: vec![0; BATCH_BYTES_MAX],
        acknowledged: 0,
    };
    if followers.is_empty() {
        follow(source, log)
    } else {
        lead(source, log, &followers)
    }
}

fn follow(mut leader: Source, mut log: Log) -> io::Result<()> {
    while let length @ 1.. = leader.receive()? {
        log.append(&leader.batch, length)?;
        leader.acknowledge(log.records())?;
    }
    Ok(())
}

fn lead(mut client: Source, mut log: Log, followers: &[TcpStream]) -> io::Result<()> {
    // The duplicate is polled, because reading borrows `client` mutably.
    let client_socket = client.stream.try_clone()?;
    let sockets = followers.iter().chain([&client_socket]);
    let mut sockets: Vec<_> = sockets
        .map(|socket| PollFd::new(socket.as_fd(), PollFlags::POLLIN))
        .collect();
    // The number of records that each follower has synced.
    let mut synced = vec![0; followers.len()];
    let mut replies = [0; BATCH_BYTES_MAX / RECORD_BYTES];
    loop {
        poll(&mut sockets, PollTimeout::NONE)?;
        for (number, mut follower) in followers.iter().enumerate() {
            if is_ready(&sockets[number]) {
                synced[number] += match follower.read(&mut replies)? {
                    0 => return Err(io::Error::other("a follower has exited")),
                    count => count,
                };
            }
        }
        // The leader has already synced every record that it has forwarded.
        client.acknowledge(synced.iter().copied().max().unwrap_or_default())?;
        if is_ready(&sockets[followers.len()]) {
            let length @ 1.. = client.receive()? else {
                return Ok(());
            };
            for mut follower in followers {
                follower.write_all(&client.batch[..length])?;
            }
            log.append(&client.batch, length)?;
        }
    }
}

/// Returns whether the last poll found a socket readable or closed.
fn is_ready(socket: &PollFd<'_>) -> bool {
    socket.any() != Some(false)
}

/// The connection on which records arrive.
struct Source {
    stream: TcpStream,
    /// The buffer for one read. A read may end within a record.
    batch: Vec<u8>,
    /// Number of records acknowledged so far.
    acknowledged: usize,
}

impl Source {
    /// Reads into `batch`, and returns the number of bytes, or 0 if the other side has closed.
    fn receive(&mut self) -> io::Result<usize> {
        match self.stream.read(&mut self.batch) {
            // The other side closed without reading the last acknowledgements.
            Err(error) if error.kind() == io::ErrorKind::ConnectionReset => Ok(0),
            result => result,
        }
    }

    /// Acknowledges all records up to a total of `records`.
    fn acknowledge(&mut self, records: usize) -> io::Result<()> {
        let count = records - self.acknowledged;
        self.acknowledged = records;
        self.stream.write_all(&vec![0; count])
    }
}

/// A file whose blocks all exist, so that a sync writes no metadata.
struct Log {
    file: File,
    /// The position of the next write: a multiple of [`PAGE_BYTES`].
    offset: usize,
    /// Number of bytes synced so far, without padding.
    synced_bytes: usize,
}

impl Log {
    fn create() -> io::Result<Log> {
        let mut file = tempfile::tempfile()?;
        // A larger write may be cached in a larger unit, all of which each sync would then write.
        for _ in 0..LOG_BYTES / PAGE_BYTES {
            file.write_all(&[0; PAGE_BYTES])?;
        }
        file.sync_all()?;
        Ok(Log {
            file,
            offset: 0,
            synced_bytes: 0,
        })
    }

    /// Writes and syncs the first `length` bytes of `batch`. The bytes after them pad the write to
    /// whole pages, so that the next one leaves synced pages alone.
    fn append(&mut self, batch: &[u8], length: usize) -> io::Result<()> {
        let pages = &batch[..length.next_multiple_of(PAGE_BYTES)];
        if self.offset + pages.len() > LOG_BYTES {
            self.offset = 0;
        }
        self.file.write_all_at(pages, self.offset as u64)?;
        self.file.sync_data()?;
        self.offset += pages.len();
        self.synced_bytes += length;
        Ok(())
    }

    /// Returns the number of whole records synced so far.
    fn records(&self) -> usize {
        self.synced_bytes / RECORD_BYTES
    }
}
