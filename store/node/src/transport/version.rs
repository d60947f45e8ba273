//! Keeps programs that would apply entries differently away from each other.
//!
//! The automatic raise skips silent stores (`tinykv_process::version`), and one may return with its old
//! program while placement is down. It must then neither send nor receive. Each hello therefore has
//! the wire version that the receiver must support, and the newest one that the sender supports. The
//! second lets two processes of this release connect although only one has learned of a raise.

use tinykv_process::version::CLUSTER_VERSION_MAX;
use tinykv_proto::peer::Hello;
use tinykv_replica::StoreId;

use super::refusal::Rejection;

/// The newest wire version that this program supports. It has the frames of the first.
pub const WIRE_VERSION: u32 = 2;

/// The wire version of the last release, which accepts no other.
pub(super) const WIRE_VERSION_MIN: u32 = 1;

/// Returns the wire version that peers must support at the cluster version `in_force`.
pub(super) fn required_at(in_force: u32) -> u32 {
    if in_force >= CLUSTER_VERSION_MAX {
        WIRE_VERSION
    } else {
        WIRE_VERSION_MIN
    }
}

/// Checks that the sender's program may take part at the cluster version `in_force`.
pub(super) fn check_sender(hello: &Hello, in_force: u32) -> Result<(), Rejection> {
    let from = StoreId(hello.from);
    let supported = hello.version.max(hello.version_max);
    (supported >= required_at(in_force)).ok_or(Rejection::OldRelease { from, in_force })
}

#[cfg(test)]
mod tests {
    use tinykv_process::version::CLUSTER_VERSION_MIN;

    use super::*;

    #[test]
    fn the_last_release_is_a_peer_only_until_the_raise() {
        let old = Hello {
            version: 1,
            from: 4,
            ..Hello::default()
        };
        assert_eq!(required_at(CLUSTER_VERSION_MIN), old.version);
        assert_eq!(check_sender(&old, CLUSTER_VERSION_MIN), Ok(()));

        assert_ne!(required_at(CLUSTER_VERSION_MAX), old.version);
        let refusal = Rejection::OldRelease {
            from: StoreId(4),
            in_force: CLUSTER_VERSION_MAX,
        };
        assert!(
            !refusal.is_final(),
            "the store may return with this release"
        );
        assert_eq!(check_sender(&old, CLUSTER_VERSION_MAX), Err(refusal));
    }
}
