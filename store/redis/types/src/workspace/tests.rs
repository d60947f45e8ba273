mod complexity;
mod costs;
mod damage;
mod elements;
mod events;
mod options;
mod payloads;
mod strings;
mod units;

use super::*;
use crate::memory::Memory;
use crate::reply::{Protocol, Reply};
use crate::script::{Host, Invocation};

/// The beginning of a command that runs [`Relay`].
const SCRIPT: &str = "EVALSHA 0000000000000000000000000000000000000000 0";

/// The largest budget that a store gives a unit, at least.
const BUDGET: Budget = Budget {
    work: 1_000_000_000,
    memory_bytes: 64 << 20,
    written_bytes: 64 << 20,
};

/// An interpreter whose scripts call the command in their arguments.
struct Relay;

impl Interpreter for Relay {
    fn run(&self, invocation: Invocation<'_>, host: &mut dyn Host) -> Result<Reply, Stop> {
        host.call(invocation.arguments, Protocol::Resp2)
    }
}

/// Records, with the settings under which units run on them.
#[derive(Clone)]
struct Store {
    memory: Memory,
    page_bytes: usize,
    budget: Budget,
    grants: Option<Grants>,
}

impl Store {
    fn new(page_bytes: usize) -> Store {
        let memory = Memory {
            now: PlacementTime(1_000),
            ..Memory::default()
        };
        Store {
            memory,
            page_bytes,
            budget: BUDGET,
            grants: None,
        }
    }

    fn workspace(&self) -> Workspace {
        Workspace::new(self.memory.now, self.memory.reads, self.page_bytes)
    }

    fn run_in(&mut self, workspace: &mut Workspace, unit: &Unit) -> Run {
        workspace.run(
            unit,
            Environment {
                source: &mut self.memory,
                interpreter: &Relay,
                grants: self.grants.as_ref(),
                budget: self.budget,
            },
        )
    }

    fn run(&mut self, unit: &Unit) -> Result<UnitResult, Stop> {
        let mut workspace = self.workspace();
        let run = self.run_in(&mut workspace, unit);
        self.memory.apply(workspace.finish());
        run.result
    }

    /// Runs commands, and returns the lines of their replies without the lengths.
    fn say(&mut self, commands: &str) -> String {
        let replies = self
            .run(&unit(commands))
            .expect("the unit runs")
            .replies
            .concat();
        let text = String::from_utf8_lossy(&replies);
        let lines = text
            .lines()
            .filter(|line| line.ends_with("-1") || !line.starts_with(['*', '$']));
        lines.collect::<Vec<_>>().join(" ")
    }

    /// Adds elements by a command. In `element`, `#` stands for a running number.
    fn fill(&mut self, command: &str, element: &str, count: u64) {
        for start in (0..count).step_by(50_000) {
            let elements = (start..count.min(start + 50_000))
                .map(|number| element.replace('#', &number.to_string()));
            let reply = self.say(&format!(
                "{command} {}",
                elements.collect::<Vec<_>>().join(" ")
            ));
            assert!(reply.starts_with(':'), "{reply}");
        }
    }
}

/// Parses commands that are separated by semicolons.
fn unit(text: &str) -> Unit {
    let words = |command: &str| {
        command
            .split(' ')
            .map(|word| word.to_owned().into())
            .collect()
    };
    let commands: Vec<Vec<Bytes>> = text.split_terminator("; ").map(words).collect();
    Unit {
        is_transaction: commands.len() > 1,
        commands,
        ..Unit::default()
    }
}
