//! A minimal Redis protocol client, which exposes exactly the replies that the server sends.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

/// Timeout for a reply. It exceeds all of the store's deadlines.
const ANSWER_TIMEOUT: Duration = Duration::from_mins(1);

/// A reply from the server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// A simple string (`+`).
    Simple(String),
    /// An error (`-`).
    Error(String),
    /// An integer (`:`).
    Integer(i64),
    /// A bulk string (`$`) or a RESP3 verbatim string (`=`).
    Bulk(Vec<u8>),
    /// A null (`$-1`, `*-1` or `_`).
    Null,
    /// An array (`*`) or a flattened RESP3 map (`%`).
    Array(Vec<Answer>),
}

impl Answer {
    /// Returns a bulk string reply.
    pub fn bulk(text: impl AsRef<[u8]>) -> Answer {
        Answer::Bulk(text.as_ref().to_vec())
    }

    /// Returns the reply `+OK`.
    pub fn ok() -> Answer {
        Answer::Simple("OK".to_owned())
    }

    /// Returns whether this is an error that starts with `beginning`.
    pub fn is_error(&self, beginning: &str) -> bool {
        matches!(self, Answer::Error(text) if text.starts_with(beginning))
    }
}

/// A connection to a server.
#[derive(Debug)]
pub struct Connection {
    stream: BufReader<TcpStream>,
}

impl Connection {
    /// Connects to `address`.
    ///
    /// # Errors
    /// The connection cannot be established.
    pub fn open(address: &str) -> io::Result<Connection> {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(ANSWER_TIMEOUT))?;
        stream.set_write_timeout(Some(ANSWER_TIMEOUT))?;
        Ok(Connection {
            stream: BufReader::new(stream),
        })
    }

    /// Sends raw bytes.
    ///
    /// # Errors
    /// The connection is closed.
    pub fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.get_mut().write_all(bytes)
    }

    /// Closes the client's side of the connection.
    ///
    /// # Errors
    /// The connection is closed.
    pub fn end_input(&self) -> io::Result<()> {
        self.stream.get_ref().shutdown(std::net::Shutdown::Write)
    }

    /// Sends a command and reads its reply.
    ///
    /// # Errors
    /// The connection is closed, or the reply is malformed.
    pub fn call(&mut self, words: &[&str]) -> io::Result<Answer> {
        let words: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
        self.send(&command(&words))?;
        self.read()
    }

    /// Reads one reply.
    ///
    /// # Errors
    /// The connection is closed, or the reply is malformed.
    pub fn read(&mut self) -> io::Result<Answer> {
        let line = self.line()?;
        let number = || {
            line[1..]
                .parse::<i64>()
                .map_err(|_| io::Error::other(format!("no number: {line}")))
        };
        match line.as_bytes().first() {
            Some(b'+') => Ok(Answer::Simple(line[1..].to_owned())),
            Some(b'-') => Ok(Answer::Error(line[1..].to_owned())),
            Some(b':') => Ok(Answer::Integer(number()?)),
            Some(b'_') => Ok(Answer::Null),
            Some(b'$' | b'=') => match usize::try_from(number()?) {
                Err(_) => Ok(Answer::Null),
                Ok(length) => {
                    let mut bytes = vec![0; length + 2];
                    self.stream.read_exact(&mut bytes)?;
                    bytes.truncate(length);
                    Ok(Answer::Bulk(bytes))
                }
            },
            Some(b'*' | b'>' | b'~') => self.read_array(number()?),
            Some(b'%') => self.read_array(2 * number()?),
            _ => Err(io::Error::other(format!("no answer: {line:?}"))),
        }
    }

    /// Waits until the server sends data or closes the connection, and returns whether it closed
    /// it.
    ///
    /// # Errors
    /// The server does neither before the timeout.
    pub fn is_closed(&mut self) -> io::Result<bool> {
        loop {
            match self.stream.fill_buf() {
                // A read with a timeout is not restarted after a signal.
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                read => return Ok(read?.is_empty()),
            }
        }
    }

    fn read_array(&mut self, count: i64) -> io::Result<Answer> {
        match count {
            0.. => Ok(Answer::Array(
                (0..count).map(|_| self.read()).collect::<io::Result<_>>()?,
            )),
            _ => Ok(Answer::Null),
        }
    }

    fn line(&mut self) -> io::Result<String> {
        let mut line = String::new();
        self.stream.read_line(&mut line)?;
        match line.strip_suffix("\r\n") {
            Some(text) => Ok(text.to_owned()),
            None => Err(io::Error::new(
                io::ErrorKind::UnexpectedEof,
                format!("the connection ended after {line:?}"),
            )),
        }
    }
}

/// Encodes a command in the wire format.
pub fn command(words: &[&[u8]]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", words.len()).into_bytes();
    for word in words {
        bytes.extend(format!("${}\r\n", word.len()).into_bytes());
        bytes.extend_from_slice(word);
        bytes.extend_from_slice(b"\r\n");
    }
    bytes
}
