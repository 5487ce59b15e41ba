//! The functions of expressions for times, which are seconds since 1970 in UTC.
//!
//! As in Redis, a value that is no such time gives null, and not an error.

use std::fmt::Write as _;

use chrono::format::{Parsed, StrftimeItems, parse_and_remainder};
use chrono::{DateTime, Days, NaiveDate, Utc};

use super::functions::text;
use crate::error::{Result, SearchError, mistake};
use crate::value::Value;

const DEFAULT_FORMAT: &str = "%FT%TZ";
/// A text can be many times as long as its format.
const FORMAT_BYTES_MAX: usize = 1024;

const FORMAT_TOO_LONG: SearchError = SearchError::Limit("ERR the format of a time has at most 1,024 bytes");

pub(super) type Time = DateTime<Utc>;

/// Computes a number from a time that is not before 1970.
pub(super) fn compute(value: &Value, function: fn(Time) -> i64) -> Value {
    let time = value.to_number().filter(|seconds| *seconds >= 0.0).and_then(time_of);
    time.map_or(Value::Null, |time| Value::Number(function(time) as f64))
}

/// The start of the period of so many seconds that has a time.
pub(super) fn rounded_down(time: Time, period_s: i64) -> i64 {
    time.timestamp() / period_s * period_s
}

/// `timefmt`. What is no specifier of `strftime` stays as it is.
pub(super) fn format(arguments: &[Value]) -> Result<Value> {
    let format = arguments.get(1).map_or(Ok(DEFAULT_FORMAT), format_of)?;
    let Some(time) = arguments[0].to_number().and_then(time_of) else { return Ok(Value::Null) };

    let mut written = String::new();
    let is_written = write!(written, "{}", time.format_with_items(StrftimeItems::new_lenient(format))).is_ok();
    Ok(if is_written && !written.is_empty() { Value::Text(written.into()) } else { Value::Null })
}

/// `parsetime`. As `strptime` does, it ignores the text behind the time.
pub(super) fn parse(arguments: &[Value]) -> Result<Value> {
    let written = String::from_utf8_lossy(text(&arguments[0])?);
    let items = StrftimeItems::new_lenient(format_of(&arguments[1])?);

    let mut parsed = Parsed::new();
    if parse_and_remainder(&mut parsed, &written, items).is_err() {
        return Ok(Value::Null);
    }

    // The century of `strptime` begins a year before that of chrono. A given one stays.
    if parsed.year().is_none() && parsed.year_mod_100() == Some(69) {
        let _ = parsed.set_year_div_100(19);
    }
    Ok(seconds_of(&parsed).map_or(Value::Null, |seconds| Value::Number(seconds as f64)))
}

fn time_of(seconds: f64) -> Option<Time> {
    if seconds.is_finite() { DateTime::from_timestamp(seconds as i64, 0) } else { None }
}

fn format_of(value: &Value) -> Result<&str> {
    let format = text(value)?;
    if format.len() > FORMAT_BYTES_MAX {
        return Err(FORMAT_TOO_LONG);
    }
    str::from_utf8(format).map_err(|_| mistake("the format of a time must be UTF-8"))
}

/// As in Redis, an offset from UTC has no effect.
fn seconds_of(parsed: &Parsed) -> Option<i64> {
    if let Some(seconds) = parsed.timestamp() {
        return Some(seconds);
    }

    let date = parsed.to_naive_date().ok().or_else(|| completed_date(parsed))?;
    let [half, hour, minute, second] = [parsed.hour_div_12(), parsed.hour_mod_12(), parsed.minute(), parsed.second()]
        .map(|number| i64::from(number.unwrap_or(0)));
    Some(date.and_hms_opt(0, 0, 0)?.and_utc().timestamp() + ((12 * half + hour) * 60 + minute) * 60 + second)
}

/// What is absent is as in a zeroed `struct tm` of C: the year 1900, January, and the day before
/// the first. A day beyond the end of its month is in the next one.
fn completed_date(parsed: &Parsed) -> Option<NaiveDate> {
    let short_year = parsed.year_mod_100().map(|year| if year < 69 { 2000 + year } else { 1900 + year });
    let first = NaiveDate::from_ymd_opt(parsed.year().or(short_year).unwrap_or(1900), parsed.month().unwrap_or(1), 1)?;
    first.pred_opt()?.checked_add_days(Days::new(parsed.day().unwrap_or(0).into()))
}
