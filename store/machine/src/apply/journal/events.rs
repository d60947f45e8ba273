//! Names the changes of a command as Redis's keyspace notifications do.

use std::collections::BTreeMap;

use bytes::Bytes;
use tinykv_command::Operation;
use tinykv_command::effects::KeyChange;
use tinykv_command::locking::{Intent, Lock, Locking};
use tinykv_command::steps::{Change, NextExpiry, StepList};
use tinykv_keys::engine;
use tinykv_replica::{ApplyContext, NeedsKeys, Region};

use crate::space::Space;

/// The [events](KeyChange::events) of each user key, in case the command writes it.
#[derive(Debug, Default)]
pub(in crate::apply) struct Events(BTreeMap<Bytes, Bytes>);

impl Events {
    /// Returns the events of an operation that is about to be executed.
    pub(in crate::apply) fn of(
        region: &Region,
        operation: &Operation,
        context: &ApplyContext<'_>,
    ) -> Result<Events, NeedsKeys> {
        let mut events = Events::default();
        match operation {
            Operation::Shorthand(update) => events.add_steps(&update.steps()),
            Operation::Steps(list) => events.add_steps(list),
            Operation::Draft(change) if change.publication.iter().any(|it| it.head.is_some()) => {
                events.add(&change.key, "restore");
            }
            Operation::Effects(effects) => {
                let changes = effects.changes.iter();
                events
                    .0
                    .extend(changes.map(|(key, it)| (key.clone(), it.events.clone())));
            }
            Operation::Locking(Locking::Finish { keys, .. }) => {
                let here = keys
                    .iter()
                    .take_while(|key| Space::Plain.contains(region, key));
                let locks: Vec<Bytes> = here.map(|key| engine::raw_lock(key).into()).collect();
                for (key, lock) in keys.iter().zip(context.multi_get(&locks)?) {
                    if let Some(Ok(lock)) = lock.as_ref().map(Lock::decode)
                        && let Intent::Change { change, .. } = lock.intent
                    {
                        events.0.insert(key.clone(), change.events);
                    }
                }
            }
            _ => {}
        }
        Ok(events)
    }

    pub(super) fn for_key(&self, key: &[u8]) -> Bytes {
        self.0.get(key).cloned().unwrap_or_default()
    }

    fn add_steps(&mut self, list: &StepList) {
        for step in &list.steps {
            let names = match &step.change {
                Change::Read => continue,
                Change::Remove => "del",
                Change::Put {
                    expiry: NextExpiry::Never | NextExpiry::Kept,
                    ..
                } => "set",
                Change::Put { .. } => "set expire",
                Change::Expire {
                    expiry: NextExpiry::Never,
                    ..
                } => "persist",
                Change::Expire { .. } => "expire",
                Change::Add { .. } => "incrby",
                Change::AddDecimal { .. } => "incrbyfloat",
                Change::Append { .. } => "append",
                Change::Overwrite { .. } => "setrange",
                Change::Copy {
                    to, moves: true, ..
                } => {
                    self.add(to, "rename_to");
                    "rename_from"
                }
                Change::Copy { to, .. } => {
                    self.add(to, "copy_to");
                    continue;
                }
            };
            self.add(&step.key, names);
        }
    }

    fn add(&mut self, engine_key: &Bytes, names: &'static str) {
        let events = self.0.entry(engine_key.slice(1..)).or_default();
        if events.is_empty() {
            *events = Bytes::from_static(names.as_bytes());
        } else if events.len() + names.len() < KeyChange::EVENTS_BYTES_MAX {
            *events = [&events[..], names.as_bytes()].join(&b' ').into();
        }
    }
}
