//! `deploy/docker/compose.yaml`.

use yaml_rust2::Yaml;

use super::image::Image;
use super::nodes::{Container, Nodes};
use super::yaml::{at, read, text, texts};
use super::{STOP_SECONDS, seconds};
use crate::cluster::run_kv_node;

const KEY_VOLUME: &str = "cluster-key";

/// Runs the service as each `up` does, twice. Returns the name and the text of the file in its
/// volume.
fn run_keygen(service: &Yaml, image: &Image) -> (String, String) {
    // The image's user could not write to a new volume at another path.
    assert_eq!(texts(service, "volumes"), [format!("{KEY_VOLUME}:{}", image.volume)]);
    let volume = tempfile::tempdir().expect("temporary directory");
    let here = |word: &String| word.replace(&image.volume, volume.path().to_str().expect("plain text"));
    let command: Vec<String> = texts(service, "command").iter().map(here).collect();

    let [first, second] = [(); 2].map(|()| {
        let output = run_kv_node(&command.iter().map(String::as_str).collect::<Vec<_>>());
        assert!(output.status.success(), "{output:?}");
        let files: Vec<_> = std::fs::read_dir(volume.path()).expect("a directory").flatten().collect();
        let [file] = &files[..] else { panic!("the volume has {files:?}") };
        (file.file_name().into_string().expect("plain text"), std::fs::read_to_string(file.path()).expect("text"))
    });
    assert_eq!(first, second, "a restarted node would not reach the others");
    first
}

/// The value of `${NAME:-DEFAULT}` if the variable is not set.
fn interpolate(value: &str) -> String {
    let default = value.strip_prefix("${").and_then(|rest| rest.strip_suffix('}')?.split_once(":-"));
    default.map_or(value, |(_, default)| default).to_owned()
}

fn container(file: &Yaml, name: &str, image: &Image, key_name: &str) -> Container {
    let service = &file["services"][name];
    assert!(seconds(&text(service, "stop_grace_period")) > STOP_SECONDS);
    assert_eq!(text(service, "depends_on.keygen.condition"), "service_completed_successfully");
    let (ports, volumes) = (texts(service, "ports"), texts(service, "volumes"));
    let for_clients = format!(":{}", image.port("KV_LISTEN"));
    assert!(ports.iter().all(|port| port.starts_with("127.0.0.1:") && port.ends_with(&for_clients)), "{ports:?}");

    let [data, key] = &volumes[..] else { panic!("{name} has the volumes {volumes:?}") };
    assert_eq!(*data, format!("{name}:{}", image.volume), "each node has a volume of its own");
    let [KEY_VOLUME, key_dir, "ro"] = key.split(':').collect::<Vec<_>>()[..] else { panic!("{name} mounts {key}") };
    for volume in [name, KEY_VOLUME] {
        assert!(!file["volumes"][volume].is_badvalue(), "the volume {volume} is not declared");
    }

    assert_eq!(text(service, "environment.KV_DROP_IN"), "true", "the image leaves it to the deployment");
    let variables = at(service, "environment").as_hash().expect("variables").keys();
    let variables = variables.map(|key| key.as_str().expect("a name"));
    let variables = variables.map(|key| (key.to_owned(), interpolate(&text(service, &format!("environment.{key}")))));

    let secrets = texts(service, "secrets");
    let [secret] = &secrets[..] else { panic!("{name} has the secrets {secrets:?}") };
    assert!(!at(file, &format!("secrets.{secret}.file")).is_badvalue(), "the secret {secret} is not declared");
    Container {
        names: vec![name.to_owned()],
        arguments: image.command.clone(),
        variables: variables.collect(),
        password_file: format!("/run/secrets/{secret}"),
        key_file: format!("{key_dir}/{key_name}"),
    }
}

#[test]
fn the_services_of_compose_are_a_cluster() {
    let (image, file) = (Image::read(), read("docker/compose.yaml").remove(0));
    let services = at(&file, "services").as_hash().expect("services");
    let builds = services.values().filter(|service| !at(service, "build").is_badvalue());
    assert_eq!(builds.count(), 1, "parallel builds of one tag conflict");

    let (key_name, key) = run_keygen(at(&file, "services.keygen"), &image);
    let names = services.keys().map(|name| name.as_str().expect("a name")).filter(|name| *name != "keygen");
    let nodes = Nodes::start(names.map(|name| container(&file, name, &image, &key_name)).collect(), &key);
    nodes.expect_cluster(&[1, 2, 3]);
    nodes.expect_protection();
    nodes.stop();
}
