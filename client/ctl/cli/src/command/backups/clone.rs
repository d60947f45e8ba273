//! `clone`: manages clones, which are clusters run by child processes of this cluster's processes.

use std::time::Duration;

use futures::future::join_all;
use serde::Serialize;
use serde_json::json;
use tinykv_backup::{Cluster, ClusterSnapshot, random_id};
use tinykv_client::placement::Link;
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::output;
use tinykv_proto::backup::clones_client::ClonesClient;
use tinykv_proto::backup::{CloneAction, CloneProcess, ManageRequest};
use tokio::time::{Instant, sleep, timeout};

use crate::processes::{self, Process};
use crate::status::{fetch_overview, overview_with_regions};

/// Timeout for a process to create its child, and for the clone to become ready.
const START_TIMEOUT: Duration = Duration::from_mins(1);

/// Time for which a starting clone waits for a parent to list its children.
const EXIT_CHECK_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, clap::Subcommand)]
pub(crate) enum CloneCommand {
    /// Create and start a clone with a snapshot of all keys and one replica per region
    Create {
        /// Name of the clone: letters, digits, - and _
        name: String,
        /// Offset to add to this cluster's ports [default: any free ports]
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
        port_offset: Option<u16>,
    },
    /// List the processes of all clones
    List,
    /// Start the stopped processes of a clone
    Start {
        /// Name of the clone
        name: String,
    },
    /// Stop a clone and keep its data
    Stop {
        /// Name of the clone
        name: String,
    },
    /// Stop a clone and remove its data
    Delete {
        /// Name of the clone
        name: String,
        /// Confirm the removal
        #[arg(long)]
        yes: bool,
    },
}

/// A process of a clone.
#[derive(Debug, Serialize)]
struct Child {
    name: String,
    parent: String,
    address: String,
    redis: String,
    process: Option<u32>,
    log: String,
    #[serde(skip)]
    host: Process,
}

impl CloneCommand {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let parents = processes::list_all(
            &fetch_overview(&global.link()).await?,
            &global.credentials,
            START_TIMEOUT,
        );
        let (mut children, silent) = list(&parents).await?;
        let (name, action) = match self {
            CloneCommand::List => {
                output::list(
                    global.output(),
                    &children,
                    &["clone", "beside", "address", "redis", "process"],
                    |it| {
                        let process = it.process.map_or("stopped".to_owned(), |id| id.to_string());
                        vec![
                            it.name.clone(),
                            it.parent.clone(),
                            it.address.clone(),
                            it.redis.clone(),
                            process,
                        ]
                    },
                );
                return check_all_answered(&silent, "their clones are not listed");
            }
            CloneCommand::Create { name, .. } if children.iter().any(|it| it.name == name) => {
                return Err(Failure::Refused(format!(
                    "clone `{name}` already exists: give another name, or remove it with `clone \
                     delete`"
                )));
            }
            CloneCommand::Create { name, port_offset } => {
                return create(&name, port_offset, &parents, global).await;
            }
            CloneCommand::Delete { name, yes: false } => {
                return Err(Failure::Refused(format!(
                    "this removes all data of clone `{name}`: confirm it with --yes"
                )));
            }
            CloneCommand::Delete { name, .. } => (name, CloneAction::Delete),
            CloneCommand::Start { name } => (name, CloneAction::Start),
            CloneCommand::Stop { name } => (name, CloneAction::Stop),
        };
        children.retain(|child| child.name == name);
        if children.is_empty() {
            check_all_answered(&silent, &format!("only they can have a clone `{name}`"))?;
        }
        let first = children.first().ok_or_else(|| {
            Failure::Refused(format!("there is no clone `{name}`: see `clone list`"))
        })?;
        manage_all(children.iter().map(|it| &it.host), &request(action, &name)).await?;
        let state = match action {
            CloneAction::Start => {
                return await_ready(&name, &first.address, &parents, global).await;
            }
            CloneAction::Stop => "stopped",
            _ => "removed",
        };
        let effect =
            format!("clone {name} is {state} except there: repeat the command when they are back");
        check_all_answered(&silent, &effect)?;
        global.show(
            &json!({"name": name, "state": state}),
            &format!("clone {name} is {state}"),
        );
        Ok(())
    }
}

async fn create(
    name: &str,
    port_offset: Option<u16>,
    parents: &[Process],
    global: &Global,
) -> Result<(), Failure> {
    let cluster = Cluster::new(global.link());
    let moment = ClusterSnapshot::capture(&cluster, 0).await?;
    let start = async {
        let port_offset = port_offset.unwrap_or(0).into();
        let mut request = ManageRequest {
            cluster_id: random_id(),
            port_offset,
            moment: moment.id,
            ..request(CloneAction::Create, name)
        };
        // Look up the placement leader after the capture: its state then covers every id and
        // timestamp in the captured data.
        let members = processes::list_all(
            &fetch_overview(cluster.link()).await?,
            &global.credentials,
            START_TIMEOUT,
        );
        let started = manage_all(members.iter().filter(|it| it.leads_placement), &request).await?;
        request.placement = started
            .into_iter()
            .find(|it| it.name == name)
            .ok_or(Failure::Unreachable(
                "the placement driver has no leader".to_owned(),
            ))?
            .address;
        manage_all(
            members
                .iter()
                .filter(|it| it.store.is_some_and(|id| moment.stores.contains(&id))),
            &request,
        )
        .await?;
        Ok::<_, Failure>(request.placement)
    };
    let started = start.await;
    moment.release(&cluster).await;
    if started.is_err() {
        let _listed_otherwise =
            manage_all(parents.iter(), &request(CloneAction::Delete, name)).await;
    }
    await_ready(name, &started?, parents, global).await
}

async fn await_ready(
    name: &str,
    address: &str,
    parents: &[Process],
    global: &Global,
) -> Result<(), Failure> {
    let (link, begun) = (
        Link::new_with(
            &[address],
            global.call_timeout(),
            global.credentials.clone(),
        ),
        Instant::now(),
    );
    loop {
        let state = match overview_with_regions(&link).await {
            Ok(clone) if clone.is_started && clone.has_all_keys() => {
                let outcome = json!({"name": name, "state": "running", "cluster_id": clone.cluster_id, "placement": address});
                global.show(
                    &outcome,
                    &format!(
                        "clone {name} runs; use it with: tinykv-ctl -u {address}{} status",
                        global.identity_flags
                    ),
                );
                return Ok(());
            }
            Ok(clone) => clone.one_line(),
            Err(failure) => failure.to_string(),
        };
        if let Some((parent, child)) = find_exited(name, parents).await {
            return Err(Failure::Refused(format!(
                "the process of clone {name} beside {} has exited: see {} there",
                parent.name, child.log
            )));
        }
        if begun.elapsed() > START_TIMEOUT {
            return Err(Failure::Unreachable(format!(
                "clone {name} is not ready ({state}): `clone list -o json` names its logs"
            )));
        }
        sleep(Duration::from_millis(50)).await;
    }
}

/// Returns a process of a clone that is not running, and its parent. Slow parents are passed over.
async fn find_exited<'a>(
    name: &str,
    parents: &'a [Process],
) -> Option<(&'a Process, CloneProcess)> {
    let request = &request(CloneAction::List, "");
    let find = |parent| async move {
        let children = timeout(EXIT_CHECK_TIMEOUT, manage(parent, request)).await;
        let mut children = children.ok()?.ok()?.into_iter();
        let child = children.find(|it| it.name == name && it.process_id == 0)?;
        Some((parent, child))
    };
    let found = join_all(parents.iter().map(find)).await;
    found.into_iter().flatten().next()
}

/// Lists the processes of all clones, sorted by clone name, with the placement driver first in each
/// clone. Also returns the names of the parents that did not answer.
async fn list(parents: &[Process]) -> Result<(Vec<Child>, Vec<String>), Failure> {
    let mut silent = Vec::new();
    let (mut children, request) = (Vec::new(), request(CloneAction::List, ""));
    for (host, answer) in parents
        .iter()
        .zip(join_all(parents.iter().map(|it| manage(it, &request))).await)
    {
        match answer {
            Err(Failure::Unreachable(sentence)) => {
                output::print_note(&format!("{sentence}, and is left out"));
                silent.push(host.name.clone());
            }
            answer => children.extend(answer?.into_iter().map(|it| Child {
                name: it.name,
                parent: host.name.clone(),
                address: it.address,
                redis: it.redis_address,
                process: (it.process_id > 0).then_some(it.process_id),
                log: it.log,
                host: host.clone(),
            })),
        }
    }
    children.sort_by(|one, other| one.name.cmp(&other.name));
    Ok((children, silent))
}

/// Fails if a result is partial because of the `silent` parents.
fn check_all_answered(silent: &[String], effect: &str) -> Result<(), Failure> {
    if silent.is_empty() {
        return Ok(());
    }
    Err(Failure::Unreachable(format!(
        "some processes did not answer ({}), so {effect}",
        silent.join(", ")
    )))
}

fn request(action: CloneAction, name: &str) -> ManageRequest {
    ManageRequest {
        action: action.into(),
        name: name.to_owned(),
        ..ManageRequest::default()
    }
}

async fn manage_all(
    parents: impl Iterator<Item = &Process>,
    request: &ManageRequest,
) -> Result<Vec<CloneProcess>, Failure> {
    let answers = join_all(parents.map(|parent| manage(parent, request))).await;
    Ok(answers.into_iter().collect::<Result<Vec<_>, _>>()?.concat())
}

async fn manage(parent: &Process, request: &ManageRequest) -> Result<Vec<CloneProcess>, Failure> {
    let answer = ClonesClient::new(parent.channel.clone())
        .manage(request.clone())
        .await;
    Ok(parent.unpack_response(answer)?.processes)
}
