//! Journal commands and records.

use super::*;
use crate::journal::{Change, ChangeKind, Family, JournalCommand, JournalId, Mark, Record, Span};

fn mark() -> impl Strategy<Value = Mark> {
    (254..258u64, 254..258u64, 254..258u32, any::<u64>()).prop_map(
        |(version, index, part, stamp)| Mark {
            version,
            index,
            part,
            stamp,
        },
    )
}

pub(super) fn operation() -> impl Strategy<Value = Operation> {
    (0..6usize, bytes(), mark()).prop_map(|(which, anchor, mark)| {
        let family = Family::ALL[which % 2];
        Operation::Journal(Box::new(match which / 2 {
            0 => JournalCommand::Renew(family),
            1 => JournalCommand::Trim(JournalId { family, anchor }, mark),
            _ => JournalCommand::End(family, PlacementTime(mark.stamp)),
        }))
    })
}

fn record() -> impl Strategy<Value = Record> {
    let kind = prop_oneof![
        Just(ChangeKind::Delete),
        bytes().prop_map(|end| ChangeKind::DeleteRange { end }),
        (timestamp(), any::<u32>()).prop_map(|(start, len)| ChangeKind::LongPut { start, len }),
        (bytes(), 0..6usize, of(1..u64::MAX)).prop_map(|(value, kind, time)| ChangeKind::Put {
            value,
            collection: CollectionKind::ALL.get(kind).copied(),
            expires_at: time.map(PlacementTime),
        }),
    ];
    let change =
        (bytes(), kind, timestamp(), bytes()).prop_map(|(key, kind, commit, events)| Change {
            key,
            kind,
            commit,
            time: PlacementTime(!commit.0),
            events,
        });
    let span = (bytes(), bytes()).prop_map(|(start, end)| Span { start, end });
    prop_oneof![
        vec(change, 0..4).prop_map(Record::Changes),
        vec(span, 1..4).prop_map(Record::HandOver)
    ]
}

proptest! {
    #[test]
    fn a_record_decodes_only_when_it_is_whole(record in record()) {
        let stored = record.encode();
        for len in 0..stored.len() {
            prop_assert!(Record::decode(stored.slice(..len)).is_err());
        }
        prop_assert_eq!(Record::decode(stored), Ok(record));
    }

    #[test]
    fn encoded_marks_keep_their_order(one in mark(), other in mark()) {
        prop_assert_eq!(one.encode().cmp(&other.encode()), one.cmp(&other));
    }
}
