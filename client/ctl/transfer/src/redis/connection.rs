//! A blocking RESP2 connection with pipelining.
//!
//! After [`Failure::Unreachable`] the connection is unusable. [`Failure::Refused`] concerns one reply.

use std::io::{self, BufRead, BufReader, ErrorKind, Read};
use std::str::FromStr;
use std::time::Duration;

use bytes::Bytes;
use tinykv_console::failure::Failure;
use tinykv_keys::VALUE_BYTES_MAX;

use super::address::Address;
use super::socket::Socket;

pub(crate) const IO_TIMEOUT: Duration = Duration::from_mins(1);

/// Limits of one reply.
const REPLY_BYTES_MAX: usize = 512 << 20;
const LINE_BYTES_MAX: u64 = 64 << 10;
const DEPTH_MAX: usize = 8;

/// The beginnings of errors that every command would get.
const UNAVAILABLE: [&str; 5] = [
    "ERR max number of clients",
    "DENIED",
    "LOADING",
    "MASTERDOWN",
    "BUSY",
];

const TLS_ADVICE: &str = "--redis-ca names the server's authority; a server with `tls-auth-clients \
     yes` needs --redis-cert and --redis-key";

/// The description of [`Reply::TooLong`].
pub(crate) const TOO_LONG: &str = "a value is longer than 8 MiB";

/// A connection that is logged in.
pub(crate) struct Connection {
    socket: BufReader<Socket>,
    /// The commands that the next `receive` sends.
    unsent: Vec<u8>,
    /// Whether the server has `HPEXPIRETIME`, which came with Redis 7.4.
    pub(crate) has_field_expiry: bool,
    /// A longer string becomes [`Reply::TooLong`].
    pub(crate) string_bytes_max: usize,
}

/// A reply. Its conversions fail with the text of an error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reply {
    Null,
    /// A string, or the digits of an integer.
    String(Bytes),
    /// A string that was skipped because TinyKV cannot store it.
    TooLong,
    Error(String),
    Array(Vec<Reply>),
}

/// The text of a reply to `INFO`.
pub(crate) struct Info(pub(crate) String);

impl Connection {
    pub(crate) fn open(address: &Address) -> Result<Connection, Failure> {
        let mut connection = Connection {
            socket: BufReader::with_capacity(
                64 << 10,
                Socket::connect(address, IO_TIMEOUT).map_err(connection_failure)?,
            ),
            unsent: Vec::new(),
            has_field_expiry: false,
            string_bytes_max: VALUE_BYTES_MAX,
        };
        connection
            .log_in(address)
            .map_err(|failure| match failure {
                Failure::Unreachable(_) if address.tls.is_some() => failure.with_line(TLS_ADVICE),
                Failure::Unreachable(_) => failure.with_line("if the port has TLS, use rediss://"),
                _ => failure,
            })?;
        // A proxy may not accept either.
        if connection.info("server")?.field("redis_version").is_some() {
            connection
                .socket
                .get_ref()
                .keep_alive()
                .map_err(connection_failure)?;
            let _may_be_refused = connection.call(&[b"CLIENT", b"NO-EVICT", b"on"])?;
        }
        Ok(connection)
    }

    fn log_in(&mut self, address: &Address) -> Result<(), Failure> {
        let mut reply = match (&address.user[..], &address.password) {
            ([], None) => Reply::Null,
            ([], Some(password)) => self.call(&[b"AUTH", password])?,
            // As in `redis-cli`, a single word before the `@` is the password.
            (password, None) => self.call(&[b"AUTH", password])?,
            (user, Some(password)) => self.call(&[b"AUTH", user, password])?,
        };
        let is_refused = matches!(reply, Reply::Error(_));
        if !is_refused {
            reply = self.call(&[b"PING"])?;
        }
        let problem = match &reply {
            Reply::Error(error) if UNAVAILABLE.iter().any(|it| error.starts_with(it)) => error,
            // The error is not shown, because a server that lacks `AUTH` quotes the arguments.
            _ if is_refused => "the login was refused; check the user and the password",
            Reply::Error(error) if error.starts_with("NOAUTH") => {
                "a password is required; give it in the URL or in REDISCLI_AUTH"
            }
            _ => return Ok(()),
        };
        Err(Failure::Refused(problem.to_owned()))
    }

    /// Returns a setting of the server, if it shows that.
    pub(crate) fn setting(&mut self, name: &str) -> Result<Option<String>, Failure> {
        Ok(self
            .call(&[b"CONFIG", b"GET", name.as_bytes()])?
            .field(name)
            .text()
            .ok())
    }

    /// Returns whether the server has a command, which must need arguments.
    pub(crate) fn has_command(&mut self, name: &[u8]) -> Result<bool, Failure> {
        let reply = self.call(&[name])?;
        Ok(matches!(reply, Reply::Error(error) if error.contains("wrong number of arguments")))
    }

    /// Returns a section of `INFO`, which is empty if the server refuses the command.
    pub(crate) fn info(&mut self, section: &str) -> Result<Info, Failure> {
        Ok(Info(
            self.call(&[b"INFO", section.as_bytes()])?
                .text()
                .unwrap_or_default(),
        ))
    }

    pub(crate) fn call(&mut self, words: &[&[u8]]) -> Result<Reply, Failure> {
        self.send(words);
        self.receive()
    }

    pub(crate) fn send(&mut self, words: &[&[u8]]) {
        self.unsent.extend(format!("*{}\r\n", words.len()).bytes());
        for word in words {
            self.unsent.extend(format!("${}\r\n", word.len()).bytes());
            self.unsent.extend_from_slice(word);
            self.unsent.extend_from_slice(b"\r\n");
        }
    }

    /// Returns the reply to the oldest unanswered command.
    pub(crate) fn receive(&mut self) -> Result<Reply, Failure> {
        self.flush()?;
        Reply::read(&mut self.socket, self.string_bytes_max)
    }

    pub(crate) fn flush(&mut self) -> Result<(), Failure> {
        if !self.unsent.is_empty() {
            self.socket
                .get_ref()
                .send(&self.unsent)
                .map_err(connection_failure)?;
            self.unsent.clear();
        }
        Ok(())
    }

    pub(crate) fn set_read_timeout(&self, timeout: Duration) -> Result<(), Failure> {
        self.socket
            .get_ref()
            .tcp
            .set_read_timeout(Some(timeout))
            .map_err(connection_failure)
    }

    /// Returns the next bytes unparsed; none if the read times out.
    pub(crate) fn read_bytes<'a>(&mut self, buffer: &'a mut [u8]) -> Result<&'a [u8], Failure> {
        match self.socket.read(buffer) {
            Ok(0) => Err(connection_failure(ErrorKind::UnexpectedEof.into())),
            Ok(len) => Ok(&buffer[..len]),
            Err(error)
                if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) =>
            {
                Ok(&[])
            }
            Err(error) => Err(connection_failure(error)),
        }
    }
}

impl Info {
    pub(crate) fn field(&self, name: &str) -> Option<&str> {
        self.0
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
    }

    /// Returns all names and values.
    pub(crate) fn fields(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.lines().filter_map(|line| line.split_once(':'))
    }
}

impl Reply {
    /// Reads a reply, and skips the strings in it that exceed a length.
    pub(crate) fn read(input: &mut dyn BufRead, string_bytes_max: usize) -> Result<Reply, Failure> {
        Reply::read_nested(input, string_bytes_max, 0, &mut 0).map_err(connection_failure)
    }

    /// Reads a reply, and adds its size in memory to `bytes`.
    fn read_nested(
        input: &mut dyn BufRead,
        string_bytes_max: usize,
        depth: usize,
        bytes: &mut usize,
    ) -> io::Result<Reply> {
        let foreign = || io::Error::other("the server does not answer in Redis's protocol");
        let mut line = Vec::new();
        // Empty lines keep a replica's connection alive until its snapshot begins.
        while matches!(line[..], [] | [b'\n']) {
            line.clear();
            if (&mut *input)
                .take(LINE_BYTES_MAX)
                .read_until(b'\n', &mut line)?
                == 0
            {
                return Err(ErrorKind::UnexpectedEof.into());
            }
        }
        *bytes += line.len() + size_of::<Reply>();
        if *bytes > REPLY_BYTES_MAX {
            return Err(io::Error::other("a reply is longer than 512 MiB"));
        }
        let [tag, rest @ .., b'\r', b'\n'] = &line[..] else {
            return Err(foreign());
        };
        let text = String::from_utf8_lossy(rest);
        Ok(match (tag, text.parse::<u32>().map(|len| len as usize)) {
            (b'+' | b':', _) => Reply::String(Bytes::copy_from_slice(rest)),
            (b'-', _) => Reply::Error(text.into_owned()),
            (b'$' | b'*', _) if text == "-1" => Reply::Null,
            (b'$', Ok(len)) if len > string_bytes_max => {
                io::copy(&mut (&mut *input).take(len as u64 + 2), &mut io::sink())?;
                Reply::TooLong
            }
            (b'$', Ok(len)) => {
                let mut string = vec![0; len];
                input.read_exact(&mut string)?;
                input.read_exact(&mut [0; 2])?;
                *bytes += len;
                Reply::String(string.into())
            }
            (b'*', Ok(len)) if depth < DEPTH_MAX => Reply::Array(
                (0..len)
                    .map(|_| Reply::read_nested(input, string_bytes_max, depth + 1, bytes))
                    .collect::<io::Result<_>>()?,
            ),
            _ => return Err(foreign()),
        })
    }

    pub(crate) fn bytes(self) -> Result<Bytes, Failure> {
        match self {
            Reply::String(bytes) => Ok(bytes),
            other => Err(other.into_failure()),
        }
    }

    pub(crate) fn text(self) -> Result<String, Failure> {
        Ok(String::from_utf8_lossy(&self.bytes()?).into_owned())
    }

    pub(crate) fn number<T: FromStr>(self) -> Result<T, Failure> {
        self.text()?.parse().map_err(|_| unexpected_reply())
    }

    pub(crate) fn array(self) -> Result<Vec<Reply>, Failure> {
        match self {
            Reply::Array(items) => Ok(items),
            other => Err(other.into_failure()),
        }
    }

    pub(crate) fn tuple<const N: usize>(self) -> Result<[Reply; N], Failure> {
        self.array()?.try_into().map_err(|_| unexpected_reply())
    }

    pub(crate) fn strings(self) -> Result<Vec<Bytes>, Failure> {
        self.array()?.into_iter().map(Reply::bytes).collect()
    }

    /// Returns the value that follows `name` in an array of names and values, or else null.
    pub(crate) fn field(&self, name: &str) -> Reply {
        let Reply::Array(items) = self else {
            return self.clone();
        };
        let is_named = |[key, _]: &&[Reply; 2]| matches!(key, Reply::String(it) if it == name);
        let (pairs, _) = items.as_chunks();
        pairs
            .iter()
            .find(is_named)
            .map_or(Reply::Null, |[_, value]| value.clone())
    }

    fn into_failure(self) -> Failure {
        match self {
            Reply::Error(error) => Failure::Refused(error),
            Reply::TooLong => Failure::Refused(TOO_LONG.to_owned()),
            _ => unexpected_reply(),
        }
    }
}

pub(crate) fn unexpected_reply() -> Failure {
    Failure::Refused("a reply does not have the expected form".to_owned())
}

pub(crate) fn connection_failure(error: io::Error) -> Failure {
    Failure::Unreachable(match error.kind() {
        ErrorKind::WouldBlock => format!("no answer for {} s", IO_TIMEOUT.as_secs()),
        ErrorKind::UnexpectedEof => "the server closed the connection".to_owned(),
        _ => error.to_string(),
    })
}
