use super::*;
use bytes::Bytes;

/// Parses `input` whole and in pieces, which must agree.
fn parse(input: &str, limits: Limits) -> Result<Vec<Request>, ProtocolError> {
    let in_pieces = |size| {
        let mut parser = Parser::default();
        let mut requests = Vec::new();
        for mut piece in input.as_bytes().chunks(size) {
            while !piece.is_empty() {
                requests.extend(parser.parse(&mut piece, &limits)?);
            }
        }
        Ok(requests)
    };
    let whole = in_pieces(usize::MAX);
    for size in 1..5 {
        assert_eq!(in_pieces(size), whole, "{input:?}");
    }
    whole
}

fn command(words: &[&'static str]) -> Request {
    Request::Command(words.iter().copied().map(Bytes::from).collect())
}

#[test]
fn arrays_and_inline_commands_are_parsed() {
    let check = |input, words: &[_]| {
        assert_eq!(
            parse(input, Limits::UNAUTHENTICATED),
            Ok(vec![command(words)])
        );
    };
    check(
        "*3\r\n$3\r\nSET\r\n$0\r\n\r\n$2\r\n\r\n\r\n",
        &["SET", "", "\r\n"],
    );
    check("*0\r\n*-1\r\n\r\n \n GET \t k\n", &["GET", "k"]);
    check(
        "a \"b \\x41\\n\\\"\" 'c\\'\\n' \"\"\r\n",
        &["a", "b A\n\"", "c'\\n", ""],
    );
    check("\nSET k HTTP/1.1\r\n", &["SET", "k", "HTTP/1.1"]);
}

#[test]
fn malformed_input_is_a_protocol_error() {
    use ProtocolError::*;
    for (input, error) in [
        ("*x\r\n", ArrayLength),
        ("*3000000000\r\n", ArrayLength),
        ("*1\r\n$-1\r\n", BulkLength),
        ("*1\r\n$536870913\r\n", BulkLength),
        ("*1\r\n*1\r\n", NotBulk(b'*')),
        ("*1\r\n$1\r\nab\r\n", Terminator),
        ("GET \"k\r\n", Quotes),
        ("GET 'k'x\r\n", Quotes),
        (&"x".repeat(4097), LongLine),
        ("1 2 3 4 5 6 7 8 9 10 11\n", LongLine),
        ("*11\r\n", Unauthenticated),
        ("*1\r\n$16384\r\n", Unauthenticated),
        ("DEL /' HTTP/1.1\r\n", OtherProtocol),
        ("PING\r\nhost: a\r\n", OtherProtocol),
        ("PING\r\nPOST /\r\n", OtherProtocol),
        ("\x16\x03\x01", OtherProtocol),
    ] {
        assert_eq!(
            parse(input, Limits::UNAUTHENTICATED),
            Err(error),
            "{input:?}"
        );
    }
}

#[test]
fn an_oversized_request_is_skipped_and_the_next_one_is_parsed() {
    let expected = Ok(vec![Request::TooLarge, command(&["PING"])]);
    let long = format!(
        "*2\r\n$1200\r\n{}\r\n$1\r\nx\r\nPING\n",
        "QUIT\r\n".repeat(200)
    );
    assert_eq!(parse(&long, Limits::authenticated(1000)), expected);
    let count = Limits::ARGUMENTS_MAX + 1;
    let many = format!("*{count}\r\n{}PING\n", "$0\r\n\r\n".repeat(count));
    assert_eq!(parse(&many, Limits::authenticated(usize::MAX)), expected);
}

#[test]
fn replies_are_encoded_in_both_versions() {
    let check = |reply: Reply, resp2: &str, resp3: &str| {
        for (protocol, expected) in [(Protocol::Resp2, resp2), (Protocol::Resp3, resp3)] {
            let mut output = Buffer::default();
            let mut bytes = Vec::new();
            encode(reply.clone(), protocol, &mut output);
            while let Some(byte) = output.front().first() {
                bytes.push(*byte);
                output.consume(1);
            }
            assert_eq!(
                String::from_utf8(bytes).unwrap(),
                expected.replace('|', "\r\n")
            );
        }
    };
    let same = |reply, expected: &str| check(reply, expected, expected);
    same(Reply::Integer(i64::MIN), ":-9223372036854775808|");
    same(Reply::Error("ERR a\r\n+OK".into()), "-ERR a  +OK|");
    let long = "x".repeat(40_000);
    let items = vec![Reply::bulk(long.clone()), Reply::bulk("")];
    same(Reply::Array(items), &format!("*2|$40000|{long}|$0||"));
    check(Reply::Null, "$-1|", "_|");
    check(Reply::NullArray, "*-1|", "_|");
    check(Reply::Text("a".into()), "$1|a|", "=5|txt:a|");
    let pairs = vec![(Reply::OK, Reply::Integer(0))];
    check(Reply::Map(pairs.clone()), "*2|+OK|:0|", "%1|+OK|:0|");
    check(Reply::Pairs(pairs), "*2|+OK|:0|", "*1|*2|+OK|:0|");
}
