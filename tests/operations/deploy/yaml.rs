//! Reads YAML as its users see it.

use yaml_rust2::yaml::Hash;
use yaml_rust2::{Yaml, YamlLoader};

/// The documents of a file.
pub(crate) fn read(name: &str) -> Vec<Yaml> {
    let documents = YamlLoader::load_from_str(&super::read(name)).unwrap_or_else(|error| panic!("{name}: {error}"));
    documents.iter().map(merged).collect()
}

/// The same with the keys that `<<` takes from elsewhere.
fn merged(yaml: &Yaml) -> Yaml {
    match yaml {
        Yaml::Array(items) => Yaml::Array(items.iter().map(merged).collect()),
        Yaml::Hash(pairs) => {
            let (mut all, merge) = (Hash::new(), Yaml::String("<<".to_owned()));
            if let Some(Yaml::Hash(taken)) = pairs.get(&merge).map(merged) {
                all.extend(taken);
            }
            all.extend(pairs.iter().filter(|(key, _)| **key != merge).map(|(key, value)| (key.clone(), merged(value))));
            Yaml::Hash(all)
        }
        other => other.clone(),
    }
}

/// What stands at a path such as `spec.template`. Numbers are places in lists.
pub(crate) fn at<'a>(yaml: &'a Yaml, path: &str) -> &'a Yaml {
    path.split('.').fold(yaml, |yaml, step| match step.parse::<usize>() {
        Ok(place) => &yaml[place],
        Err(_) => &yaml[step],
    })
}

/// A text or a number there.
pub(crate) fn text(yaml: &Yaml, path: &str) -> String {
    match at(yaml, path) {
        Yaml::String(text) => text.clone(),
        Yaml::Integer(number) => number.to_string(),
        other => panic!("{path} is {other:?}"),
    }
}

/// The texts in a list there; none if there is no list.
pub(crate) fn texts(yaml: &Yaml, path: &str) -> Vec<String> {
    let items = at(yaml, path).as_vec().into_iter().flatten();
    items.map(|item| item.as_str().expect("a text").to_owned()).collect()
}
