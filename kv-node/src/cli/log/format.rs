//! How log lines look.

use clap::ValueEnum;
use serde_json::json;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};

/// The form of log lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(in crate::cli) enum LogFormat {
    /// Each line is text for people to read
    #[default]
    Text,
    /// Each line is a JSON object
    Json,
}

impl LogFormat {
    /// A line about the log or the end of the program, in the form of the others.
    pub(super) fn line(self, text: &str) -> String {
        match self {
            LogFormat::Text => format!("{text}\n"),
            LogFormat::Json => {
                let mut timestamp = String::new();
                SystemTime
                    .format_time(&mut Writer::new(&mut timestamp))
                    .expect("a string takes all that is written to it");
                let line = json!({ "timestamp": timestamp, "level": "ERROR", "message": text });
                format!("{line}\n")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    #[test]
    fn a_line_has_the_form_of_the_others() {
        assert_eq!(LogFormat::Text.line("a \"b\""), "a \"b\"\n");
        let line = LogFormat::Json.line("a \"b\"\nc");
        let parsed: Value = serde_json::from_str(&line).unwrap();
        assert_eq!((&parsed["message"], &parsed["level"]), (&json!("a \"b\"\nc"), &json!("ERROR")));
        assert_eq!(line.lines().count(), 1);
    }
}
