//! Tests the decoder with valid, split and malformed input.

use proptest::prelude::*;

use super::*;

const LIMIT: usize = 1 << 20;

/// Feeds `bytes` in chunks of the given sizes (the last size repeats). Returns the requests and the error, if any.
fn decode_chunked(bytes: &[u8], sizes: &[usize]) -> (Vec<Vec<Vec<u8>>>, Option<ProtocolError>) {
    let mut decoder = Decoder::new(LIMIT);
    let mut requests = Vec::new();
    let mut sizes = sizes.iter().copied().chain(std::iter::repeat(*sizes.last().unwrap()));
    let mut rest = bytes;
    loop {
        loop {
            match decoder.next() {
                Ok(Some(request)) => requests.push(request.words().map(|a| a.to_vec()).collect()),
                Ok(None) => break,
                Err(error) => return (requests, Some(error)),
            }
        }
        if rest.is_empty() {
            return (requests, None);
        }
        let (piece, tail) = rest.split_at(sizes.next().unwrap().clamp(1, rest.len()));
        // Feed the decoder through both `receive` and `input`, to check that the two methods are interchangeable.
        if tail.len() % 2 == 0 {
            decoder.receive(piece);
        } else {
            decoder.input().extend_from_slice(piece);
        }
        rest = tail;
    }
}

fn decode(bytes: &[u8]) -> (Vec<Vec<Vec<u8>>>, Option<ProtocolError>) {
    decode_chunked(bytes, &[usize::MAX])
}

fn words(bytes: &[u8]) -> Vec<Vec<String>> {
    let (requests, error) = decode(bytes);
    assert_eq!(error, None, "{}", bytes.escape_ascii());
    let text = |word: &Vec<u8>| String::from_utf8_lossy(word).into_owned();
    requests.iter().map(|request| request.iter().map(text).collect()).collect()
}

fn refusal(bytes: &[u8]) -> String {
    let (requests, error) = decode(bytes);
    assert_eq!(requests, Vec::<Vec<Vec<u8>>>::new());
    format!("-ERR {}", error.unwrap().reply().unwrap())
}

#[test]
fn array_inline_and_empty_requests_can_be_mixed() {
    let bytes =
        b"*1\r\n$4\r\nPING\r\n\r\n  \r\n*0\r\n*-1\r\nECHO 'a b'\n*2\r\n$4\r\nECHO\r\n$0\r\n\r\n";
    assert_eq!(words(bytes), [vec!["PING"], vec!["ECHO", "a b"], vec!["ECHO", ""]]);
}

#[test]
fn all_string_and_integer_types_decode_as_arguments() {
    let bytes = b"*6\r\n$1\r\na\r\n+b c\r\n:-42\r\n(123456789012345678901234567890\r\n=7\r\ntxt:d\re\r\n+\r\n";
    let expected = ["a", "b c", "-42", "123456789012345678901234567890", "d\re", ""];
    assert_eq!(words(bytes), [expected]);
}

#[test]
fn bulk_strings_may_contain_protocol_bytes() {
    assert_eq!(words(b"*1\r\n$8\r\n\r\n*1\r\n$0\r\n"), [["\r\n*1\r\n$0"]]);
}

#[test]
fn malformed_requests_get_specific_error_messages() {
    for (bytes, text) in [
        (&b"*1\r\n*1\r\n"[..], "expected '$', got '*'"),
        (b"*1\r\n%", "expected '$', got '%'"),
        (b"*x\r\n", "invalid multibulk length"),
        (b"*\r\n", "invalid multibulk length"),
        (b"*1\n", "invalid multibulk length"),
        (b"*1048577\r\n", "invalid multibulk length"),
        (b"*99999999999999999999\r\n", "invalid multibulk length"),
        (b"*1\r\n$x\r\n", "invalid bulk length"),
        (b"*1\r\n$-1\r\n", "invalid bulk length"),
        (b"*1\r\n$\r\n", "invalid bulk length"),
        (b"*1\r\n=3\r\n", "invalid bulk length"),
        (b"*1\r\n$3\r\nPING\r\n", "invalid bulk terminator"),
        (b"*1\r\n$3\r\nPIN\rG", "invalid bulk terminator"),
        (b"*1\r\n+a\n", "invalid bulk terminator"),
        (b"a 'b\r\n", "unbalanced quotes in request"),
    ] {
        let expected = format!("-ERR Protocol error: {text}");
        assert_eq!(refusal(bytes), expected, "{}", bytes.escape_ascii());
    }
}

/// The error reply to a request larger than `LIMIT`.
const TOO_LARGE: &str = "-ERR Protocol error: request too large: the limit is 1048576 bytes (network.max_request_bytes). Split it into several requests";

#[test]
fn the_error_for_an_oversized_request_names_the_limit() {
    assert_eq!(refusal(b"*1\r\n$1048576\r\n"), TOO_LARGE);
    assert_eq!(
        refusal(b"*1\r\n$1048577\r\n"),
        "-ERR Protocol error: invalid bulk length: 1048577 bytes, but the request limit is 1048576 (network.max_request_bytes). Store large data elsewhere and put a reference in the event"
    );
}

#[test]
fn unterminated_lines_are_rejected_at_the_length_limit() {
    for (start, text) in [
        ("*", "too big mbulk count string"),
        ("*1\r\n$", "too big bulk count string"),
        ("*1\r\n+", "too big bulk count string"),
        ("", "too big inline request"),
    ] {
        let fill = limits::LINE_MAX_BYTES;
        let line = |len: usize| [start.as_bytes(), &vec![b'1'; len]].concat();
        assert_eq!(decode(&line(fill - 1)), (vec![], None), "{start:?} may still end");
        assert_eq!(refusal(&line(fill)), format!("-ERR Protocol error: {text}"));
    }
    let longest = [vec![b'a'; limits::LINE_MAX_BYTES - 1], b"\n".to_vec()].concat();
    assert_eq!(decode(&longest).0.len(), 1);
}

#[test]
fn the_total_size_of_a_request_is_limited() {
    let half = [b"$524288\r\n".to_vec(), vec![b'x'; 524_288], b"\r\n".to_vec()].concat();
    let bytes = [b"*2\r\n", half.as_slice(), half.as_slice()].concat();
    assert_eq!(refusal(&bytes), TOO_LARGE);
    let simple = [b"*20\r\n".to_vec(), [&b"+"[..], &[b'x'; 60_000], b"\r\n"].concat().repeat(20)];
    assert_eq!(refusal(&simple.concat()), TOO_LARGE);
}

#[test]
fn stricter_limits_apply_before_authentication() {
    let refused = |bytes: &[u8]| {
        let mut decoder = Decoder::new(LIMIT);
        decoder.set_auth_state(AuthState::BeforeAuth);
        decoder.input().extend_from_slice(bytes);
        let error = decoder.next().err().map(|error| error.to_string());
        decoder.set_auth_state(AuthState::Granted);
        (error, decoder.next().is_ok())
    };
    let count = Some("Protocol error: unauthenticated multibulk length".to_owned());
    let length = Some("Protocol error: unauthenticated bulk length".to_owned());
    assert_eq!(refused(b"*11\r\n"), (count.clone(), false), "a refusal is final");
    assert_eq!(refused(b"*10\r\n"), (None, true));
    assert_eq!(refused(b"*1\r\n$16385\r\n"), (length.clone(), false));
    assert_eq!(refused(b"*1\r\n$16384\r\n"), (None, true));
    assert_eq!(refused(b"a a a a a a a a a a a\r\n"), (count, false));
    let long = [&[b'a'; 16_385][..], b"\r\n"].concat();
    assert_eq!(refused(&long), (length.clone(), false));
    assert_eq!(refused(&[b"*1\r\n+", long.as_slice()].concat()), (length, false));
}

#[test]
fn authenticating_lifts_the_pre_auth_limits_for_already_buffered_requests() {
    let mut decoder = Decoder::new(LIMIT);
    decoder.set_auth_state(AuthState::BeforeAuth);
    decoder.input().extend_from_slice(b"AUTH pw\r\n*11\r\n");
    assert_eq!(decoder.next().unwrap().unwrap().len(), 2);
    decoder.set_auth_state(AuthState::Granted);
    assert_eq!(decoder.next(), Ok(None));
}

#[test]
fn logging_out_applies_the_pre_auth_limits_to_already_buffered_requests() {
    let mut decoder = Decoder::new(LIMIT);
    decoder.receive(b"*1\r\n$5\r\nRESET\r\n*11\r\n");
    assert_eq!(decoder.next().unwrap().unwrap().len(), 1);
    decoder.set_auth_state(AuthState::BeforeAuth);
    assert_eq!(decoder.next(), Err(ProtocolError::CountBeforeAuth));
}

#[test]
fn pipelined_requests_are_slices_of_one_input_buffer() {
    let mut decoder = Decoder::new(LIMIT);
    let bytes = b"*2\r\n$4\r\nECHO\r\n$2\r\nhi\r\n".repeat(100);
    decoder.receive(&bytes);
    let mut kept = Vec::new();
    while let Some(request) = decoder.next().unwrap() {
        kept.push(request.words().nth(1).unwrap().to_bytes());
    }
    assert_eq!((kept.len(), decoder.buffered_bytes()), (100, 0));
    assert!(decoder.frame.is_empty(), "nothing holds them beside those who keep them");
    let distances =
        kept.windows(2).map(|pair| pair[1].as_ptr() as usize - pair[0].as_ptr() as usize);
    assert!(distances.into_iter().all(|distance| distance == bytes.len() / 100));
}

#[test]
fn new_input_is_decoded_after_already_buffered_requests() {
    let mut decoder = Decoder::new(LIMIT);
    decoder.receive(b"PING\r\nPING\r\nEC");
    assert_eq!(decoder.next().unwrap().unwrap().len(), 1);
    decoder.receive(b"HO a b\r\nPI");
    assert_eq!(decoder.buffered_bytes(), "PING\r\nECHO a b\r\nPI".len());
    let mut lens = Vec::new();
    while let Some(request) = decoder.next().unwrap() {
        lens.push(request.len());
    }
    assert_eq!((lens, decoder.buffered_bytes()), (vec![1, 3], 2));
}

#[test]
fn a_long_partial_request_is_not_copied() {
    let mut decoder = Decoder::new(LIMIT);
    let input = decoder.reserve_input(200_000);
    input.extend_from_slice(b"PING\r\n*2\r\n$4\r\nECHO\r\n$100000\r\n");
    input.extend_from_slice(&[b'x'; 90_000]);
    let received = decoder.input().as_ptr_range();
    assert_eq!(decoder.next().unwrap().unwrap().len(), 1);
    assert_eq!(decoder.next(), Ok(None));
    decoder.input().extend_from_slice(&[b'x'; 10_000]);
    decoder.input().extend_from_slice(b"\r\n");
    let kept = decoder.next().unwrap().unwrap().words().nth(1).unwrap().to_bytes();
    assert_eq!(kept.len(), 100_000);
    assert!(received.contains(&kept.as_ptr()), "not copied");
}

#[test]
fn http_requests_get_no_reply() {
    let (requests, error) = decode(b"POST / HTTP/1.1\r\n");
    assert_eq!((requests.len(), error.unwrap().reply()), (0, None));
    assert_eq!(words(b"*1\r\n$4\r\nPOST\r\n"), [["POST"]], "as an array it is a command like any");
}

#[test]
fn large_arguments_are_slices_of_the_input_buffer() {
    let mut decoder = Decoder::new(LIMIT);
    decoder.input().extend_from_slice(b"*2\r\n$1\r\na\r\n$500000\r\n");
    assert_eq!(decoder.next(), Ok(None));
    assert_eq!(decoder.missing_bytes(), 500_002);
    decoder.input().extend_from_slice(&[b'x'; 500_000]);
    assert_eq!(decoder.next(), Ok(None));
    assert_eq!(decoder.missing_bytes(), 2);
    let received = decoder.input().as_ptr_range();
    decoder.input().reserve(2); // reallocate, if at all, before the address is taken
    let received = if decoder.input().as_ptr_range().contains(&received.start) {
        received
    } else {
        decoder.input().as_ptr_range()
    };
    decoder.input().extend_from_slice(b"\r\n");
    let request = decoder.next().unwrap().unwrap();
    let kept = request.words().nth(1).unwrap().to_bytes();
    assert_eq!(kept.len(), 500_000);
    assert!(received.contains(&kept.as_ptr()), "not copied");
}

#[test]
fn decoder_does_not_preallocate_for_lengths_declared_in_request_headers() {
    let mut decoder = Decoder::new(64 << 20);
    decoder.input().extend_from_slice(b"*1048576\r\n$60000000\r\n");
    assert_eq!(decoder.next(), Ok(None));
    assert!(decoder.buffer.capacity() < 1_000, "{} bytes", decoder.buffer.capacity());
    assert_eq!(decoder.scanner.spans().len(), 0);
}

/// Generates valid requests, as lists of arguments.
fn any_requests() -> impl Strategy<Value = Vec<Vec<Vec<u8>>>> {
    let argument = prop_oneof![
        proptest::collection::vec(any::<u8>(), 0..20),
        Just(b"\r\n".to_vec()),
        Just(vec![b'x'; 300]),
    ];
    proptest::collection::vec(proptest::collection::vec(argument, 1..9), 0..5)
}

fn encode(requests: &[Vec<Vec<u8>>]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for request in requests {
        bytes.extend_from_slice(format!("*{}\r\n", request.len()).as_bytes());
        for argument in request {
            bytes.extend_from_slice(format!("${}\r\n", argument.len()).as_bytes());
            bytes.extend_from_slice(argument);
            bytes.extend_from_slice(b"\r\n");
        }
    }
    bytes
}

/// Generates RESP-like bytes, which get deeper into the parser than uniformly random ones.
fn any_resp_like() -> impl Strategy<Value = Vec<u8>> {
    let piece = prop_oneof![
        4 => proptest::sample::select(vec![
            "*1\r\n", "*2\r\n", "*3\r\n", "$1\r\na\r\n", "$4\r\nPING\r\n", "+ok\r\n", ":1\r\n", "(9\r\n",
            "=5\r\ntxt:a\r\n", "\r\n", "\r", "\n", "*", "$", "-1", "'", "\"", "\\x4", "PING", " ", "POST", "*0\r\n",
        ]).prop_map(|text| text.as_bytes().to_vec()),
        1 => proptest::collection::vec(any::<u8>(), 0..6),
    ];
    proptest::collection::vec(piece, 0..12).prop_map(|pieces| pieces.concat())
}

#[test]
fn decoder_keeps_filling_its_input_buffer_while_earlier_requests_still_reference_it() {
    let mut decoder = Decoder::new(LIMIT);
    let mut in_work = Vec::new();
    let mut buffers = std::collections::BTreeSet::new();
    for _ in 0..100 {
        let input = decoder.reserve_input(4096);
        assert!(input.capacity() >= 1024);
        input.extend_from_slice(b"*2\r\n$4\r\nECHO\r\n$5\r\nhello\r\n");
        let kept = decoder.next().unwrap().unwrap().words().nth(1).unwrap().to_bytes();
        buffers.insert(kept.as_ptr() as usize / 4096);
        in_work.push(kept);
    }
    assert!(buffers.len() <= 4, "{}", buffers.len());
    assert!(in_work.iter().all(|kept| kept == "hello"));
}

#[test]
fn input_buffer_grows_to_fit_all_missing_bytes_of_a_partly_received_request() {
    let mut decoder = Decoder::new(LIMIT);
    decoder.reserve_input(4096).extend_from_slice(b"*2\r\n$4\r\nECHO\r\n$6000\r\n");
    assert_eq!(decoder.next(), Ok(None));
    let room = decoder.missing_bytes();
    let input = decoder.reserve_input(room);
    assert!(input.capacity() - input.len() >= room);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    fn encoded_requests_round_trip(requests in any_requests()) {
        prop_assert_eq!(decode(&encode(&requests)), (requests, None));
    }

    #[test]
    fn decoded_requests_do_not_depend_on_how_the_input_is_chunked(bytes in any_resp_like(), sizes in proptest::collection::vec(1..7_usize, 1..6)) {
        let whole = decode(&bytes);
        prop_assert_eq!(&decode_chunked(&bytes, &[1]), &whole);
        prop_assert_eq!(&decode_chunked(&bytes, &sizes), &whole);
    }

    #[test]
    fn the_decoder_agrees_with_the_redis_protocol_crate(requests in any_requests()) {
        use redis_protocol::resp2::{decode::decode_bytes, types::{BytesFrame, Resp2Frame}};
        let mut rest = Bytes::from(encode(&requests));
        let (mine, _) = decode(&rest);
        for request in mine {
            let (frame, len) = decode_bytes(&rest).unwrap().unwrap();
            let BytesFrame::Array(items) = frame else { panic!("{frame:?}") };
            let theirs: Vec<_> = items.iter().map(|item| item.as_bytes().unwrap().to_vec()).collect();
            prop_assert_eq!(request, theirs);
            rest.advance(len);
        }
        prop_assert!(rest.is_empty());
    }

    #[test]
    fn memory_use_is_bounded_by_the_bytes_received(bytes in any_resp_like()) {
        let mut decoder = Decoder::new(LIMIT);
        decoder.input().extend_from_slice(&bytes);
        while let Ok(Some(_)) = decoder.next() {}
        prop_assert!(decoder.scanner.spans().len() * 3 <= bytes.len());
        prop_assert!(decoder.buffered_bytes() <= bytes.len());
        prop_assert!(decoder.missing_bytes() <= LIMIT);
    }
}
