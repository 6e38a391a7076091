//! How the tools of a language without a template make a Dockerfile or an image.

use crate::source::Source;

/// How an image named `app` gets from the user's machine to Holdfast.
const DEPLOY_IMAGE: &str = "and deploy it with `holdfast deploy --app NAME --image local:app:latest`";

pub(super) fn ruby(source: &Source<'_>) -> String {
    if source.has("config/application.rb") {
        return "write one with `bundle add dockerfile-rails --group development && bin/rails generate dockerfile`"
            .into();
    }
    "add one that starts from the official image, as https://hub.docker.com/_/ruby shows".into()
}

pub(super) fn jekyll(_: &Source<'_>) -> String {
    "build the site with `JEKYLL_ENV=production bundle exec jekyll build`, and deploy the result with `--dir _site`"
        .into()
}

pub(super) fn java(source: &Source<'_>) -> String {
    let mut build_files = String::new();
    for path in ["pom.xml", "build.gradle", "build.gradle.kts"] {
        build_files += &source.text(path).unwrap_or_default();
    }
    let is_spring_boot = build_files.contains("org.springframework.boot");

    let maven = if source.has("mvnw") { "./mvnw" } else { "mvn" };
    let gradle = if source.has("gradlew") { "./gradlew" } else { "gradle" };
    let command = if source.has("pom.xml") && is_spring_boot {
        format!("`{maven} spring-boot:build-image -Dspring-boot.build-image.imageName=app`")
    } else if source.has("pom.xml") {
        format!("`{maven} compile com.google.cloud.tools:jib-maven-plugin:dockerBuild -Dimage=app`")
    } else if is_spring_boot {
        format!("`{gradle} bootBuildImage --imageName=app`")
    } else {
        format!("the plugin com.google.cloud.tools.jib and `{gradle} jibDockerBuild --image=app`")
    };
    format!("add one, or build an image with {command}, {DEPLOY_IMAGE}")
}

pub(super) fn dotnet(_: &Source<'_>) -> String {
    let command = "dotnet publish --os linux /t:PublishContainer -p:ContainerRepository=app";
    format!("add one, or build an image with `{command}` in the folder of the web project, {DEPLOY_IMAGE}")
}

pub(super) fn elixir(source: &Source<'_>) -> String {
    if source.text("mix.exs").unwrap_or_default().contains(":phoenix") {
        return "write one with `mix phx.gen.release --docker`".into();
    }
    "add one that runs `mix release`, as https://hexdocs.pm/phoenix/releases.html#containers shows".into()
}

pub(super) fn deno(_: &Source<'_>) -> String {
    "add the one from https://docs.deno.com/runtime/reference/docker/".into()
}
