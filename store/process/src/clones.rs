//! Clone processes, which a store or a placement member runs as its children.
//!
//! `clones/NAME` in the parent's data directory holds `data` (the child's data directory), `log`
//! and `FLAGS` (the child's addresses). `FLAGS` is written last, and a directory without it is
//! never started. A child uses its parent's certificates, follows the removals in its parent's
//! policy, and exits when the parent does.

mod child;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tinykv_env::OsEnv;
use tinykv_proto::backup::clones_server::{self, ClonesServer};
use tinykv_proto::backup::{CloneAction, CloneProcess, ManageRequest, ManageResponse};
use tokio::process::Child;
use tokio::sync::Mutex;
use tonic::{Request, Response, Status};

use crate::failure::Failure;
use crate::identity::create_durably;
use crate::security::{ChangeKind, SecurityArgs, Session};
use child::Flags;

/// Maximum number of clones per process.
const CLONES_MAX: usize = 8;

/// A function that populates a child's data directory, given the child's advertised address. It may
/// block on disk I/O.
pub type Seed = Box<dyn Fn(&ManageRequest, &Path, &str) -> Result<(), Failure> + Send + Sync>;

/// The process that is cloned.
pub struct Parent {
    /// The parent's data directory.
    pub data_dir: PathBuf,
    /// The parent's listen address.
    pub addr: SocketAddr,
    /// The parent's advertised address.
    pub advertised: String,
    /// The address on which the parent serves Redis clients.
    pub resp_addr: Option<SocketAddr>,
    /// The parent's security settings, including its certificates.
    pub security: SecurityArgs,
    /// The file with the keys of a store's backups.
    pub backup_key_file: Option<PathBuf>,
    /// The parent's memory budget, in bytes. A child gets a quarter of it.
    pub memory: u64,
    /// See [`Seed`].
    pub seed: Seed,
}

/// The `tinykv.backup.Clones` service.
pub struct Clones {
    parent: Arc<Parent>,
    /// The running children, by name. The lock is held for a whole call, which serialises calls.
    children: Mutex<BTreeMap<String, Child>>,
}

#[tonic::async_trait]
impl clones_server::Clones for Clones {
    async fn manage(
        &self,
        mut request: Request<ManageRequest>,
    ) -> Result<Response<ManageResponse>, Status> {
        let (session, request) = (
            request.extensions_mut().remove::<Session>(),
            request.into_inner(),
        );
        let mut children = self.children.lock().await;
        children.retain(|_, child| matches!(child.try_wait(), Ok(None)));
        if request.action() != CloneAction::List {
            let verb = request.action().as_str_name().to_lowercase();
            let action = format!("{verb} clone {}", request.name);
            let entry = session.map(|it| it.begin_change(ChangeKind::Administrative, action));
            let error = self
                .change(request, &mut children)
                .await
                .err()
                .map(|it| it.to_string());
            if let Some(entry) = entry {
                entry.end(error.as_deref());
            }
            error.map_or(Ok(()), |error| Err(Status::failed_precondition(error)))?;
        }
        let mut processes = self
            .run_blocking(|parent| Ok(parent.list()))
            .await
            .unwrap_or_default();
        for process in &mut processes {
            process.process_id = children.get(&process.name).and_then(Child::id).unwrap_or(0);
        }
        Ok(Response::new(ManageResponse { processes }))
    }
}

impl Clones {
    /// Creates the gRPC service for a parent process.
    pub fn server(parent: Parent) -> ClonesServer<Clones> {
        ClonesServer::new(Clones {
            parent: Arc::new(parent),
            children: Mutex::default(),
        })
    }

    async fn change(
        &self,
        request: ManageRequest,
        children: &mut BTreeMap<String, Child>,
    ) -> Result<(), Failure> {
        let (name, action) = (request.name.clone(), request.action());
        let dir = self.parent.dir_of(&name)?;
        if action == CloneAction::Create {
            self.run_blocking(move |parent| parent.create(&request))
                .await?;
        }
        match action {
            CloneAction::Create | CloneAction::Start if !children.contains_key(&name) => {
                children.insert(name, child::start(&self.parent, &dir)?);
            }
            CloneAction::Stop | CloneAction::Delete => {
                if let Some(mut child) = children.remove(&name) {
                    // Killing is safe: every write that the child has acknowledged is durable.
                    child.kill().await.map_err(Failure::other)?;
                }
            }
            _ => {}
        }
        if action == CloneAction::Delete {
            self.run_blocking(move |_| child::remove(&dir).map_err(Failure::storage))
                .await?;
        }
        Ok(())
    }

    async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Parent) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Failure> {
        let parent = Arc::clone(&self.parent);
        tokio::task::spawn_blocking(move || work(&parent))
            .await
            .map_err(Failure::other)?
    }
}

impl Parent {
    fn dir_of(&self, name: &str) -> Result<PathBuf, Failure> {
        let is_plain = name
            .bytes()
            .all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it));
        if is_plain && (1..=64).contains(&name.len()) {
            Ok(self.data_dir.join("clones").join(name))
        } else {
            Err(Failure::configuration(
                "the name of a clone must have 1 to 64 letters, digits, `-` and `_`",
            ))
        }
    }

    fn list(&self) -> Vec<CloneProcess> {
        let entries = self
            .data_dir
            .join("clones")
            .read_dir()
            .into_iter()
            .flatten()
            .flatten();
        let describe = |entry: std::fs::DirEntry| {
            let flags = Flags::load(&entry.path()).unwrap_or_default();
            CloneProcess {
                name: entry.file_name().to_string_lossy().into_owned(),
                address: flags.get("advertise-addr"),
                redis_address: flags.get("resp-addr"),
                process_id: 0,
                log: entry.path().join("log").display().to_string(),
            }
        };
        entries.map(describe).collect()
    }

    fn create(&self, request: &ManageRequest) -> Result<(), Failure> {
        let dir = self.dir_of(&request.name)?;
        if dir.exists() || request.cluster_id == 0 {
            return Err(Failure::configuration(
                "a clone needs a name and a cluster id of its own",
            ));
        }
        if self.list().len() >= CLONES_MAX {
            return Err(Failure::configuration(format!(
                "there are {CLONES_MAX} clones: remove one with `clone delete`"
            )));
        }
        let (env, data) = (OsEnv::shared(), dir.join("data"));
        let (flags, _reserved) = Flags::choose(self, request)?;
        create_durably(env.as_ref(), &data).map_err(Failure::storage)?;
        (self.seed)(request, &data, &flags.get("advertise-addr"))?;
        flags.save(&dir)
    }
}
