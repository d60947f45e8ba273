//! Runs the Helm chart's pods and the compose file's services on the hosts of a [`Network`].
//!
//! Commands, variables, names, users and probes come from the manifests. `container` stands in for the
//! container engine, and `release` for the controllers and kubelets of Kubernetes.

mod container;
mod lifecycle;
mod release;

use std::path::Path;
use std::time::Duration;

use serde_json::Value;
use tokio::time::{Instant, interval};

use crate::network::{Host, Network};
use crate::tool::{find, run, run_with_input};
use crate::{Node, resp};
use container::{Container, Image};
use release::Release;

pub use lifecycle::{LifecycleReport, lifecycle};

/// The folder of the manifests.
const DEPLOY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy");
/// The variable that names a Python with PyYAML.
const PYTHON: &str = "TINYKV_TEST_PYTHON";
/// Timeout for an expected state.
const PATIENCE: Duration = Duration::from_mins(2);
/// Interval between checks for an expected state.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The result of a step.
pub type Outcome<T = ()> = Result<T, Box<dyn std::error::Error>>;

/// Returns the reason why this machine cannot run the manifests, or `None` if it can.
pub fn missing_requirement() -> Option<String> {
    match ["helm", "setpriv"]
        .into_iter()
        .find(|it| find(it).is_none())
    {
        Some(program) => Some(format!("`{program}` is not installed")),
        None => parse_yaml("")
            .err()
            .map(|_| format!("{PYTHON} names no Python with PyYAML")),
    }
}

/// Installs the chart with certificates from a Secret, and uses the cluster from its pods.
///
/// # Errors
/// A pod does not become ready, or a command fails.
pub async fn install_with_tls(binary: &Path, network: &mut Network) -> Outcome {
    let image = Image::new(binary)?;
    let secret = image.dir().join("certificates");
    let hosts = "*.kv-placement.test.svc.cluster.local,*.kv-store.test.svc.cluster.local";
    run(
        &binary.to_string_lossy(),
        &[
            "cert",
            "--dir",
            &secret.to_string_lossy(),
            "init",
            "--host",
            hosts,
        ],
    )?;
    for kind in ["crt", "key"] {
        std::fs::rename(
            secret.join(format!("process.{kind}")),
            secret.join(format!("tls.{kind}")),
        )?;
    }
    let mut release = Release::new(&image, network);
    release
        .apply("tls.secretName=certificates,placement.foundingDelaySeconds=0")
        .await?;
    check_commands(release.container(Node::Placement(0))).await?;
    let stores = until(async || release.container(Node::Store(0)).ctl("store list")).await?;
    if (0..3).all(|it| stores.contains(&format!("host=node-{it},zone=z{it}"))) {
        Ok(())
    } else {
        Err(format!("the stores lack their labels:\n{stores}").into())
    }
}

/// Starts the services of the compose file, and runs the commands that its comments suggest.
///
/// # Errors
/// The cluster does not become healthy, or a command fails.
pub async fn compose(binary: &Path, network: &mut Network) -> Outcome {
    let image = Image::new(binary)?;
    let file = parse_yaml(&std::fs::read_to_string(format!("{DEPLOY}/compose.yaml"))?)?;
    let services = file[0]["services"]
        .as_object()
        .ok_or("there are no services")?;
    let mut containers = std::collections::BTreeMap::new();
    for (index, (name, service)) in services.iter().enumerate() {
        if service["image"] != "tinykv" {
            continue;
        }
        let host_name = text(&service["container_name"]);
        let site = network.publish(Host::Own(Node::Store(index)), host_name)?;
        let mut container = Container::new(
            &image,
            name,
            site,
            container::IMAGE_USER,
            container::IMAGE_USER,
        );
        for volume in list(&service["volumes"]) {
            let (volume, path) = text(volume).split_once(':').ok_or("a volume has no path")?;
            container.mount(volume, path)?;
        }
        for (name, value) in service["environment"].as_object().into_iter().flatten() {
            container.set_variable(name, text(value));
        }
        container.start(list(&service["command"]).map(text))?;
        containers.insert(name.as_str(), container);
    }
    let first = &containers["placement-1"];
    until(async || match first.ctl("store list")? {
        stores if stores.matches(" up ").count() == 3 => Ok(()),
        stores => Err(stores.into()),
    })
    .await?;
    check_commands(first).await?;
    let (_, port) = text(&services["store-1"]["ports"][0])
        .rsplit_once(':')
        .ok_or("store-1 publishes no port")?;
    let address = format!("{}:{port}", text(&services["store-1"]["container_name"]));
    until(
        async || match resp::Connection::open(&address)?.call(&["GET", "greeting"])? {
            answer if answer == resp::Answer::bulk("hello") => Ok(()),
            answer => Err(format!("the Redis port answers {answer:?}").into()),
        },
    )
    .await
}

async fn check_commands(container: &Container<'_>) -> Outcome {
    for line in ["status", "put greeting hello", "get greeting"] {
        until(async || container.ctl(line)).await?;
    }
    Ok(())
}

/// Repeats a check until it passes. Returns its last error after the timeout.
async fn until<T>(mut check: impl AsyncFnMut() -> Outcome<T>) -> Outcome<T> {
    let (deadline, mut ticks) = (Instant::now() + PATIENCE, interval(POLL_INTERVAL));
    loop {
        ticks.tick().await;
        match check().await {
            Err(_) if Instant::now() < deadline => {}
            outcome => return outcome,
        }
    }
}

/// Returns the list of the documents in a YAML text.
fn parse_yaml(yaml: &str) -> Outcome<Value> {
    let script =
        "import json, sys, yaml; json.dump(list(yaml.safe_load_all(sys.stdin)), sys.stdout)";
    Ok(serde_json::from_str(&run_with_input(
        &std::env::var(PYTHON)?,
        &["-c", script],
        yaml,
    )?)?)
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
