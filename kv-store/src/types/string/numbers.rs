//! Increments. Numbers are stored as decimal text.

use crate::base::decimal::{Decimal, DecimalError};
use crate::base::integer::parse_integer;
use crate::base::levels::ROUNDED_SINCE;
use crate::keyspace::applying::report::{Notices, Report};
use crate::keyspace::applying::{Applying, Draft};
use crate::keyspace::journal::mutation::ExpirySource;
use crate::outcome::Outcome;

impl Applying<'_> {
    pub(crate) fn increment(&mut self, key: &[u8], by: i64) -> Outcome {
        self.write_number(key, &["incrby"], |text| add_integer(text, by), Outcome::Integer)
    }

    pub(crate) fn increment_decimal(&mut self, key: &[u8], by: Decimal) -> Outcome {
        let level = self.level();
        self.write_number(key, &["incrbyfloat"], |text| add_decimal(text, by, level), Outcome::Decimal)
    }

    fn write_number<N: ToString>(
        &mut self,
        key: &[u8],
        notices: Notices,
        add: impl FnOnce(Option<&[u8]>) -> Result<N, Outcome>,
        outcome: fn(N) -> Outcome,
    ) -> Outcome {
        let Ok(present) = self.string(key) else { return Outcome::WrongType };
        match add(present.map(|stored| stored.value)) {
            Ok(sum) => self.write_if_allowed(
                key,
                Draft::over(present, sum.to_string().into_bytes()),
                Report::whole(notices, ExpirySource::Kept),
                outcome(sum),
            ),
            Err(failure) => failure,
        }
    }
}

/// Adds to the number in a text. Without a text, that is 0.
pub(crate) fn add_integer(text: Option<&[u8]>, by: i64) -> Result<i64, Outcome> {
    text.map_or(Some(0), parse_integer).ok_or(Outcome::NotAnInteger)?.checked_add(by).ok_or(Outcome::Overflow)
}

/// The same for a decimal number.
pub(crate) fn add_decimal(text: Option<&[u8]>, by: Decimal, level: u16) -> Result<Decimal, Outcome> {
    let rounds = level >= ROUNDED_SINCE;
    match text.map_or(Ok(Decimal::default()), if rounds { Decimal::parse_rounded } else { Decimal::parse }) {
        Ok(number) if rounds => number.rounded_add(by).ok_or(Outcome::Overflow),
        Ok(number) => number.checked_add(by).ok_or(Outcome::Overflow),
        Err(DecimalError::NotANumber) => Err(Outcome::NotANumber),
        Err(DecimalError::OutOfRange) => Err(Outcome::Overflow),
    }
}
