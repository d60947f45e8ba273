//! Dispatches incoming requests to placement's production services.

use std::collections::BTreeMap;

use tinykv_placement::core::Service;
use tinykv_proto::pdpb::pd_server::Pd;
use tinykv_proto::placement::members_server::Members;
use tinykv_proto::placement::placement_server::Placement;
use tinykv_proto::{KEY_VIEW_METADATA, KEY_VIEW_RAW, pdpb};
use tinykv_replica::StoreId;
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Code, Request, Status};

use super::super::event::Caller;
use super::member::{TaskResult, send_result};
use super::{Question, Reply};

type Heartbeat = Result<pdpb::RegionHeartbeatRequest, Status>;

/// The open heartbeat stream of each store, with the process lifetime that opened it.
#[derive(Default)]
pub(super) struct Streams {
    open: BTreeMap<StoreId, (u64, mpsc::UnboundedSender<Heartbeat>)>,
}

impl Streams {
    /// Forwards a heartbeat to its store's stream. If that opens a new stream, returns the task
    /// that sends the stream's responses.
    pub(super) fn send(
        &mut self,
        from: Caller,
        request: pdpb::RegionHeartbeatRequest,
        header: pdpb::RequestHeader,
        service: Service,
        answers: mpsc::UnboundedSender<TaskResult>,
    ) -> Option<impl Future<Output = ()> + Send + use<>> {
        let Caller::Store { id, life } = from else {
            return None;
        };
        let header = Some(header);
        let heartbeat = Ok(pdpb::RegionHeartbeatRequest { header, ..request });
        let known = self.open.get(&id).filter(|(of, _)| *of == life);
        let unsent = match known {
            Some((_, stream)) => match stream.send(heartbeat) {
                Ok(()) => return None,
                Err(unsent) => unsent.0,
            },
            None => heartbeat,
        };
        let (stream, heartbeats) = mpsc::unbounded_channel();
        let _receiver_is_here = stream.send(unsent);
        self.open.insert(id, (life, stream));
        Some(async move {
            let heartbeats = Box::pin(UnboundedReceiverStream::new(heartbeats));
            if let Ok(mut orders) = service.heartbeat_stream(heartbeats).await {
                while let Some(Ok(order)) = orders.next().await {
                    send_result(
                        &answers,
                        TaskResult::Reply(from, 0, Box::new(Reply::Order(order))),
                    );
                }
            }
            send_result(
                &answers,
                TaskResult::Reply(from, 0, Box::new(Reply::failed(false))),
            );
        })
    }

    /// Closes a store's stream after its connection broke.
    pub(super) fn end(&mut self, store: StoreId) {
        self.open.remove(&store);
    }
}

/// Calls the service and returns its response.
pub(super) async fn answer(
    service: &Service,
    from: Caller,
    header: pdpb::RequestHeader,
    question: Question,
) -> Reply {
    let was_locating = matches!(question, Question::Locate(_));
    let answered = match &from {
        Caller::Store { .. } | Caller::Client(_) => {
            serve_request(service, from, Some(header), question).await
        }
        _ => answer_admin(service, question).await,
    };
    match answered {
        Ok(reply) => reply,
        Err(status) if status.code() == Code::Unavailable || was_locating => {
            Reply::failed(was_locating)
        }
        Err(_) => Reply::Done,
    }
}

/// Calls a method of the service and unwraps the response.
macro_rules! call {
    ($service:ident.$method:ident($request:expr)) => {
        $service.$method(Request::new($request)).await?.into_inner()
    };
}

/// Serves a request from a store or client.
async fn serve_request(
    service: &Service,
    from: Caller,
    header: Option<pdpb::RequestHeader>,
    question: Question,
) -> Result<Reply, Status> {
    /// Adds the sender's header to a request.
    macro_rules! said {
        ($request:expr) => {{
            let mut request = $request;
            request.header = header;
            request
        }};
    }
    Ok(match question {
        Question::PutStore(it) => Reply::StorePut(call!(service.put_store(said!(it)))),
        Question::StoreHeartbeat(it) => {
            let it = *it;
            Reply::StoreHeartbeat(call!(service.store_heartbeat(said!(it))))
        }
        Question::LockWaits(it) => Reply::Deadlocks(call!(service.report_lock_waits(said!(it)))),
        Question::Archive(it) => Reply::Archive(Box::new(call!(service.archive_record(*it)))),
        Question::SplitIds(it) => Reply::SplitIds(call!(service.ask_batch_split(said!(it)))),
        Question::FreshId(it) => Reply::FreshId(call!(service.alloc_id(said!(it)))),
        Question::Split(it) => {
            call!(service.report_batch_split(said!(it)));
            Reply::Done
        }
        Question::Locate(it) => {
            let mut request = Request::new(said!(it));
            if let Caller::Client(_) = from {
                let raw = KEY_VIEW_RAW.parse().expect("it is ASCII");
                request.metadata_mut().insert(KEY_VIEW_METADATA, raw);
            }
            Reply::Region(service.get_region(request).await?.into_inner())
        }
        Question::Region(it) => Reply::Region(call!(service.get_region_by_id(said!(it)))),
        Question::Timestamps(it) => {
            Reply::Timestamps(service.allocate_timestamps(&said!(it)).await?)
        }
        Question::Members(it) => {
            let response = Pd::get_members(service, Request::new(it)).await?;
            Reply::Members(response.into_inner())
        }
        other => unreachable!("no store or client asks {other:?}"),
    })
}

/// Serves a request from an administrator or another member.
async fn answer_admin(service: &Service, question: Question) -> Result<Reply, Status> {
    match question {
        Question::Command(command) => return Ok(Reply::Command(service.execute(&command).await?)),
        Question::ChangeMembers(it) => {
            return Ok(Reply::MembersChanged(call!(service.change_members(it))));
        }
        Question::Join(it) => return Ok(Reply::Joined(call!(service.join(it)))),
        Question::Register(it) => return Ok(Reply::Registered(call!(service.register(it)))),
        Question::Greet(it) => {
            let response = service.greet(Request::new(it)).await;
            return Ok(response.map_or_else(
                |it| Reply::NotGreeted(it.code()),
                |it| Reply::Greeted(it.into_inner()),
            ));
        }
        Question::Members(it) => return Ok(Reply::Members(call!(service.get_members(it)))),
        Question::GiveUp(it) => return Ok(Reply::GivenUp(call!(service.give_up(it)))),
        Question::Configure(it) => drop(call!(service.configure(it))),
        Question::ChangeRule(it) => drop(call!(service.change_rule(it))),
        Question::Operate(it) => drop(call!(service.add_operator(it))),
        Question::Drain(it) => drop(call!(service.drain(it))),
        Question::EvictLeaders(it) => drop(call!(service.evict_leaders(it))),
        Question::Scatter(it) => drop(call!(service.scatter(it))),
        other => unreachable!("no operator or member asks {other:?}"),
    }
    Ok(Reply::Done)
}
