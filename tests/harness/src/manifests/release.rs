//! The release `kv` of the chart in the namespace `test`. Its StatefulSets are scaled and updated in the
//! order of Kubernetes' controller, and each new pod gets a new IP address.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;
use tokio::sync::watch;

use super::container::{Container, Image};
use super::{DEPLOY, Outcome, list, parse_yaml, text, until};
use crate::network::{Host, Network};
use crate::tool::run;
use crate::{Node, Site, http};

/// A release and its running pods.
pub(super) struct Release<'a> {
    image: &'a Image,
    network: &'a mut Network,
    /// The argument of `--set`, which grows with each upgrade.
    values: String,
    /// The rendered objects.
    objects: Value,
    pods: BTreeMap<Node, Pod<'a>>,
    /// The addresses behind the Service for Redis clients.
    pub(super) endpoints: watch::Sender<BTreeMap<Node, String>>,
}

struct Pod<'a> {
    /// The pod's full name in the name server.
    host: String,
    template: Value,
    container: Container<'a>,
}

impl<'a> Release<'a> {
    pub(super) fn new(image: &'a Image, network: &'a mut Network) -> Release<'a> {
        Release {
            image,
            network,
            // No API server runs on this network. `.ci/try_chart` tests the other source.
            values: "store.zoneFrom=pod".to_owned(),
            objects: Value::Null,
            pods: BTreeMap::new(),
            endpoints: watch::Sender::default(),
        }
    }

    /// Installs or upgrades the release with further values, and waits until all pods are ready.
    pub(super) async fn apply(&mut self, values: &str) -> Outcome {
        self.values = format!("{},{values}", self.values);
        let (chart, config) = (
            format!("{DEPLOY}/helm/tinykv"),
            tempfile::NamedTempFile::new()?,
        );
        let config = format!("--kubeconfig={}", config.path().display());
        self.objects = parse_yaml(&run(
            "helm",
            &[
                "template",
                "kv",
                &chart,
                &config,
                "--namespace=test",
                "--set",
                &self.values,
            ],
        )?)?;
        let mut wanted = Vec::new();
        for role in [Node::Placement, Node::Store] {
            wanted
                .extend((0..number(&self.stateful_set(role(0))?["replicas"])? as usize).map(role));
        }
        self.endpoints
            .send_modify(|it| it.retain(|node, _| wanted.contains(node)));
        self.pods.retain(|node, _| wanted.contains(node));
        for &node in &wanted {
            if !self.pods.contains_key(&node) {
                self.create(node)?;
                if self.stateful_set(node)?["podManagementPolicy"] != "Parallel" {
                    self.until_ready(node).await?;
                }
            }
        }
        for &node in wanted.iter().rev() {
            if self.pods[&node].template != self.stateful_set(node)?["template"] {
                self.delete(node).await?;
                self.create(node)?;
            }
            self.until_ready(node).await?;
        }
        Ok(())
    }

    /// Deletes a pod and its volume, and waits until the next pod is ready.
    pub(super) async fn replace_volume(&mut self, node: Node) -> Outcome {
        self.delete(node).await?;
        std::fs::remove_dir_all(self.image.dir().join(format!("data-{}", pod_name(node))))?;
        self.create(node)?;
        self.until_ready(node).await
    }

    pub(super) fn container(&self, node: Node) -> &Container<'a> {
        &self.pods[&node].container
    }

    /// Returns the address that a pod advertises.
    pub(super) fn address(&self, node: Node) -> Outcome<String> {
        self.pods[&node].address(&"main".into())
    }

    fn create(&mut self, node: Node) -> Outcome {
        let set = self.stateful_set(node)?.clone();
        let (service_name, template) = (text(&set["serviceName"]), &set["template"]);
        let service = self.spec("Service", service_name)?;
        let is_published =
            service["clusterIP"] == "None" && service["publishNotReadyAddresses"] == true;
        if !is_published || !selects(service, template) {
            return Err(format!("{node:?} has no name before it is ready").into());
        }
        let host = format!("{}.{service_name}.test.svc.cluster.local", pod_name(node));
        let site = self.network.publish(Host::Own(node), &host)?;
        let pod = &template["spec"];
        for init in list(&pod["initContainers"]) {
            self.prepare(node, &site, pod, init)?.exec(command(init))?;
        }
        let mut container = self.prepare(node, &site, pod, &pod["containers"][0])?;
        container.start(command(&pod["containers"][0]))?;
        self.pods.insert(
            node,
            Pod {
                host,
                template: template.clone(),
                container,
            },
        );
        Ok(())
    }

    /// Gives a container of a pod its user, variables and volumes.
    fn prepare(
        &self,
        node: Node,
        site: &Site,
        pod: &Value,
        spec: &Value,
    ) -> Outcome<Container<'a>> {
        let (name, security) = (pod_name(node), &pod["securityContext"]);
        let user = number(&security["runAsUser"])?;
        let group = number(&security["fsGroup"])?;
        let mut container = Container::new(self.image, &name, site.clone(), user, group);
        for variable in list(&spec["env"]) {
            let value = match text(&variable["valueFrom"]["fieldRef"]["fieldPath"]) {
                "" => text(&variable["value"]).to_owned(),
                "metadata.name" => name.clone(),
                "spec.nodeName" => format!("node-{}", set_and_ordinal(node).1),
                "metadata.labels['topology.kubernetes.io/zone']" => {
                    format!("z{}", Host::Own(node).zone())
                }
                other => return Err(format!("the field {other} is not supported").into()),
            };
            container.set_variable(text(&variable["name"]), &value);
        }
        for mount in list(&spec["volumeMounts"]) {
            let (volume, path) = (text(&mount["name"]), text(&mount["mountPath"]));
            let source = list(&pod["volumes"]).find(|it| it["name"] == volume);
            match source.and_then(|it| it.get("secret")) {
                Some(secret) => container.mount_secret(
                    text(&secret["secretName"]),
                    path,
                    number(&secret["defaultMode"])?,
                )?,
                None => container.mount(&format!("{volume}-{name}"), path)?,
            }
        }
        Ok(container)
    }

    async fn delete(&mut self, node: Node) -> Outcome {
        self.endpoints.send_modify(|it| drop(it.remove(&node)));
        let mut pod = self.pods.remove(&node).ok_or("there is no such pod")?;
        let grace = number(&pod.template["spec"]["terminationGracePeriodSeconds"])?;
        match pod
            .container
            .stop(Duration::from_secs(grace.into()))
            .await?
        {
            Some(0) => Ok(()),
            code => Err(format!("{node:?} ended with {code:?}:\n{}", pod.container.log()).into()),
        }
    }

    /// Waits for a pod's probes, and then adds it to the Service for Redis clients if that selects it.
    async fn until_ready(&self, node: Node) -> Outcome {
        let pod = &self.pods[&node];
        for probe in ["livenessProbe", "readinessProbe"] {
            let request = &pod.template["spec"]["containers"][0][probe]["httpGet"];
            let address = pod.address(&request["port"])?;
            let passed = until(async || Ok(http::get(&address, text(&request["path"])).await?));
            passed
                .await
                .map_err(|error| format!("{error}\n{}", pod.container.log()))?;
        }
        let service = self.spec("Service", "kv-redis")?;
        if selects(service, &pod.template) {
            let address = pod.address(&service["ports"][0]["targetPort"])?;
            self.endpoints
                .send_modify(|it| drop(it.insert(node, address)));
        }
        Ok(())
    }

    fn stateful_set(&self, node: Node) -> Outcome<&Value> {
        self.spec("StatefulSet", set_and_ordinal(node).0)
    }

    fn spec(&self, kind: &str, name: &str) -> Outcome<&Value> {
        let found =
            list(&self.objects).find(|it| it["kind"] == kind && it["metadata"]["name"] == name);
        Ok(&found.ok_or(format!("the chart has no {kind} {name}"))?["spec"])
    }
}

impl Pod<'_> {
    /// Returns the address of a named port.
    fn address(&self, port: &Value) -> Outcome<String> {
        let found =
            list(&self.template["spec"]["containers"][0]["ports"]).find(|it| it["name"] == *port);
        let found = found.ok_or(format!("the pod has no port {port}"))?;
        Ok(format!("{}:{}", self.host, found["containerPort"]))
    }
}

pub(super) fn pod_name(node: Node) -> String {
    let (set, ordinal) = set_and_ordinal(node);
    format!("{set}-{ordinal}")
}

fn set_and_ordinal(node: Node) -> (&'static str, usize) {
    match node {
        Node::Placement(ordinal) => ("kv-placement", ordinal),
        Node::Store(ordinal) => ("kv-store", ordinal),
    }
}

fn selects(service: &Value, pod: &Value) -> bool {
    let selector = service["selector"].as_object();
    selector.is_some_and(|it| {
        it.iter()
            .all(|(key, value)| pod["metadata"]["labels"][key] == *value)
    })
}

fn command(container: &Value) -> impl Iterator<Item = &str> {
    list(&container["command"])
        .chain(list(&container["args"]))
        .map(text)
}

fn number(value: &Value) -> Outcome<u32> {
    Ok(serde_json::from_value(value.clone())?)
}
