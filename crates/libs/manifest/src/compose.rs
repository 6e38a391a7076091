//! What stands between a translation of Compose files and its apply.

use super::error::ManifestErrors;
use holdfast_api::{
    EnvStatus,
    built_release::{BuiltImage, BuiltRelease},
};
use holdfast_compose::{Deployed, DeployedImage, DeployedRelease, Message, Translation};
use holdfast_types::{
    Name,
    manifest::RouteMode,
    web_port::{WEB_PROCESS, WebPort},
};

/// The errors of a translated manifest, at the lines that they come from.
pub fn at_origins(translation: &Translation, errors: &ManifestErrors) -> Vec<Message> {
    // The line of the manifest is not shown: the user has never seen it.
    let all = errors.0.iter().map(|error| {
        let next = error.next.as_ref().map_or(String::new(), |next| format!("; {next}"));
        translation.message_at(error.at.as_ref().map_or(1, |at| at.line), &format!("{}{next}", error.what))
    });
    all.collect()
}

/// What a translation must know of an environment.
pub fn deployed(status: EnvStatus) -> Deployed {
    let mut deployed = Deployed::default();
    // A translation names each port by its number.
    for route in status.routes.into_iter().filter(|route| route.mode != RouteMode::Tls) {
        let port = route.port.and_then(|port| port.as_str().parse::<u16>().ok());
        let routes =
            if route.mode == RouteMode::Udp { &mut deployed.udp_routes } else { &mut deployed.routes };
        routes.extend(route.process.zip(port).map(|(process, port)| (process, port, route.listen)));
    }
    deployed.web_port = status.web_port;
    // A server of version 1.0 tells the port only with the route.
    if deployed.web_port.is_none() && status.serving.is_some() {
        let web_route = deployed.routes.iter().find(|(process, ..)| process.as_str() == WEB_PROCESS);
        deployed.web_port =
            web_route.map(|(_, port, _)| WebPort { number: *port, exposed: Default::default() });
    }
    // Those of further replicas, as in `data.1`, go with the first.
    for volume in status.volumes {
        let (Ok(name), Some(first)) = (volume.name.parse::<Name>(), volume.attachment) else { continue };
        let all =
            first.mounts.into_iter().map(|it| (it.process, it.path)).chain([(first.process, first.path)]);
        deployed.mounts.extend(all.map(|(process, path)| (name.clone(), process, path)));
    }
    deployed
}

/// What a translation keeps of a release.
pub fn deployed_release(release: &BuiltRelease) -> DeployedRelease {
    DeployedRelease {
        commands: release.commands.clone(),
        databases: release.databases.clone(),
        image: release.main_image().map(deployed_image),
    }
}

/// What a generated Dockerfile keeps of an image.
pub fn deployed_image(image: &BuiltImage) -> DeployedImage {
    let BuiltImage { command, versions, labels } = image.clone();
    DeployedImage { command, versions, labels }
}
