//! Runs asynchronous production code in a simulated process. Tasks are polled after each event, and
//! their requests to the simulator ([`Syscall`]) become new events.

mod syscalls;
mod tasks;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tinykv_env::Env;
use tinykv_replica::{Event, Outcome, StateMachine, StoreId, WaiterId};
use tokio::sync::oneshot;

use super::event::{Caller, Context};
use super::host::{Host, Work};
use super::placement::Reply;

pub(super) use self::syscalls::{Syscall, Syscalls};
pub(super) use self::tasks::Tasks;

/// Maximum duration of a sleep.
const SLEEP_MAX: Duration = Duration::from_hours(1);

/// The tasks of one lifetime of a process, and their pending requests, calls and timers.
pub(super) struct Runtime<S: StateMachine> {
    syscalls: Arc<Syscalls<S>>,
    tasks: Tasks,
    /// Requests that the shard has yet to answer.
    requests: BTreeMap<WaiterId, oneshot::Sender<Outcome<S::Reply>>>,
    /// Calls to placement members that are in flight.
    calls: BTreeMap<u64, (StoreId, oneshot::Sender<Reply>)>,
    timers: BTreeMap<u64, oneshot::Sender<()>>,
    /// The last number assigned to a call or timer.
    last: u64,
    /// An error from a task's operation that can fail only on a faulty disk.
    pub(super) problem: Option<String>,
}

/// Drains the syscall queue. Dropped tasks may spawn others, which would keep the platform alive
/// through its own queue.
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

    /// Returns whether any task is ready to run.
    pub(super) fn is_awake(&self) -> bool {
        self.tasks.are_woken()
    }

    /// Polls the tasks and executes their syscalls until all are blocked. `note` observes each
    /// event sent to the shard.
    pub(super) fn run(
        &mut self,
        context: &mut Context,
        host: &mut Host<S>,
        from: Caller,
        note: fn(&mut Context, &Event),
    ) {
        loop {
            self.tasks.run();
            let syscalls = self.syscalls.take();
            if syscalls.is_empty() {
                return;
            }
            for syscall in syscalls {
                self.handle_syscall(context, host, from, note, syscall);
            }
        }
    }

    fn handle_syscall(
        &mut self,
        context: &mut Context,
        host: &mut Host<S>,
        from: Caller,
        note: fn(&mut Context, &Event),
        syscall: Syscall<S>,
    ) {
        self.last += 1;
        match syscall {
            Syscall::Spawn(task) => self.tasks.spawn(task),
            Syscall::Sleep(time, done) => {
                self.timers.insert(self.last, done);
                // If the conversion rounded down to zero, a task would never reach its deadline.
                let least = time.min(Duration::from_nanos(1));
                let time = least.max(host.computer.clock.true_time(time.min(SLEEP_MAX)));
                context.after(time, host.id, host.life, Work::Timer(self.last));
            }
            Syscall::Post(event) => {
                note(context, &event);
                host.post(context, event);
            }
            Syscall::SendQuestions => host.send_questions(context),
            Syscall::Inspect(look) => {
                if let Some(running) = &host.running {
                    look(&running.shards);
                }
            }
            Syscall::Request(event, done) => {
                if let Some(waiter) = host.next_waiter_id() {
                    self.requests.insert(waiter, done);
                    let event = event(waiter);
                    note(context, &event);
                    host.post(context, event);
                }
            }
            Syscall::Call(member, question, done) => {
                self.calls.retain(|_, (_, done)| !done.is_closed());
                self.calls.insert(self.last, (member, done));
                context.send_to_placement(from, member, self.last, question);
            }
            Syscall::Notify(member, question) => {
                context.send_to_placement(from, member, 0, question)
            }
            Syscall::CallLeader(errand) => context.relayed_calls.push(errand),
            Syscall::Answer(packet) => context.send_response(host.id, packet),
            Syscall::Fail(problem) => self.problem = Some(problem),
            Syscall::Probe(name) => context.report.probe(name),
        }
    }

    /// Delivers a response from the shard. Returns `false` if no task sent the request.
    pub(super) fn on_outcome(&mut self, waiter: WaiterId, outcome: &Outcome<S::Reply>) -> bool {
        let Some(done) = self.requests.remove(&waiter) else {
            return false;
        };
        let _gave_up_waiting = done.send(outcome.clone());
        true
    }

    /// Delivers a placement member's response to its caller.
    pub(super) fn on_reply(&mut self, call: u64, reply: Reply) {
        if let Some((_, done)) = self.calls.remove(&call) {
            let _gave_up_waiting = done.send(reply);
        }
    }

    /// Fails all calls to a placement member whose connection broke.
    pub(super) fn on_member_gone(&mut self, member: StoreId) {
        let calls = self.calls.iter().filter(|(_, (of, _))| *of == member);
        let calls: Vec<u64> = calls.map(|(call, _)| *call).collect();
        for call in calls {
            self.on_reply(call, Reply::failed(false));
        }
    }

    /// Fires a timer. Returns `false` if no task is waiting for it.
    pub(super) fn on_timer(&mut self, number: u64) -> bool {
        let timer = self.timers.remove(&number);
        timer.is_some_and(|done| done.send(()).is_ok())
    }
}

/// Sets the clocks that production code reads to those of its machine.
pub(super) fn set_clocks<S: StateMachine>(context: &Context, host: &Host<S>) {
    let env = &host.computer.system;
    env.advance(host.local_time(context).saturating_sub(env.now()));
    env.set_wall_clock(Duration::from_millis(
        host.computer.clock.wall_ms(context.now()),
    ));
}
