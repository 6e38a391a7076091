//! The stored form of a manifest in events of format 1.
//!
//! Its shape never changes: the stored form has no names, only places. What it does not know is at its default. The
//! types that it shares with [`Manifest`] must not change either; one that has to gets a copy here first.

use crate::manifest::{
    Config, DeployPolicy, Health, HealthKind, Image, Manifest, Network, Port, Process, ProxyProtocol, Route,
    RouteMode, Secrets,
};
use crate::{ByteSize, DurationMs, HostName, MilliCpu, Name, SecretKey};
use serde::{Deserialize, Deserializer, Serialize, Serializer, ser};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Serialize, Deserialize)]
struct FirstManifest {
    schema: u32,
    app: Name,
    image: Image,
    processes: BTreeMap<Name, FirstProcess>,
    routes: Vec<FirstRoute>,
    /// Always empty.
    volumes: Vec<u8>,
    /// Those that are required.
    secrets: BTreeSet<SecretKey>,
    config: Config,
    deploy: FirstPolicy,
}

#[derive(Serialize, Deserialize)]
struct FirstProcess {
    command: Vec<String>,
    memory: ByteSize,
    cpu: MilliCpu,
    replicas: u32,
    ports: Vec<(Name, u16)>,
    health: Option<FirstHealth>,
    env: BTreeMap<String, String>,
    stop_grace: DurationMs,
}

#[derive(Serialize, Deserialize)]
struct FirstHealth {
    kind: HealthKind,
    port: Name,
    path: Option<String>,
    interval: DurationMs,
    timeout: DurationMs,
    grace: DurationMs,
}

#[derive(Serialize, Deserialize)]
struct FirstRoute {
    host: Option<HostName>,
    process: Name,
    port: Name,
    mode: RouteMode,
    listen: Option<u16>,
    proxy_protocol: ProxyProtocol,
}

#[derive(Serialize, Deserialize)]
struct FirstPolicy {
    deadline: DurationMs,
    attempts: u32,
}

/// Whether the first form can say all that this manifest says.
pub fn fits(manifest: &Manifest) -> bool {
    narrowed(manifest).is_some_and(|first| widened(first) == *manifest)
}

fn narrowed(manifest: &Manifest) -> Option<FirstManifest> {
    let route = |route: &Route| {
        Some(FirstRoute {
            host: route.host.as_ref().and_then(|host| host.exact()),
            process: route.process.clone()?,
            port: route.port.clone()?,
            mode: route.mode.filter(|mode| matches!(mode, RouteMode::Tls | RouteMode::Tcp))?,
            listen: route.listen,
            proxy_protocol: Some(route.proxy_protocol).filter(|version| *version != ProxyProtocol::V1)?,
        })
    };
    let health = |health: &Health| {
        Some(FirstHealth {
            kind: Some(health.kind).filter(|kind| matches!(kind, HealthKind::Tcp | HealthKind::Http))?,
            port: health.port.clone()?,
            path: health.path.clone(),
            interval: health.interval,
            timeout: health.timeout,
            grace: health.grace,
        })
    };
    let process = |(name, process): (&Name, &Process)| {
        let first = FirstProcess {
            command: process.command.clone(),
            memory: process.memory,
            cpu: process.cpu,
            replicas: process.replicas,
            ports: process.ports.iter().map(|port| (port.name.clone(), port.port)).collect(),
            health: match &process.health {
                Some(declared) => Some(health(declared)?),
                None => None,
            },
            env: process.env.clone(),
            stop_grace: process.stop_grace,
        };
        Some((name.clone(), first))
    };
    Some(FirstManifest {
        schema: manifest.schema,
        app: manifest.app.clone(),
        image: manifest.image.clone(),
        processes: manifest.processes.iter().map(process).collect::<Option<_>>()?,
        routes: manifest.routes.iter().map(route).collect::<Option<_>>()?,
        volumes: manifest.volumes.is_empty().then(Vec::new)?,
        secrets: manifest.secrets.required.clone(),
        config: manifest.config.clone(),
        deploy: FirstPolicy { deadline: manifest.deploy.deadline, attempts: manifest.deploy.attempts },
    })
}

fn widened(first: FirstManifest) -> Manifest {
    let health = |health: FirstHealth| Health {
        path: health.path,
        interval: health.interval,
        timeout: health.timeout,
        grace: health.grace,
        ..Health::new(health.kind, Some(health.port))
    };
    let process = |(name, process): (Name, FirstProcess)| {
        let wide = Process {
            command: process.command,
            cpu: process.cpu,
            replicas: process.replicas,
            ports: process
                .ports
                .into_iter()
                .map(|(name, port)| Port { name, port, protocol: None })
                .collect(),
            health: process.health.map(health),
            env: process.env,
            stop_grace: process.stop_grace,
            ..Process::new(process.memory)
        };
        (name, wide)
    };
    let route = |route: FirstRoute| Route {
        host: route.host.map(Into::into),
        listen: route.listen,
        proxy_protocol: route.proxy_protocol,
        ..Route::new(route.mode, route.process, route.port)
    };
    let FirstPolicy { deadline, attempts } = first.deploy;
    Manifest {
        schema: first.schema,
        app: first.app,
        image: first.image,
        processes: first.processes.into_iter().map(process).collect(),
        tasks: BTreeMap::new(),
        routes: first.routes.into_iter().map(route).collect(),
        volumes: Vec::new(),
        secrets: Secrets { required: first.secrets, ..Secrets::default() },
        config: first.config,
        deploy: DeployPolicy { deadline, attempts, ..DeployPolicy::default() },
        network: Network::default(),
    }
}

/// Writes the first form; where people read it, the one of today.
///
/// # Errors
/// The manifest says what the first form cannot: see [`fits`].
pub fn serialize<S: Serializer>(manifest: &Manifest, to: S) -> Result<S::Ok, S::Error> {
    if to.is_human_readable() {
        return manifest.serialize(to);
    }
    let first = narrowed(manifest)
        .ok_or_else(|| ser::Error::custom("the manifest cannot be represented in format version 1"))?;
    first.serialize(to)
}

/// Reads what [`serialize`] wrote.
///
/// # Errors
/// It is none.
pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Box<Manifest>, D::Error> {
    if from.is_human_readable() {
        return Box::deserialize(from);
    }
    FirstManifest::deserialize(from).map(|first| Box::new(widened(first)))
}
