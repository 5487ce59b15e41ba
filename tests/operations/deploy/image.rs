//! What the Dockerfile says of the containers that run its image.

use std::collections::BTreeMap;

pub(crate) struct Image {
    pub(crate) entrypoint: Vec<String>,
    pub(crate) command: Vec<String>,
    pub(crate) health_check: Vec<String>,
    pub(crate) variables: BTreeMap<String, String>,
    pub(crate) ports: Vec<u16>,
    pub(crate) volume: String,
}

impl Image {
    pub(crate) fn read() -> Image {
        let text = super::read("docker/Dockerfile");
        let text: Vec<&str> = text.lines().filter(|line| !line.starts_with('#')).collect();
        let text = text.join("\n").replace("\\\n", " ");
        let (_, last_stage) = text.rsplit_once("\nFROM ").expect("it has several stages");
        let instruction = |name: &str| {
            let found = last_stage.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
            found.map(str::trim).next_back().unwrap_or_else(|| panic!("there is no {name}"))
        };
        let words =
            |json: &str| serde_json::from_str::<Vec<String>>(json).unwrap_or_else(|_| panic!("no JSON: {json}"));
        let health_check = instruction("HEALTHCHECK");
        let pair = |word: &str| word.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned()));
        Image {
            entrypoint: words(instruction("ENTRYPOINT")),
            command: words(instruction("CMD")),
            health_check: words(health_check.split_once("CMD ").expect("a command").1),
            variables: instruction("ENV").split_whitespace().map(|word| pair(word).expect("a value")).collect(),
            ports: instruction("EXPOSE").split_whitespace().map(|port| port.parse().expect("a port")).collect(),
            volume: instruction("VOLUME").to_owned(),
        }
    }

    /// The port that a setting has in each container.
    pub(crate) fn port(&self, variable: &str) -> u16 {
        let address = self.variables.get(variable).unwrap_or_else(|| panic!("{variable} is not set"));
        address.rsplit(':').next().and_then(|port| port.parse().ok()).expect("a port")
    }
}

#[test]
fn the_image_offers_what_its_settings_use() {
    let image = Image::read();
    let ports = ["KV_LISTEN", "KV_PEER_LISTEN", "KV_HTTP"].map(|variable| image.port(variable));
    assert_eq!(image.ports, ports);
    assert_eq!(image.port("KV_ADDR"), image.port("KV_LISTEN"));
    assert!(image.variables["KV_DIR"].starts_with(&format!("{}/", image.volume)), "{:?}", image.variables);
    assert!(image.entrypoint[0].ends_with("/kv-node") && image.health_check[0] == image.entrypoint[0]);
}
