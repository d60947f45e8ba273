//! Fuzz targets for the parsers that handle input before authentication.

use tinykv_access::{Login, Policy, SECRET_BYTES_MAX};

use crate::Target;
use crate::certificate::Certificate;
use crate::parser::RequestParser;

pub(crate) const TARGETS: [Target; 3] = [
    ("resp", resp, || {
        b"*2\r\n$4\r\nAUTH\r\n$1\r\nx\r\nset 'a' \"\\x41\"\r\n".to_vec()
    }),
    ("login", login, || {
        format!("Bearer {}", Login::token("user", &[1; 32])).into_bytes()
    }),
    // The seed is minimal because the corpus contains real certificates.
    ("certificate", certificate, || vec![0x30, 0]),
];

/// Checks that the parsed commands do not depend on how the input is split into chunks.
fn resp(bytes: &[u8]) {
    let split = |size: usize| {
        let (mut parser, mut found) = (RequestParser::default(), Vec::new());
        for mut input in bytes.chunks(size) {
            while let Some(next) = parser.next(&mut input).transpose() {
                let is_fatal = next.as_ref().is_err_and(|error| !error.is_recoverable());
                found.push(next.clone().ok());
                if let Ok(command) = next {
                    parser.recycle(command);
                }
                if is_fatal {
                    return found;
                }
            }
            assert!(parser.buffered_bytes() <= 64 * bytes.len() + (64 << 10));
        }
        found
    };
    assert_eq!(split(usize::MAX), split(1 + bytes.len() % 7));
}

fn login(bytes: &[u8]) {
    for login in [Login::from_header(bytes), Login::from_token(bytes)]
        .into_iter()
        .flatten()
    {
        assert!(Policy::is_valid_name(&login.user) && login.secret.len() <= SECRET_BYTES_MAX);
        let again = Login::from_token(Login::token(&login.user, &[0; 32]).as_bytes());
        assert_eq!(again.map(|it| it.user), Some(login.user));
    }
}

/// Checks that a parsed name and process marker appear verbatim in the certificate.
fn certificate(bytes: &[u8]) {
    let has =
        |text: &str| text.is_empty() || bytes.windows(text.len()).any(|it| it == text.as_bytes());
    if let Some(found) = Certificate::parse(bytes) {
        assert!(has(&found.name) && (!found.is_process || has(crate::certificate::PROCESS_UNIT)));
    }
}
