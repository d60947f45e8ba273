//! The simulated platform under a member's core. The simulator updates its clocks before
//! polling the core, and collects its syscalls afterwards.

use std::sync::Arc;
use std::time::Duration;

use tinykv_env::{Env, SimEnv};
use tinykv_node::regions::directory::Directory;
use tinykv_placement::core::{Platform, PlatformFuture};
use tinykv_placement::machine::Machine;
use tinykv_placement::readiness::SupportedVersions;
use tinykv_placement::state::Reply as Applied;
use tinykv_process::identity::StartHistory;
use tinykv_process::version::CLUSTER_VERSION_MAX;
use tinykv_proto::pdpb::StateMark;
use tinykv_proto::placement::{
    GreetRequest, GreetResponse, JoinRequest, JoinResponse, RegisterRequest, RegisterResponse,
};
use tinykv_raft::{PeerId, Term};
use tinykv_replica::{
    AdminAction, AdminRequest, BirthParams, Command, Event, GroupStatus, Outcome, Proposal,
    ReadRequest, StoreId,
};
use tokio::sync::{oneshot, watch};
use tonic::Status;

use super::super::identities::Identities;
use super::super::observed_machine::ObservedMachine;
use super::super::runtime::{Syscall, Syscalls};
use super::{GROUP, Question, Reply};

/// The simulator's implementation of placement's `Platform`.
pub(super) struct SimPlatform {
    pub(super) directory: Arc<Directory>,
    pub(super) starts: StartHistory,
    pub(super) env: SimEnv,
    pub(super) identities: Identities,
    pub(super) syscalls: Arc<Syscalls<ObservedMachine<Machine>>>,
}

impl SimPlatform {
    fn call<T: Send + 'static>(
        &self,
        member: PeerId,
        question: Question,
        read: fn(Reply) -> Option<T>,
    ) -> PlatformFuture<'static, Result<T, Status>> {
        let (done, answer) = oneshot::channel();
        let member = StoreId(member.0);
        self.syscalls.push(Syscall::Call(member, question, done));
        Box::pin(async move {
            let answer = answer.await.ok().and_then(read);
            answer.ok_or_else(|| Status::unavailable("the member says no"))
        })
    }
}

impl Platform for SimPlatform {
    fn env(&self) -> &dyn Env {
        &self.env
    }

    fn sleep(&self, time: Duration) -> PlatformFuture<'_, ()> {
        self.syscalls.sleep(time)
    }

    fn directory(&self) -> &Directory {
        &self.directory
    }

    fn send_questions(&self) {
        self.syscalls.push(Syscall::SendQuestions);
    }

    fn read_index(&self, deadline: Duration) -> PlatformFuture<'_, Outcome<Applied>> {
        self.syscalls.request(move |waiter| {
            Event::Read(ReadRequest {
                group: GROUP,
                peer: None,
                epoch: None,
                deadline,
                waiter,
            })
        })
    }

    fn watch_peer(&self) -> watch::Receiver<()> {
        self.directory.subscribe_changes()
    }

    fn status(&self) -> PlatformFuture<'_, Option<GroupStatus>> {
        self.syscalls.inspect(|shard| shard.status(GROUP))
    }

    fn create(&self, birth: BirthParams) {
        self.syscalls.push(Syscall::Post(Event::Create(birth)));
    }

    fn propose(
        &self,
        command: Command,
        term: Option<Term>,
        deadline: Duration,
    ) -> PlatformFuture<'_, Outcome<Applied>> {
        let event = move |waiter| {
            Event::Propose(Proposal {
                group: GROUP,
                peer: None,
                term,
                command,
                deadline,
                answer_by: deadline,
                waiter,
            })
        };
        self.syscalls.request(event)
    }

    fn propose_admin(
        &self,
        action: AdminAction,
        deadline: Duration,
    ) -> PlatformFuture<'_, Outcome<Applied>> {
        let event = move |waiter| {
            Event::Admin(AdminRequest {
                group: GROUP,
                action,
                deadline,
                waiter: Some(waiter),
            })
        };
        self.syscalls.request(event)
    }

    fn starts(&self) -> StartHistory {
        self.starts.clone()
    }

    fn confirm_start(&self) -> PlatformFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }

    fn prepare_for(&self, _wanted: u32) -> PlatformFuture<'_, SupportedVersions> {
        let knowledge = SupportedVersions::from_proto(CLUSTER_VERSION_MAX, CLUSTER_VERSION_MAX);
        Box::pin(std::future::ready(knowledge))
    }

    fn store_mark(
        &self,
        _cluster: u64,
        store: StoreId,
        _address: &str,
    ) -> PlatformFuture<'static, Result<StateMark, Status>> {
        Box::pin(std::future::ready(Ok(self.identities.mark(store))))
    }

    fn greet(
        &self,
        member: PeerId,
        _url: &str,
        request: GreetRequest,
    ) -> PlatformFuture<'static, Result<GreetResponse, Status>> {
        self.call(member, Question::Greet(request), |reply| match reply {
            Reply::Greeted(answer) => Some(answer),
            _ => None,
        })
    }

    fn join(
        &self,
        member: PeerId,
        _url: &str,
        request: JoinRequest,
    ) -> PlatformFuture<'static, Result<JoinResponse, Status>> {
        self.call(member, Question::Join(request), |reply| match reply {
            Reply::Joined(answer) => Some(answer),
            _ => None,
        })
    }

    fn register(
        &self,
        member: PeerId,
        _url: &str,
        request: RegisterRequest,
    ) -> PlatformFuture<'static, Result<RegisterResponse, Status>> {
        self.call(member, Question::Register(request), |reply| match reply {
            Reply::Registered(answer) => Some(answer),
            _ => None,
        })
    }
}
