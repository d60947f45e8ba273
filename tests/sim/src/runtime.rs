//! Production code in a simulated process: its tasks are polled when something happens, and what they
//! want of the world ([`Syscall`]) becomes events.

mod syscalls;
mod tasks;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tinykv_env::{Env, SimEnv};
use tinykv_replica::{Event, Outcome, StateMachine, StoreId, WaiterId};
use tokio::sync::oneshot;

use super::event::{Asker, Context};
use super::host::{Host, Work};
use super::placement::Reply;

pub(super) use self::syscalls::{Syscall, Syscalls};
pub(super) use self::tasks::Tasks;

/// Nothing waits for longer.
const SLEEP_MAX: Duration = Duration::from_secs(3600);

/// The tasks of a process in one of its lives, and what they wait for.
pub(super) struct Runtime<S: StateMachine> {
    syscalls: Arc<Syscalls<S>>,
    tasks: Tasks,
    /// Requests that the shard has yet to answer.
    requests: BTreeMap<WaiterId, oneshot::Sender<Outcome<S::Reply>>>,
    /// Calls of members of placement.
    calls: BTreeMap<u64, (StoreId, oneshot::Sender<Reply>)>,
    timers: BTreeMap<u64, oneshot::Sender<()>>,
    /// Numbers calls and timers.
    last: u64,
    /// What a task could not do that it always can, but on a disk that fails.
    pub(super) problem: Option<String>,
}

/// Tasks that are dropped may start others, which would keep the platform alive from its own queue.
impl<S: StateMachine> Drop for Runtime<S> {
    fn drop(&mut self) {
        self.tasks = Tasks::default();
        while !self.syscalls.take().is_empty() {}
    }
}

impl<S: StateMachine> Runtime<S> {
    pub(super) fn new(syscalls: Arc<Syscalls<S>>) -> Runtime<S> {
        Runtime {
            syscalls,
            tasks: Tasks::default(),
            requests: BTreeMap::new(),
            calls: BTreeMap::new(),
            timers: BTreeMap::new(),
            last: 0,
            problem: None,
        }
    }

    pub(super) fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(task);
    }

    /// Whether a task can go on.
    pub(super) fn is_awake(&self) -> bool {
        self.tasks.are_woken()
    }

    /// Polls tasks and grants their syscalls until all wait. `note` sees each event for the shard.
    pub(super) fn run(
        &mut self,
        context: &mut Context,
        host: &mut Host<S>,
        from: Asker,
        note: fn(&mut Context, &Event),
    ) {
        loop {
            self.tasks.run();
            let syscalls = self.syscalls.take();
            if syscalls.is_empty() {
                return;
            }
            for syscall in syscalls {
                self.grant(context, host, from, note, syscall);
            }
        }
    }

    fn grant(
        &mut self,
        context: &mut Context,
        host: &mut Host<S>,
        from: Asker,
        note: fn(&mut Context, &Event),
        syscall: Syscall<S>,
    ) {
        self.last += 1;
        match syscall {
            Syscall::Spawn(task) => self.tasks.spawn(task),
            Syscall::Sleep(time, done) => {
                self.timers.insert(self.last, done);
                let time = host.computer.clock.true_time(time.min(SLEEP_MAX));
                context.after(time, host.id, host.life, Work::Timer(self.last));
            }
            Syscall::Post(event) => {
                note(context, &event);
                host.post(context, event);
            }
            Syscall::Look(look) => {
                if let Some(running) = &host.running {
                    look(&running.shard);
                }
            }
            Syscall::Request(event, done) => {
                if let Some(waiter) = host.waiter() {
                    self.requests.insert(waiter, done);
                    let event = event(waiter);
                    note(context, &event);
                    host.post(context, event);
                }
            }
            Syscall::Call(member, question, done) => {
                self.calls.retain(|_, (_, done)| !done.is_closed());
                self.calls.insert(self.last, (member, done));
                context.ask(from, member, self.last, question);
            }
            Syscall::Tell(member, question) => context.ask(from, member, 0, question),
            Syscall::CallLeader(errand) => context.errands.push(errand),
            Syscall::Answer(packet) => context.answer(host.id, packet),
            Syscall::Fail(problem) => self.problem = Some(problem),
            Syscall::Probe(name) => context.report.probe(name),
        }
    }

    /// The shard answers. False if no task asked.
    pub(super) fn on_outcome(&mut self, waiter: WaiterId, outcome: &Outcome<S::Reply>) -> bool {
        let Some(done) = self.requests.remove(&waiter) else {
            return false;
        };
        let _gave_up_waiting = done.send(outcome.clone());
        true
    }

    /// A member of placement answers a call.
    pub(super) fn on_reply(&mut self, call: u64, reply: Reply) {
        if let Some((_, done)) = self.calls.remove(&call) {
            let _gave_up_waiting = done.send(reply);
        }
    }

    /// The connection to a member of placement broke: calls of it fail.
    pub(super) fn on_member_gone(&mut self, member: StoreId) {
        let calls = self.calls.iter().filter(|(_, (of, _))| *of == member);
        let calls: Vec<u64> = calls.map(|(call, _)| *call).collect();
        for call in calls {
            self.on_reply(call, Reply::failed(false));
        }
    }

    /// A timer has run out. False if no task waits for it any more.
    pub(super) fn on_timer(&mut self, number: u64) -> bool {
        let timer = self.timers.remove(&number);
        timer.is_some_and(|done| done.send(()).is_ok())
    }
}

/// Sets the clocks that production code reads to those of its machine.
pub(super) fn set_clocks<S: StateMachine>(env: &SimEnv, context: &Context, host: &Host<S>) {
    env.advance(host.local(context).saturating_sub(env.now()));
    env.set_wall_clock(Duration::from_millis(
        host.computer.clock.wall_ms(context.now()),
    ));
}
