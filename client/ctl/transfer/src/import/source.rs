//! The input of an import: a file, which can be read twice, or a pipe.

use std::fs::File;
use std::io::{self, Seek, SeekFrom};
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use std::path::Path;

use tinykv_records::{Compression, Lookahead};

/// An open input.
#[derive(Debug)]
pub(super) struct Source {
    file: File,
    /// The offset at which the records start, or `None` if the input cannot be reread.
    start: Option<u64>,
    /// The length of the text, if known.
    pub(super) bytes: Option<u64>,
}

impl Source {
    /// Opens `path`, or standard input if it is `None`. A file redirected to standard input is
    /// treated as a file.
    pub(super) fn open(path: Option<&Path>) -> io::Result<Source> {
        let mut file = match path {
            Some(path) => File::open(path)?,
            None => File::from(io::stdin().as_fd().try_clone_to_owned()?),
        };
        let metadata = file.metadata()?;
        if metadata.is_dir() {
            return Err(io::ErrorKind::IsADirectory.into());
        }
        let start = if metadata.is_file() {
            Some(file.stream_position()?)
        } else {
            None
        };
        let is_text = |start: &u64| {
            let mut magic = [0; 4];
            file.read_exact_at(&mut magic, *start).is_err() || Compression::detect(&magic).is_none()
        };
        let bytes = start
            .filter(is_text)
            .map(|start| metadata.len().saturating_sub(start));
        Ok(Source { file, start, bytes })
    }

    pub(super) fn is_file(&self) -> bool {
        self.start.is_some()
    }

    /// Returns a handle to the input. A file is rewound to its start; a pipe continues at its
    /// current position.
    pub(super) fn input(&self) -> io::Result<(File, Lookahead)> {
        let mut file = self.file.try_clone()?;
        let Some(start) = self.start else {
            return Ok((file, Lookahead::First));
        };
        file.seek(SeekFrom::Start(start))?;
        Ok((file, Lookahead::Whole))
    }
}
