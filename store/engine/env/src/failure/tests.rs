//! Every error of every call has one class.

use std::io;
use std::path::Path;

use nix::errno::Errno;

use super::{Call, ErrorClass, classify, errno, failed_call, is_shortage, is_unsupported};

fn class_of(call: Call, errno: Errno) -> ErrorClass {
    let error = io::Error::from(errno);
    classify(&failed_call(call, Path::new("d/f"), &error))
}

#[test]
fn errors_are_classified_by_call_and_errno() {
    for call in Call::ALL {
        for number in [Errno::ENOSPC, Errno::EDQUOT] {
            assert_eq!(class_of(call, number), ErrorClass::NoSpace, "{call:?}");
        }
        let scarce = [
            Errno::EMFILE,
            Errno::ENFILE,
            Errno::ENOMEM,
            Errno::EAGAIN,
            Errno::EACCES,
            Errno::EIO,
        ];
        for number in scarce {
            let expected = match call {
                Call::Sync | Call::SyncDir => ErrorClass::FailedSync,
                _ => ErrorClass::Retry,
            };
            assert_eq!(class_of(call, number), expected, "{call:?} {number}");
        }
    }
}

#[test]
fn failing_to_open_a_directory_is_not_a_failed_sync() {
    assert_eq!(class_of(Call::OpenDir, Errno::EMFILE), ErrorClass::Retry);
}

#[test]
fn an_error_keeps_its_errno_kind_and_path() {
    let plain = io::Error::from(Errno::EMFILE);
    let error = failed_call(Call::Open, Path::new("d/f"), &plain);
    assert_eq!(errno(&error), Some(Errno::EMFILE));
    assert_eq!(error.kind(), plain.kind());
    assert_eq!(error.to_string(), format!("d/f: {plain}"));
    assert_eq!(errno(&plain), Some(Errno::EMFILE));
    let full = io::Error::from(io::ErrorKind::QuotaExceeded);
    assert_eq!(classify(&full), ErrorClass::NoSpace, "by its kind alone");
}

#[test]
fn a_resource_shortage_is_distinguished_from_a_broken_disk() {
    let read = |errno: Errno| {
        let error = io::Error::from(errno);
        is_shortage(&failed_call(Call::Read, Path::new("f"), &error))
    };
    assert!(read(Errno::EMFILE) && read(Errno::ENOMEM) && read(Errno::EDQUOT));
    assert!(!read(Errno::EIO) && !read(Errno::ENOENT));
}

#[test]
fn missing_hard_link_support_is_detected_from_the_error() {
    let error = |call, errno: Errno| {
        let error = io::Error::from(errno);
        failed_call(call, Path::new("f"), &error)
    };
    assert!(is_unsupported(&error(Call::Link, Errno::EPERM)));
    assert!(is_unsupported(&error(Call::Lock, Errno::ENOLCK)));
    assert!(!is_unsupported(&error(Call::Lock, Errno::EPERM)));
    assert!(!is_unsupported(&error(Call::Link, Errno::ENOSPC)));
}
