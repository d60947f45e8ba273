use proptest::prelude::*;

use super::*;

/// Feeds `pieces` to a parser and returns the commands, and the error if there is one.
fn split<'a>(
    pieces: impl IntoIterator<Item = &'a [u8]>,
) -> (Vec<Vec<Bytes>>, Option<ProtocolError>) {
    let mut parser = RequestParser::default();
    let mut commands = Vec::new();
    let mut arrived = 0;
    for piece in pieces {
        arrived += piece.len();
        let mut input = piece;
        loop {
            match parser.next(&mut input) {
                Ok(Some(command)) => {
                    commands.push(command.clone());
                    parser.recycle(command);
                }
                Ok(None) => break,
                Err(error) => return (commands, Some(error)),
            }
        }
        assert!(input.is_empty(), "all of it is taken");
        // Allow twice the input for buffer growth, plus the argument list.
        let bound = 2 * arrived + RESERVED_ARGUMENTS_MAX * size_of::<Bytes>() + 16 * arrived;
        assert!(
            parser.buffered_bytes() <= bound,
            "{} held",
            parser.buffered_bytes()
        );
    }
    (commands, None)
}

fn whole(bytes: &[u8]) -> (Vec<Vec<Bytes>>, Option<ProtocolError>) {
    split([bytes])
}

fn error(bytes: &[u8]) -> String {
    let (_, error) = whole(bytes);
    error.expect("refused").to_string()
}

fn encode(command: &[Vec<u8>]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", command.len()).into_bytes();
    for argument in command {
        bytes.extend(format!("${}\r\n", argument.len()).into_bytes());
        bytes.extend(argument);
        bytes.extend(b"\r\n");
    }
    bytes
}

#[test]
fn array_and_inline_requests_may_alternate() {
    let bytes =
        b"*2\r\n$3\r\nGET\r\n$1\r\na\r\nPING\r\n\r\n*0\r\n*-1\r\nget 'a b'\n*1\r\n$0\r\n\r\n";
    let (commands, error) = whole(bytes);
    let expected: [&[&[u8]]; 4] = [&[b"GET", b"a"], &[b"PING"], &[b"get", b"a b"], &[b""]];
    assert_eq!(commands, expected);
    assert_eq!(error, None);
}

#[test]
fn nothing_runs_on_a_connection_that_begins_like_a_browsers() {
    for start in [
        &b"DEL /key HTTP/1.1\r\n"[..],
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
        b"\x16\x03\x01\x02\x00\r\n",
    ] {
        let refused = whole(&[start, b"FLUSHALL\r\n"].concat());
        assert_eq!(refused, (Vec::new(), Some(ProtocolError::OtherProtocol)));
    }
    for (bytes, count) in [
        (&b"PING\r\nSET /key HTTP/1.1\r\n"[..], 2),
        (b"SET key HTTP/1.1\r\n", 1),
        (b"*3\r\n$3\r\nSET\r\n$1\r\n/\r\n$8\r\nHTTP/1.1\r\n", 1),
    ] {
        let (commands, error) = whole(bytes);
        assert_eq!((commands.len(), error), (count, None));
    }
}

#[test]
fn a_command_name_buffer_is_reused_only_for_the_same_name() {
    let names = ["GET", "GET", "GETEX", "GET", "GE", "SET", "set"];
    let sent = names.map(|name| vec![name.as_bytes().to_vec(), b"GET".to_vec()]);
    let bytes: Vec<u8> = sent.iter().flat_map(|command| encode(command)).collect();
    let (commands, error) = whole(&bytes);
    assert_eq!(commands, sent);
    assert_eq!(error, None);
    assert_eq!(commands[0][0].as_ptr(), commands[1][0].as_ptr());
}

#[test]
fn protocol_error_messages_match_redis() {
    for (bytes, text) in [
        (&b"*x\r\n"[..], "invalid multibulk length"),
        (b"*268435457\r\n", "invalid multibulk length"),
        (b"*99999999999999999999\r\n", "invalid multibulk length"),
        (b"*1\r\n$1073741824\r\n", "invalid bulk length"),
        (b"*1\r\n$-1\r\n", "invalid bulk length"),
        (b"*1\r\n$+1\r\n", "invalid bulk length"),
        (b"*1\r\n+OK\r\n", "expected '$', got '+'"),
        (b"*1\r\n\r\n", "expected '$', got '\\r'"),
        (b"get \"a\r\n", "unbalanced quotes in request"),
        (b"*1\r\n$1\r\nab\r\n", "expected CR LF behind an argument"),
    ] {
        assert_eq!(error(bytes), format!("Protocol error: {text}"));
    }
    let line = vec![b'1'; LINE_BYTES_MAX + 1];
    assert_eq!(error(&line), "Protocol error: too big inline request");
    let count = [b"*".as_slice(), &line].concat();
    assert_eq!(error(&count), "Protocol error: too big mbulk count string");
    let length = [b"*1\r\n".as_slice(), &line].concat();
    assert_eq!(error(&length), "Protocol error: too big bulk count string");
}

#[test]
fn parsing_keeps_earlier_commands_and_stops_at_a_protocol_error() {
    let mut parser = RequestParser::default();
    let mut input = &b"PING\r\n*1\r\nx\r\nPING\r\n"[..];
    assert_eq!(
        parser.next(&mut input).expect("a command"),
        Some(vec![Bytes::from_static(b"PING")])
    );
    let broken = parser.next(&mut input).expect_err("broken");
    assert_eq!(broken, ProtocolError::NoDollar(b'x'));
    assert_eq!(parser.next(&mut input), Err(broken));
}

#[test]
fn the_command_size_limit_applies_to_declared_lengths() {
    let mut parser = RequestParser::default();
    let value = vec![b'v'; ARGUMENT_BYTES_MAX];
    let header = format!("${}\r\n", value.len());
    let feed = |parser: &mut RequestParser, mut bytes: &[u8]| parser.next(&mut bytes);
    assert_eq!(feed(&mut parser, b"*10\r\n$1\r\nx\r\n"), Ok(None));
    for _ in 0..3 {
        assert_eq!(feed(&mut parser, header.as_bytes()), Ok(None));
        assert_eq!(feed(&mut parser, &value), Ok(None));
        assert_eq!(feed(&mut parser, b"\r\n"), Ok(None));
    }
    assert_eq!(feed(&mut parser, header.as_bytes()), Ok(None));
    assert_eq!(parser.buffered_bytes(), 0, "what was held is given back");
    assert_eq!(feed(&mut parser, &value), Ok(None));
    for _ in 0..4 {
        assert_eq!(feed(&mut parser, b"\r\n$0\r\n"), Ok(None));
    }
    assert_eq!(feed(&mut parser, b"\r\n$1\r\nx"), Ok(None));
    let refused = feed(&mut parser, b"\r\n");
    assert_eq!(refused, Err(ProtocolError::CommandTooLong));
    let next = feed(&mut parser, b"PING\r\n");
    assert_eq!(next, Ok(Some(vec![Bytes::from_static(b"PING")])));
}

#[test]
fn an_oversized_argument_is_skipped() {
    let mut parser = RequestParser::default();
    let length = ARGUMENT_BYTES_MAX + 1;
    let mut bytes = encode(&[b"SET".to_vec(), b"a".to_vec(), vec![b'v'; length]]);
    bytes.extend_from_slice(b"*1\r\n$4\r\nPING\r\n");
    let mut input = &bytes[..];
    let refused = parser.next(&mut input);
    assert_eq!(refused, Err(ProtocolError::ArgumentTooLong(length)));
    let next = parser.next(&mut input);
    assert_eq!(next, Ok(Some(vec![Bytes::from_static(b"PING")])));
}

#[test]
fn a_command_with_too_many_arguments_is_skipped_without_being_held() {
    let mut parser = RequestParser::new(100);
    for _ in 0..2 {
        let bytes = encode(&vec![b"key".to_vec(); 101]);
        let (mut most, mut end) = bytes.split_at(bytes.len() - 1);
        assert_eq!(parser.next(&mut most), Ok(None));
        assert_eq!(parser.buffered_bytes(), 0);
        let (count, count_max) = (101, 100);
        let refusal = ProtocolError::TooManyArguments { count, count_max };
        assert_eq!(parser.next(&mut end), Err(refusal));
    }
    let bytes = encode(&vec![b"key".to_vec(); 100]);
    let (mut most, mut end) = bytes.split_at(bytes.len() - 1);
    assert_eq!(parser.next(&mut most), Ok(None));
    assert!(parser.buffered_bytes() >= 100 * ARGUMENT_COST_BYTES);
    let command = parser.next(&mut end).expect("it is within the limit");
    assert_eq!(command.map(|it| it.len()), Some(100));
}

#[test]
fn a_command_that_is_abandoned_at_any_byte_is_refused_and_the_next_is_parsed() {
    let bytes = encode(&[b"SET".to_vec(), Vec::new(), b"value".to_vec()]);
    for at in "*3\r\n".len()..bytes.len() {
        let (mut parser, (mut first, mut rest)) = (RequestParser::default(), bytes.split_at(at));
        assert_eq!(parser.next(&mut first), Ok(None));
        parser.abandon_command();
        assert!(parser.arguments.is_empty());
        assert_eq!(parser.next(&mut rest), Err(ProtocolError::NoMemory), "{at}");
        assert!(rest.is_empty());
        let next = parser.next(&mut &b"PING\r\n"[..]);
        assert_eq!(next, Ok(Some(vec![Bytes::from_static(b"PING")])));
    }
}

#[test]
fn a_declared_length_is_not_preallocated() {
    let mut parser = RequestParser::default();
    let mut input = &b"*1048576\r\n$8388608\r\nabc"[..];
    assert_eq!(parser.next(&mut input), Ok(None));
    assert!(
        parser.buffered_bytes() < 1024,
        "{} held",
        parser.buffered_bytes()
    );
}

/// Generates input that is close to valid protocol.
fn nearly() -> impl Strategy<Value = Vec<u8>> {
    let piece = prop_oneof![
        Just(b"*".to_vec()),
        Just(b"$".to_vec()),
        Just(b"\r\n".to_vec()),
        Just(b"\n".to_vec()),
        Just(b"-".to_vec()),
        Just(b"\"".to_vec()),
        Just(b"'".to_vec()),
        Just(b"\\x".to_vec()),
        Just(b"*1\r\n$3\r\n".to_vec()),
        (0u64..12).prop_map(|number| number.to_string().into_bytes()),
        proptest::collection::vec(any::<u8>(), 0..6),
        proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..9), 1..4)
            .prop_map(|command| encode(&command)),
    ];
    proptest::collection::vec(piece, 0..24).prop_map(|pieces| pieces.concat())
}

/// Splits `bytes` at the given positions.
fn cut(bytes: &[u8], mut positions: Vec<usize>) -> Vec<&[u8]> {
    positions.retain(|position| *position <= bytes.len());
    positions.sort_unstable();
    let mut from = 0;
    let mut pieces: Vec<&[u8]> = Vec::new();
    for position in positions {
        pieces.push(&bytes[from..position]);
        from = position;
    }
    pieces.push(&bytes[from..]);
    pieces
}

proptest! {
    #[test]
    fn parsing_does_not_depend_on_chunk_boundaries(
        bytes in nearly(),
        positions in proptest::collection::vec(0usize..200, 0..12),
    ) {
        let expected = whole(&bytes);
        prop_assert_eq!(split(cut(&bytes, positions)), expected.clone());
        prop_assert_eq!(split(bytes.chunks(1)), expected);
    }

    #[test]
    fn encoded_commands_round_trip(
        commands in proptest::collection::vec(
            proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..40), 1..6),
            0..6,
        ),
        positions in proptest::collection::vec(0usize..600, 0..12),
    ) {
        let bytes: Vec<u8> = commands.iter().flat_map(|command| encode(command)).collect();
        let (split, error) = split(cut(&bytes, positions));
        prop_assert_eq!(error, None);
        prop_assert_eq!(split, commands);
    }
}
