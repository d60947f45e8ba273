//! A placement member: the lifecycle of its process, which runs the production core on a [`Host`].

use std::path::{Path, PathBuf};
use std::sync::Arc;

use tinykv_env::{CrashMode, SimEnv};
use tinykv_node::storage::leader_priority::ShortageDetector;
use tinykv_placement::config::InitialCluster;
use tinykv_placement::core::{
    Core, CoreParts, KnownMembers, MemberResolver, Service, StartMode, accept, choose_start,
};
use tinykv_placement::machine::{Machine, SharedState};
use tinykv_placement::rebuild::Plan;
use tinykv_process::failure::Failure;
use tinykv_process::identity::Role;
use tinykv_process::process::Stop;
use tinykv_proto::pdpb;
use tinykv_proto::placement::JoinResponse;
use tinykv_raft::Term;
use tinykv_replica::{AdminAction, Event, Factory, Region, StoreId};
use tokio::sync::mpsc;

use super::super::envelope::{identity, starts};
use super::super::event::{Caller, Context, PlacementCall};
use super::super::host::{Host, HostError, Work};
use super::super::observed_machine::ObservedMachine;
use super::super::process::{AnyHost, Process};
use super::super::runtime::{Runtime, Syscalls, set_clocks};
use super::super::store::shortage;
use super::answers::{Streams, answer};
use super::platform::SimPlatform;
use super::{Question, Reply};

/// A process of the placement group.
pub(crate) struct Member {
    pub(crate) host: Host<ObservedMachine<Machine>>,
    /// The replicated state, as applied on this member.
    pub(crate) state: SharedState,
    name: String,
    /// The initial cluster that this member bootstraps, or `None` if it joined an existing one.
    initial_cluster: Option<InitialCluster>,
    /// The core's clocks, and a fault-free disk for the `MEMBERS` file.
    env: SimEnv,
    shortage: ShortageDetector,
    pub(super) life: Option<RunningCore>,
    /// Whether the process has exited permanently.
    pub(crate) has_left: bool,
}

/// The core and its pending calls during one lifetime of the process.
pub(super) struct RunningCore {
    pub(super) service: Service,
    runtime: Runtime<ObservedMachine<Machine>>,
    streams: Streams,
    answers: mpsc::UnboundedSender<TaskResult>,
    results: mpsc::UnboundedReceiver<TaskResult>,
    /// The last term in which this member led.
    pub(super) last_led_term: Option<Term>,
    /// Number of operators that had ended in that term at the last check.
    pub(super) ended: usize,
}

/// The result of one of the core's tasks.
pub(super) enum TaskResult {
    Reply(Caller, u64, Box<Reply>),
    /// Allocated timestamps, and whether the member knew the time when it allocated them.
    Timestamps(Caller, u64, pdpb::TsoResponse, bool),
    /// The process must exit.
    Failure(Failure),
}

impl Member {
    /// Creates a member that bootstraps the group formed by `founders`.
    pub(crate) fn founder(host: Host<ObservedMachine<Machine>>, founders: &[StoreId]) -> Member {
        let entry = |id: &StoreId| format!("{}={}", name_of(*id), url_of(&name_of(*id)));
        let entries: Vec<String> = founders.iter().map(entry).collect();
        let name = name_of(host.id);
        let cluster = InitialCluster::parse(&name, &address_of(&name), &entries);
        Member::new(
            host,
            &name,
            Some(cluster.expect("the names are as they should be")),
        )
    }

    /// Creates a member that was added under `name` and has received its join response.
    pub(crate) fn joining(
        host: Host<ObservedMachine<Machine>>,
        name: &str,
        told: JoinResponse,
    ) -> Member {
        let member = Member::new(host, name, None);
        let known = member.known_members();
        accept(told, (name, &address_of(name)), &known).expect("it was told whom it joins");
        member
    }

    /// Creates the first member of a rebuilt group.
    pub(crate) fn rebuilt(host: Host<ObservedMachine<Machine>>, plan: &Plan) -> Member {
        let member = Member::new(host, &plan.member.name, None);
        let disk = &member.host.computer.env;
        plan.write_state(disk.shared(), Path::new("data"))
            .and_then(|()| plan.write_group(&member.known_members(), plan.member.id.0))
            .expect("the disks have no faults yet");
        disk.crash(CrashMode::DropUnsynced);
        member
    }

    /// Returns the services of the running process.
    pub(crate) fn service(&self) -> Option<&Service> {
        Some(&self.life.as_ref()?.service)
    }

    fn new(
        host: Host<ObservedMachine<Machine>>,
        name: &str,
        founds: Option<InitialCluster>,
    ) -> Member {
        Member {
            name: name.to_owned(),
            env: SimEnv::new(host.id.0),
            host,
            state: SharedState::default(),
            initial_cluster: founds,
            shortage: shortage(),
            life: None,
            has_left: false,
        }
    }

    fn known_members(&self) -> KnownMembers {
        KnownMembers::open(&tinykv_process::identity::MetadataFiles::new(
            self.env.shared(),
            Path::new(""),
        ))
        .expect("nothing fails on that disk")
    }

    /// Starts the core on the recovered state.
    fn begin_core(&mut self, context: &Context) -> Result<(), HostError> {
        self.env.crash(CrashMode::DropUnsynced);
        let known_members = Arc::new(self.known_members());
        let (id, life) = (self.host.id, self.host.life);
        let own = Some(identity(id, Role::Placement, life));
        let start = choose_start(
            self.initial_cluster.clone(),
            &address_of(&self.name),
            own,
            known_members.joined(),
            Path::new(""),
        );
        let Ok(StartMode::Resume(cluster)) = start else {
            return Err(HostError::Violation(format!("D9: {start:?}")));
        };
        let resolver = Arc::new(MemberResolver {
            credentials: tinykv_tls::Credentials::default(),
            cluster: cluster.clone(),
            known_members: Arc::clone(&known_members),
            state: self.state.clone(),
        });
        self.host.resolve_by(resolver);
        let Some(running) = &self.host.running else {
            return Ok(());
        };
        let is_new = running.is_new;
        known_members
            .check_log(is_new, &cluster)
            .map_err(|failure| HostError::Violation(format!("D9: {failure}")))?;
        let directory = Arc::clone(&running.directory);
        let syscalls = Arc::new(Syscalls::default());
        let platform = Arc::new(SimPlatform {
            directory,
            starts: starts(id, life),
            generations: context.generations.clone(),
            env: self.env.clone(),
            syscalls: Arc::clone(&syscalls),
        });
        let core = Core::new(CoreParts {
            platform,
            state: self.state.clone(),
            cluster,
            known_members,
            identity: identity(id, Role::Placement, life),
            data_dir: PathBuf::new(),
            is_new,
            labels: [].into(),
        });
        let service = core.service();
        let (answers, said) = mpsc::unbounded_channel();
        let mut runtime = Runtime::new(syscalls);
        let (leader_loop, registration) = core.run(Stop::new());
        runtime.spawn(leader_loop);
        let failed = answers.clone();
        runtime.spawn(async move {
            if let Err(failure) = registration.await {
                send_result(&failed, TaskResult::Failure(failure));
            }
        });
        self.life = Some(RunningCore {
            service,
            runtime,
            streams: Streams::default(),
            answers,
            results: said,
            last_led_term: None,
            ended: 0,
        });
        Ok(())
    }

    /// Runs the core until all its tasks are blocked, and sends its responses.
    fn run(&mut self, context: &mut Context) -> Result<(), HostError> {
        set_clocks(&self.env, context, &self.host);
        let (Some(life), Some(running)) = (&mut self.life, &mut self.host.running) else {
            return Ok(());
        };
        for (waiter, outcome) in std::mem::take(&mut running.outcomes) {
            life.runtime.on_outcome(waiter, &outcome);
        }
        let from = Caller::Member {
            id: self.host.id,
            life: self.host.life,
        };
        life.runtime.run(context, &mut self.host, from, record_step);
        self.record_leadership(context);
        while let Some(life) = &mut self.life
            && let Ok(said) = life.results.try_recv()
        {
            match said {
                TaskResult::Reply(to, call, reply) => {
                    self.check(context, &reply).map_err(HostError::Violation)?;
                    context.send_from_placement(self.host.id, to, call, *reply);
                }
                TaskResult::Timestamps(to, call, response, knows_time) => {
                    self.check_timestamps(context, &response, knows_time)
                        .map_err(HostError::Violation)?;
                    context.send_from_placement(
                        self.host.id,
                        to,
                        call,
                        Reply::Timestamps(response),
                    );
                }
                TaskResult::Failure(failure) => {
                    context.trace(format_args!("member {} leaves: {failure}", self.host.id));
                    context.report.probe("member_left");
                    self.has_left = true;
                }
            }
        }
        Ok(())
    }

    /// Handles an incoming request.
    pub(crate) fn on_request(
        &mut self,
        context: &mut Context,
        asked: PlacementCall,
    ) -> Result<(), HostError> {
        let PlacementCall {
            from,
            call,
            question,
            ..
        } = asked;
        let Some(life) = &mut self.life else {
            return Ok(());
        };
        let cluster_id = self.state.read().cluster_id().unwrap_or(0);
        let (service, answers) = (life.service.clone(), life.answers.clone());
        match question {
            Question::RegionHeartbeat(request) => {
                let task = life
                    .streams
                    .send(from, request, cluster_id, service, answers);
                task.into_iter().for_each(|task| life.runtime.spawn(task));
            }
            question => life.runtime.spawn(async move {
                let said = match answer(&service, from, cluster_id, question).await {
                    Reply::Timestamps(it) => {
                        TaskResult::Timestamps(from, call, it, service.knows_time())
                    }
                    reply => TaskResult::Reply(from, call, Box::new(reply)),
                };
                send_result(&answers, said);
            }),
        }
        self.run(context)
    }

    /// Handles a response from another member.
    pub(crate) fn on_reply(
        &mut self,
        context: &mut Context,
        call: u64,
        reply: Reply,
    ) -> Result<(), HostError> {
        if let Some(life) = &mut self.life {
            life.runtime.on_reply(call, reply);
        }
        self.run(context)
    }

    /// Handles the end of a store's heartbeat stream.
    pub(crate) fn on_stream_ended(
        &mut self,
        context: &mut Context,
        store: StoreId,
    ) -> Result<(), HostError> {
        if let Some(life) = &mut self.life {
            life.streams.end(store);
        }
        self.run(context)
    }

    /// Returns this member's routes, if it is certain to be the leader at this moment.
    pub(crate) fn routes(&self, context: &Context) -> Option<Vec<Region>> {
        set_clocks(&self.env, context, &self.host);
        self.host.running.as_ref()?;
        self.life.as_ref()?.service.leadership()?;
        Some(self.state.read().routes().regions().cloned().collect())
    }
}

/// Sends a task's result to its member.
pub(super) fn send_result(answers: &mpsc::UnboundedSender<TaskResult>, said: TaskResult) {
    let _process_is_gone = answers.send(said);
}

fn record_step(context: &mut Context, event: &Event) {
    let Event::Admin(request) = event else {
        return;
    };
    context.trace(format_args!("placement: {:?}", request.action));
    context.report.probe(match request.action {
        AdminAction::TransferLeader { .. } => "member_hands_over_to_leave",
        _ => "member_step",
    });
}

pub(crate) fn name_of(member: StoreId) -> String {
    format!("member-{member}")
}

fn address_of(name: &str) -> String {
    format!("{name}:2379")
}

/// Returns the URL of the member with this name.
pub(crate) fn url_of(name: &str) -> String {
    format!("http://{}", address_of(name))
}

impl Process for Member {
    fn host(&mut self) -> &mut dyn AnyHost {
        &mut self.host
    }

    fn start(&mut self, context: &mut Context) -> Result<(), HostError> {
        self.life = None;
        self.shortage = shortage();
        self.state = SharedState::default();
        let state = self.state.clone();
        let factory = || -> Factory<_> {
            let state = state.clone();
            Box::new(move |_| ObservedMachine(Machine::new(state.clone())))
        };
        self.host.start(context, factory)?;
        self.begin_core(context)?;
        self.run(context)
    }

    fn work(&mut self, context: &mut Context, work: Work) -> Result<(), HostError> {
        match work {
            Work::Timer(number) => {
                let life = self.life.as_mut();
                if !life.is_some_and(|life| life.runtime.on_timer(number)) {
                    return Ok(());
                }
            }
            Work::Tick => {
                self.host.check_space(context, &mut self.shortage);
                self.check_leadership(context)
                    .map_err(HostError::Violation)?;
                self.host.work(context, Work::Tick)?;
            }
            work => self.host.work(context, work)?,
        }
        self.run(context)
    }

    fn end(&mut self) {
        self.life = None;
    }
}
