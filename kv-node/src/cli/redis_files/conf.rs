//! Reads the directives of a `redis.conf`, with those of the files that it includes.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use kv_node_resp::{parse_integer, split_words};

use super::{Line, Place, directives, include, read_named_file};
use crate::cli::acl_text::require_plain_spaces;
use crate::cli::print_error;

const OF_SENTINEL: &str = "this is the configuration of a Sentinel: use the redis.conf of the primary instead. Each node \
                           is also a Sentinel, with the settings sentinel-listen and sentinel-name";

#[derive(Default)]
pub(in crate::cli) struct RedisConf {
    /// The directives in the order in which Redis reads them. Their names are safe to print.
    pub(in crate::cli) directives: Vec<Directive>,
    /// The lines of all files, with their comments.
    pub(super) lines: Vec<Line>,
    /// An error for each line that Redis would refuse.
    pub(super) errors: Vec<String>,
    /// The working directory of Redis, which `dir` changes. The one in which Redis starts is not
    /// known, so that of the file stands for it.
    dir: PathBuf,
}

pub(in crate::cli) struct Directive {
    pub(in crate::cli) place: Place,
    /// The name in lower case.
    pub(in crate::cli) name: String,
    pub(in crate::cli) values: Vec<String>,
    /// The exact bytes of the values, for passwords and patterns.
    pub(super) words: Vec<Bytes>,
}

/// The known directive with which a line begins.
pub(super) fn directive_of(line: &Line) -> Option<String> {
    let name = String::from_utf8_lossy(line.plain_words().first()?).trim_matches(['"', '\'']).to_ascii_lowercase();
    Some(name).filter(|name| directives::is_known(name))
}

/// Tells a `redis.conf` from a TOML file by the majority of its lines, since both may have errors.
pub(in crate::cli) fn is_redis_conf(lines: &[Line]) -> bool {
    let is_assignment = |line: &&Line| match &line.plain_words()[..] {
        [name, ..] if name.contains(&b'=') => true,
        // A password may begin with an equals sign.
        [name, _] if name.eq_ignore_ascii_case(b"requirepass") => false,
        [_, value, ..] => value.starts_with(b"="),
        _ => false,
    };
    let (assignments, others): (Vec<&Line>, Vec<&Line>) =
        lines.iter().filter(|line| !line.is_blank_or_comment()).partition(is_assignment);
    others.into_iter().filter_map(directive_of).count() > assignments.len()
}

impl RedisConf {
    /// Parses the lines of the file at `path`.
    pub(in crate::cli) fn parse(lines: Vec<Line>, path: &Path) -> RedisConf {
        let mut conf = RedisConf { dir: path.parent().unwrap_or(path).to_owned(), ..RedisConf::default() };
        conf.add_lines(lines, &Vec::from_iter(path.canonicalize()));

        // Its port and its users are those of the Sentinel, and say nothing of the data's.
        let sentinel = conf.all("sentinel").next().map(|directive| directive.place.clone());
        if let Some(place) = sentinel {
            conf.errors.push(format!("{place}: {OF_SENTINEL}"));
        }
        if conf.last("loadmodule").is_none() {
            for Directive { place, .. } in conf.directives.extract_if(.., |one| directives::is_module_name(&one.name)) {
                conf.errors.push(format!("{place}: not a directive of Redis, and the file loads no module"));
            }
        }
        conf
    }

    /// The directive of this name that is in force: its last one.
    pub(in crate::cli) fn last(&self, name: &str) -> Option<&Directive> {
        self.directives.iter().rfind(|directive| directive.name == name)
    }

    pub(in crate::cli) fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a Directive> {
        self.directives.iter().filter(move |directive| directive.name == name)
    }

    /// The first value of a directive. An empty one counts as none.
    pub(in crate::cli) fn value(&self, name: &str) -> Option<&str> {
        self.last(name)?.values.first().map(String::as_str).filter(|value| !value.is_empty())
    }

    /// The file that a directive names.
    pub(in crate::cli) fn path(&self, name: &str) -> Option<PathBuf> {
        Some(self.dir.join(self.value(name)?).components().collect())
    }

    pub(in crate::cli) fn is(&self, name: &str, value: &str) -> bool {
        self.last(name).and_then(|found| found.values.first()).is_some_and(|found| found.eq_ignore_ascii_case(value))
    }

    /// Redis asks for them by default.
    pub(in crate::cli) fn requires_client_certificates(&self) -> bool {
        !self.is("tls-auth-clients", "no") && !self.is("tls-auth-clients", "optional")
    }

    /// `open_files` are the file of these lines and those that include it.
    fn add_lines(&mut self, lines: Vec<Line>, open_files: &[PathBuf]) {
        for line in lines {
            if !line.is_blank_or_comment()
                && let Err(cause) = self.add_directive(&line, open_files)
            {
                let unusual = require_plain_spaces(&line.text, &line.place).err();
                self.errors.push(unusual.unwrap_or_else(|| format!("{}: {cause}", line.place)));
            }
            self.lines.push(line);
        }
    }

    fn add_directive(&mut self, line: &Line, open_files: &[PathBuf]) -> Result<(), String> {
        let mut words = split_words(&line.text).ok_or("its quotes are unbalanced")?;
        let name = String::from_utf8_lossy(&words.remove(0)).to_ascii_lowercase();
        let values: Vec<String> = words.iter().map(|word| String::from_utf8_lossy(word).into_owned()).collect();
        let checked = directives::check(&name, &values);

        // An unknown name may be a password on a wrapped line, unless a typical value follows it.
        let is_misspelled = name.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'-')
            && matches!(&words[..], [value] if value == "yes" || value == "no" || parse_integer(value).is_some());
        if checked.is_ok() || directives::is_known(&name) || is_misspelled {
            let place = line.place.clone();
            self.directives.push(Directive { place, name: name.clone(), values: values.clone(), words });
        }
        checked?;

        match &*name {
            "dir" => self.dir.push(&values[0]),
            "include" => self.include(&values[0], &line.place, open_files)?,
            _ => {}
        }
        Ok(())
    }

    fn include(&mut self, pattern: &str, place: &Place, open_files: &[PathBuf]) -> Result<(), String> {
        let files = include::files(&self.dir, pattern).map_err(|error| format!("cannot list {pattern}: {error}"))?;
        if files.is_empty() {
            let pattern = self.dir.join(pattern);
            print_error(format_args!("warning: {place} includes {}, which matches no file here", pattern.display()));
        }

        for file in files {
            let lines = read_named_file(&file)?;
            let file = file.canonicalize().unwrap_or(file);
            if open_files.contains(&file) {
                return Err(format!("{} includes itself", file.display()));
            }
            self.add_lines(lines, &[open_files, &[file]].concat());
        }
        Ok(())
    }
}
