//! Writes metrics in the text format of Prometheus. Nearly all of them are counted elsewhere in the
//! node, so a crate for metrics would only add an adapter for each.

use std::fmt::{Display, Write as _};

pub(super) const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// A page of metrics.
#[derive(Default)]
pub(super) struct Page(String);

impl Page {
    pub(super) fn into_text(self) -> String {
        self.0
    }

    /// A value that can fall.
    pub(super) fn gauge(&mut self, name: &str, help: &str, value: impl Display) {
        self.family("gauge", name, help);
        self.sample(name, "", value);
    }

    /// A count since the start of the node.
    pub(super) fn counter(&mut self, name: &str, help: &str, value: impl Display) {
        self.family("counter", name, help);
        self.sample(name, "", value);
    }

    /// One metric with a value for each value of a label.
    pub(super) fn labelled<V: Display>(
        &mut self,
        kind: &str,
        [name, help, label]: [&str; 3],
        samples: impl IntoIterator<Item = (impl Display, V)>,
    ) {
        self.family(kind, name, help);
        for (of, value) in samples {
            self.sample(name, &format!("{{{label}=\"{}\"}}", escaped(&of.to_string())), value);
        }
    }

    /// A gauge with a value for each pair of values of two labels.
    pub(super) fn gauge_by_two<'a>(
        &mut self,
        [name, help, first, second]: [&str; 4],
        samples: impl IntoIterator<Item = (&'a str, &'a str, u8)>,
    ) {
        self.family("gauge", name, help);
        for (one, other, value) in samples {
            self.sample(name, &format!("{{{first}=\"{}\",{second}=\"{}\"}}", escaped(one), escaped(other)), value);
        }
    }

    /// Times in ranges, each with its longest time in seconds. The last range has none.
    pub(super) fn histogram(
        &mut self,
        name: &str,
        help: &str,
        ranges: impl IntoIterator<Item = (Option<f64>, u64)>,
        sum_s: f64,
    ) {
        self.family("histogram", name, help);
        let mut count = 0;
        for (end_s, more) in ranges {
            count += more;
            let end = end_s.map_or_else(|| "+Inf".to_owned(), |end_s| end_s.to_string());
            self.sample(&format!("{name}_bucket"), &format!("{{le=\"{end}\"}}"), count);
        }
        self.sample(&format!("{name}_sum"), "", sum_s);
        self.sample(&format!("{name}_count"), "", count);
    }

    fn family(&mut self, kind: &str, name: &str, help: &str) {
        self.line(format_args!("# HELP {name} {help}\n# TYPE {name} {kind}"));
    }

    fn sample(&mut self, name: &str, labels: &str, value: impl Display) {
        self.line(format_args!("{name}{labels} {value}"));
    }

    fn line(&mut self, line: std::fmt::Arguments<'_>) {
        writeln!(self.0, "{line}").expect("a string takes all that is written to it");
    }
}

/// The value of a label. Clients can choose some of them.
fn escaped(text: &str) -> String {
    text.replace('\\', r"\\").replace('"', r#"\""#).replace('\n', r"\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_is_that_of_prometheus() {
        let mut page = Page::default();
        page.gauge("keys", "Keys.", 3);
        page.labelled("counter", ["errors_total", "Errors.", "code"], [("a\"\\\nb", 1), ("ERR", 2)]);
        page.histogram("wait_seconds", "Waits.", [(Some(0.000_064), 2), (Some(1.5), 0), (None, 1)], 2.25);
        let expected = r#"# HELP keys Keys.
# TYPE keys gauge
keys 3
# HELP errors_total Errors.
# TYPE errors_total counter
errors_total{code="a\"\\\nb"} 1
errors_total{code="ERR"} 2
# HELP wait_seconds Waits.
# TYPE wait_seconds histogram
wait_seconds_bucket{le="0.000064"} 2
wait_seconds_bucket{le="1.5"} 2
wait_seconds_bucket{le="+Inf"} 3
wait_seconds_sum 2.25
wait_seconds_count 3
"#;
        assert_eq!(page.into_text(), expected);
    }
}
