//! Replicas of this release and of older ones must apply the same log identically.

mod updates;

use super::*;

/// The machine under test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tested {
    Current,
    /// Applies shorthands without steps.
    Released,
}

impl StateMachine for Tested {
    type Reply = Reply;
    type Command = Command;

    fn state_key(group: GroupId) -> Bytes {
        StoreMachine::state_key(group)
    }

    fn ranges(region: &Region) -> Vec<KeyRange> {
        StoreMachine::ranges(region)
    }

    fn decode(command: &Bytes) -> Result<Command, Refusal> {
        StoreMachine::decode(command)
    }

    fn check(region: &Arc<Region>, command: &Command) -> Result<(), Refusal> {
        StoreMachine::check(region, command)
    }

    fn keys_to_read(command: &Command) -> Vec<Bytes> {
        StoreMachine::keys_to_read(command)
    }

    fn may_merge_at(border: &[u8]) -> bool {
        StoreMachine::may_merge_at(border)
    }

    fn is_content(state: &RegionState, key: &[u8], value: &Bytes) -> bool {
        StoreMachine::is_content(state, key, value)
    }

    fn merge_data(target: &Bytes, source: &Bytes) -> Bytes {
        StoreMachine::merge_data(target, source)
    }

    fn restore(&mut self, state: &RegionState, reader: &dyn Reader) -> Result<(), ReadError> {
        StoreMachine.restore(state, reader)
    }

    fn apply(
        &mut self,
        region: &Arc<Region>,
        entry: EntryId,
        command: Command,
        context: &mut ApplyContext<'_>,
    ) -> Result<Reply, NeedsKeys> {
        let (Tested::Released, Operation::Shorthand(update)) = (*self, &command.operation) else {
            return StoreMachine.apply(region, entry, command, context);
        };
        let now = command.now;
        match update.clone() {
            Shorthand::Increment { key, delta } => updates::increment(key, delta, now, context),
            Shorthand::Append { key, suffix } => updates::append(key, &suffix, now, context),
            Shorthand::PutIf {
                key,
                stored,
                condition,
                expiry,
            } => {
                let put = updates::Put {
                    key,
                    stored,
                    condition,
                    expiry,
                };
                updates::put_if(put, now, context)
            }
            Shorthand::Remove { keys } => updates::remove(keys, now, context),
            Shorthand::Expire { key, ttl_ms } => updates::expire(key, ttl_ms, now, context),
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    #[test]
    fn shorthands_write_the_same_data_and_time_as_in_older_releases(
        commands in commands(),
        damaged in of(key()),
    ) {
        let mut replicas = [Tested::Current, Tested::Released].map(Single::open_with);
        for single in &mut replicas {
            let unreadable = damaged.clone().map(|key| (key, Bytes::from_static(b"\xFF")));
            single.engine.data.extend(unreadable);
        }
        for (command, is_cold, is_compacted) in commands {
            let replies = replicas.each_mut().map(|single| {
                if is_compacted {
                    single.drop_expired();
                }
                single.engine.cold.clear();
                if is_cold {
                    single.engine.cold.extend(StoreMachine::keys_to_read(&command));
                }
                single.reply(&command)
            });
            let [current, released] = &replicas;
            prop_assert_eq!(&replies[0], &replies[1], "{:?}", command);
            prop_assert_eq!(current.time(), released.time(), "{:?}", command);
            prop_assert_eq!(&current.engine.log, &released.engine.log, "{:?}", command);
        }
    }
}
