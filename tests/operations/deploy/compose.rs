//! `deploy/docker/compose.yaml`.

use super::image::Image;
use super::nodes::{Container, Nodes};
use super::yaml::{at, read, text, texts};
use super::{STOP_SECONDS, seconds};

#[test]
fn the_services_of_compose_are_a_cluster() {
    let (image, file) = (Image::read(), read("docker/compose.yaml").remove(0));
    let services = at(&file, "services").as_hash().expect("services");
    let builds = services.values().filter(|service| !at(service, "build").is_badvalue());
    assert_eq!(builds.count(), 1, "parallel builds of one tag conflict");
    let mut containers = Vec::new();
    for (name, service) in services {
        let name = name.as_str().expect("a name").to_owned();
        assert!(seconds(&text(service, "stop_grace_period")) > STOP_SECONDS);
        let (ports, volumes) = (texts(service, "ports"), texts(service, "volumes"));
        let for_clients = format!(":{}", image.port("KV_LISTEN"));
        assert!(ports.iter().all(|port| port.starts_with("127.0.0.1:") && port.ends_with(&for_clients)), "{ports:?}");
        assert_eq!(volumes, [format!("{name}:{}", image.volume)], "each node has a volume of its own");
        assert!(!at(&file, &format!("volumes.{name}")).is_badvalue(), "the volume of {name} is not declared");
        assert_eq!(text(service, "environment.KV_DROP_IN"), "true", "the image leaves it to the deployment");
        let variables = at(service, "environment").as_hash().expect("variables").keys();
        let variables = variables.map(|key| key.as_str().expect("a name"));
        let variables = variables.map(|key| (key.to_owned(), text(service, &format!("environment.{key}")))).collect();
        let secrets = texts(service, "secrets");
        let [secret] = &secrets[..] else { panic!("{name} has the secrets {secrets:?}") };
        assert!(!at(&file, &format!("secrets.{secret}.file")).is_badvalue(), "the secret {secret} is not declared");
        let password_file = format!("/run/secrets/{secret}");
        containers.push(Container { names: vec![name], arguments: image.command.clone(), variables, password_file });
    }
    let nodes = Nodes::start(containers);
    nodes.expect_cluster(&[1, 2, 3]);
    nodes.stop();
}
