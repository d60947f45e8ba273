//! A placement member: the lifecycle of its process, which runs the production core on a [`Host`].

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tinykv_env::CrashMode;
use tinykv_node::storage::leader_priority::ShortageDetector;
use tinykv_placement::config::InitialCluster;
use tinykv_placement::core::{
    Core, CoreParts, Discovery, KnownMembers, MemberResolver, Service, StartMode, accept,
    choose_start,
};
use tinykv_placement::machine::{Machine, SharedState};
use tinykv_placement::rebuild::Plan;
use tinykv_process::failure::Failure;
use tinykv_process::identity::{Identity, Role};
use tinykv_process::process::Stop;
use tinykv_proto::placement::JoinResponse;
use tinykv_raft::Term;
use tinykv_replica::{AdminAction, Event, Factory, Region, StoreId};
use tokio::sync::mpsc;

use super::super::event::{Caller, Context, PlacementCall, SimEvent};
use super::super::host::{Host, HostError, Work};
use super::super::invariants::Floor;
use super::super::observed_machine::ObservedMachine;
use super::super::process::{AnyHost, Process};
use super::super::runtime::{Runtime, Syscalls, set_clocks};
use super::super::store::shortage;
use super::answers::{Streams, answer};
use super::platform::SimPlatform;
use super::search::Search;
use super::{Question, Reply};

/// A process of the placement group.
pub(crate) struct Member {
    pub(crate) host: Host<ObservedMachine<Machine>>,
    /// The replicated state, as applied on this member.
    pub(crate) state: SharedState,
    pub(crate) name: String,
    /// The flag `--initial-cluster`, or `None` if the member is started with `--join`.
    pub(crate) initial_cluster: Option<InitialCluster>,
    /// The flag `--founding-delay-ms`.
    pub(crate) founding_delay: Duration,
    /// The search for a group, while the process runs on an empty directory.
    pub(crate) search: Option<Search>,
    /// Whether a member of another cluster has taken the address of this stopped one.
    pub(crate) is_displaced: bool,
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
    /// A message on a stream of heartbeats.
    Reply(Caller, u64, Box<Reply>),
    Response(Box<Response>),
    /// The process must exit.
    Failure(Failure),
}

/// The response to a call.
pub(super) struct Response {
    to: Caller,
    call: u64,
    reply: Reply,
    /// Placement's history when the call arrived.
    arrival: Floor,
    /// The term in which the member led when it responded, and whether it knew the time.
    term: Option<Term>,
    knows_time: bool,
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

    /// Creates a member that has received its join response.
    pub(crate) fn joining(
        host: Host<ObservedMachine<Machine>>,
        name: &str,
        listed: Option<InitialCluster>,
        response: JoinResponse,
    ) -> Member {
        let mut member = Member::new(host, name, listed);
        let known = member.open_directory().expect("the directory is empty");
        accept(response, name, &address_of(name), &known).expect("the response names a group");
        member.host.establish();
        member
    }

    /// Creates the first member of a rebuilt group.
    pub(crate) fn rebuilt(host: Host<ObservedMachine<Machine>>, plan: &Plan) -> Member {
        let mut member = Member::new(host, &plan.member.name, None);
        let known = member.open_directory().expect("the directory is empty");
        let disk = &member.host.computer.env;
        plan.write_state(disk.shared(), Path::new("data"))
            .and_then(|()| plan.write_group(&known, plan.member.id.0))
            .expect("the disks have no faults yet");
        disk.crash(CrashMode::DropUnsynced);
        member.host.establish();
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
            host,
            state: SharedState::default(),
            initial_cluster: founds,
            founding_delay: Duration::ZERO,
            search: None,
            is_displaced: false,
            shortage: shortage(),
            life: None,
            has_left: false,
        }
    }

    fn open_directory(&mut self) -> Result<KnownMembers, HostError> {
        let directory = self.host.open_directory(Role::Placement)?;
        KnownMembers::open(directory.files()).map_err(HostError::Refused)
    }

    fn begin_search(&mut self, context: &mut Context, listed: InitialCluster) {
        self.host.life += 1;
        let (id, life) = (self.host.id, self.host.life);
        let discovery = Discovery::new(listed, self.founding_delay, self.host.local_time(context));
        self.search = Some(Search::new(discovery, Caller::Member { id, life }));
        context
            .schedule
            .after(Duration::ZERO, SimEvent::Search { at: id, life });
    }

    /// Starts the core on the recovered state.
    fn begin_core(
        &mut self,
        context: &Context,
        cluster: InitialCluster,
        known_members: Arc<KnownMembers>,
    ) -> Result<(), HostError> {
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
            .map_err(HostError::Refused)?;
        let directory = Arc::clone(&running.directory);
        let syscalls = Arc::new(Syscalls::default());
        let platform = Arc::new(SimPlatform {
            directory,
            starts: self.host.directory().record().starts(),
            identities: context.identities.clone(),
            env: self.host.computer.system.clone(),
            syscalls: Arc::clone(&syscalls),
        });
        let core = Core::new(CoreParts {
            platform,
            state: self.state.clone(),
            cluster,
            known_members,
            identity: self
                .host
                .directory()
                .identity()
                .expect("it was established"),
            data_dir: PathBuf::new(),
            is_new,
            labels: [].into(),
            budget_bytes: u64::MAX,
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
        set_clocks(context, &self.host);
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
                    let now = context.invariants.placement.floor();
                    self.check(context, &reply, now)
                        .map_err(HostError::Violation)?;
                    context.send_from_placement(self.host.id, to, call, *reply);
                }
                TaskResult::Response(it) => {
                    let checked = match &it.reply {
                        Reply::Timestamps(timestamps) => self.check_timestamps(
                            context,
                            timestamps,
                            it.term,
                            it.knows_time,
                            it.arrival,
                        ),
                        reply => self.check(context, reply, it.arrival),
                    };
                    checked.map_err(HostError::Violation)?;
                    context.send_from_placement(self.host.id, it.to, it.call, it.reply);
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
        if let Some(search) = &mut self.search {
            let reply = search.on_request(&asked, self.host.local_time(context));
            context.send_from_placement(self.host.id, asked.from, asked.call, reply);
            return Ok(());
        }
        let PlacementCall {
            from,
            mut header,
            call,
            question,
            ..
        } = asked;
        let Some(life) = &mut self.life else {
            return Ok(());
        };
        header.cluster_id = self.state.read().cluster_id().unwrap_or(0);
        let (service, answers) = (life.service.clone(), life.answers.clone());
        let arrival = context.invariants.placement.floor();
        match question {
            Question::RegionHeartbeat(request) => {
                let task = life.streams.send(from, request, header, service, answers);
                task.into_iter().for_each(|task| life.runtime.spawn(task));
            }
            question => life.runtime.spawn(async move {
                let reply = answer(&service, from, header, question).await;
                let response = Response {
                    to: from,
                    call,
                    reply,
                    arrival,
                    term: service.leadership().map(|it| it.term),
                    knows_time: service.knows_time(),
                };
                send_result(&answers, TaskResult::Response(Box::new(response)));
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

    /// Returns the term in which this member believes that it leads.
    pub(crate) fn led_term(&self, context: &Context) -> Option<Term> {
        set_clocks(context, &self.host);
        self.host.running.as_ref()?;
        Some(self.life.as_ref()?.service.leadership()?.term)
    }

    pub(crate) fn routes(&self) -> Vec<Region> {
        self.state.read().routes().regions().cloned().collect()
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

fn name_of(member: StoreId) -> String {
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
        self.end();
        self.shortage = shortage();
        self.state = SharedState::default();
        let known = self.open_directory()?;
        let (listed, directory) = (self.initial_cluster.clone(), self.host.directory());
        // A real founder's identity has the fingerprint of its list. Here all processes have one cluster id.
        let identity = directory.identity().map(|it| Identity {
            cluster_id: listed
                .as_ref()
                .map_or(it.cluster_id, InitialCluster::fingerprint),
            ..it
        });
        let mode = choose_start(
            listed,
            &self.name,
            &address_of(&self.name),
            identity,
            known.joined(),
            directory.path(),
        );
        let cluster = match mode.map_err(HostError::Refused)? {
            StartMode::Resume(cluster) => cluster,
            StartMode::Discover(listed) => {
                self.begin_search(context, listed);
                return Ok(());
            }
            StartMode::Join => unreachable!("a newcomer joins before it is a member"),
        };
        let state = self.state.clone();
        let factory = || -> Factory<_> {
            let state = state.clone();
            Box::new(move |_| ObservedMachine(Machine::new(state.clone())))
        };
        self.host.start(context, factory)?;
        self.begin_core(context, cluster, Arc::new(known))?;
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
        (self.life, self.search) = (None, None);
    }
}
