//! The commands of archives.

use super::*;
use crate::archive::{
    Action, ArchiveCommand, EngineWrite, LogPosition, Mode, ReplayPosition, Series, Watermarks,
};

pub(super) fn operation() -> impl Strategy<Value = Operation> {
    (0..4, bytes(), bytes(), any::<[u64; 6]>()).prop_map(|(which, key, value, numbers)| {
        let [series, version, index, time, safe_point, locked] = numbers;
        let watermarks = Watermarks {
            time: PlacementTime(time),
            safe_point: Timestamp(safe_point),
            locked: crate::locking::Serial(locked),
        };
        let action = match which {
            0 => Action::Enter {
                mode: Mode::from_number(version % 5).expect("there are five"),
                clears_data: index % 2 == 0,
                watermarks,
            },
            1 => Action::Abandon,
            2 => Action::Trim(vec![(key, LogPosition { version, index })]),
            _ => Action::Replay {
                from: ReplayPosition(version),
                to: ReplayPosition(index),
                watermarks,
                writes: vec![
                    EngineWrite::Put(key.clone(), value.clone()),
                    EngineWrite::DeleteRange(key.clone(), value.clone()),
                    EngineWrite::Delete(key),
                    EngineWrite::Table(value),
                ],
            },
        };
        Operation::Archive(Box::new(ArchiveCommand {
            series: Series(series),
            action,
        }))
    })
}
