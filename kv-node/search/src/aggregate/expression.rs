//! The expressions of `APPLY` and `FILTER`.

use std::cmp::Ordering;

use bytes::Bytes;

use super::Row;
use super::functions::Function;
use crate::budget::Budget;
use crate::error::{Result, SearchError, mistake, shown};
use crate::options::Options;
use crate::reader::{Reader, unescape};
use crate::value::Value;
use crate::words::parse_number;

/// These bound the depth of the recursion in parsing and in evaluating.
const NESTING_MAX: usize = 64;
const OPERANDS_COUNT_MAX: usize = 512;
const TOO_COMPLEX: SearchError = SearchError::Limit("ERR an expression has at most 64 levels and 512 operands");

/// The operators with their precedences. An operator comes before those that it begins with.
const OPERATORS: [(&str, u8, Operator); 14] = [
    ("||", 1, Operator::Or),
    ("&&", 2, Operator::And),
    ("==", 3, Operator::Equal(true)),
    ("!=", 3, Operator::Equal(false)),
    ("<=", 3, Operator::Order(Ordering::is_le)),
    (">=", 3, Operator::Order(Ordering::is_ge)),
    ("<", 3, Operator::Order(Ordering::is_lt)),
    (">", 3, Operator::Order(Ordering::is_gt)),
    ("+", 4, Operator::Arithmetic(|a, b| a + b)),
    ("-", 4, Operator::Arithmetic(|a, b| a - b)),
    ("*", 5, Operator::Arithmetic(|a, b| a * b)),
    // As in Redis, a division by zero is not infinite.
    ("/", 5, Operator::Arithmetic(|a, b| if b == 0.0 { f64::NAN } else { a / b })),
    ("%", 5, Operator::Arithmetic(|a, b| a % b)),
    ("^", POWER_PRECEDENCE, Operator::Arithmetic(f64::powf)),
];
const POWER_PRECEDENCE: u8 = 6;

pub(super) enum Expression {
    Literal(Value),
    /// A column, with its name.
    Property(usize, Bytes),
    Exists(Box<Expression>),
    Not(Box<Expression>),
    Binary(Operator, Box<[Expression; 2]>),
    /// A condition, and the values if it holds and if it does not.
    Case(Box<[Expression; 3]>),
    Call(&'static Function, Vec<Expression>),
}

#[derive(Clone, Copy)]
pub(super) enum Operator {
    Or,
    And,
    /// With the result if the values are equal.
    Equal(bool),
    Order(fn(Ordering) -> bool),
    Arithmetic(fn(f64, f64) -> f64),
}

struct Parser<'a> {
    reader: Reader<'a>,
    options: &'a Options,
    resolve: &'a mut dyn FnMut(&Bytes) -> Result<usize>,
    operands_count: usize,
    depth: usize,
}

impl Expression {
    /// `resolve` finds the column of a property.
    pub(super) fn parse(
        text: &[u8],
        options: &Options,
        budget: &Budget,
        resolve: &mut dyn FnMut(&Bytes) -> Result<usize>,
    ) -> Result<Expression> {
        let mut parser = Parser { reader: Reader::new(text), options, resolve, operands_count: 0, depth: 0 };
        let expression = parser.binary(0)?;
        budget.hold(text.len() + 2 * parser.operands_count * size_of::<Expression>())?;
        if parser.reader.rest().trim_ascii().is_empty() { Ok(expression) } else { Err(parser.reader.syntax_error()) }
    }

    pub(super) fn evaluate(&self, row: &Row, budget: &Budget) -> Result<Value> {
        let value = match self {
            Expression::Literal(value) => value.clone(),
            Expression::Property(column, name) => match row.get(*column) {
                Value::Absent => return Err(absent(name)),
                value => value.clone(),
            },
            Expression::Exists(part) => Value::of_condition(match &**part {
                Expression::Property(column, _) => !row.get(*column).is_null(),
                other => !other.evaluate(row, budget)?.is_null(),
            }),
            Expression::Not(part) => Value::of_condition(!part.evaluate(row, budget)?.is_true()),
            Expression::Binary(operator, parts) => {
                operator.apply(&parts[0].evaluate(row, budget)?, &|| parts[1].evaluate(row, budget))?
            }
            Expression::Case(parts) => {
                let holds = parts[0].evaluate(row, budget)?.is_true();
                parts[if holds { 1 } else { 2 }].evaluate(row, budget)?
            }
            Expression::Call(function, parts) => {
                function.call(&parts.iter().map(|part| part.evaluate(row, budget)).collect::<Result<Vec<_>>>()?)?
            }
        };
        budget.check_room(value.size_bytes())?;
        Ok(value)
    }
}

fn absent(name: &[u8]) -> SearchError {
    let name = shown(name);
    mistake(format!("Could not find the value for a parameter name, consider using EXISTS if applicable for {name}"))
}

impl Operator {
    /// The right value is computed only if it is needed.
    fn apply(self, left: &Value, right: &dyn Fn() -> Result<Value>) -> Result<Value> {
        let holds = match self {
            Operator::Or => left.is_true() || right()?.is_true(),
            Operator::And => left.is_true() && right()?.is_true(),
            Operator::Equal(if_equal) => matches!(compare(left, &right()?), Ok(Some(Ordering::Equal))) == if_equal,
            Operator::Order(holds) => compare(left, &right()?)?.is_some_and(holds),
            Operator::Arithmetic(compute) => return Ok(Value::Number(compute(number(left)?, number(&right()?)?))),
        };
        Ok(Value::of_condition(holds))
    }
}

/// A text is converted if the other value is a number. Null is less than all other values, and NaN
/// has no order.
fn compare(left: &Value, right: &Value) -> Result<Option<Ordering>> {
    if left.is_null() || right.is_null() {
        return Ok(Some(right.is_null().cmp(&left.is_null())));
    }
    if left.number().is_none() && right.number().is_none() {
        return Ok(Some(left.cmp(right)));
    }
    Ok(number(left)?.partial_cmp(&number(right)?))
}

pub(super) fn number(value: &Value) -> Result<f64> {
    let text = || shown(&value.to_text().unwrap_or_default());
    value.to_number().ok_or_else(|| mistake(format!("Could not convert the value '{}' to a number", text())))
}

impl Parser<'_> {
    /// Reads operands with operators of at least this precedence between them.
    fn binary(&mut self, precedence_min: u8) -> Result<Expression> {
        self.depth += 1;
        if self.depth > NESTING_MAX {
            return Err(TOO_COMPLEX);
        }
        let mut left = self.operand()?;
        while let Some((_, precedence, operator)) = OPERATORS
            .into_iter()
            .find(|(text, precedence, _)| *precedence >= precedence_min && self.reader.accept(text))
        {
            // Only powers group from the right.
            let right = self.binary(POWER_PRECEDENCE.min(precedence + 1))?;
            left = Expression::Binary(operator, Box::new([left, right]));
        }
        self.depth -= 1;
        Ok(left)
    }

    fn operand(&mut self) -> Result<Expression> {
        self.operands_count += 1;
        if self.operands_count > OPERANDS_COUNT_MAX {
            return Err(TOO_COMPLEX);
        }
        if self.reader.accept("(") {
            let inner = self.binary(0)?;
            return self.reader.expect(")").map(|()| inner);
        }
        if self.reader.take("!") {
            return Ok(Expression::Not(Box::new(self.binary(POWER_PRECEDENCE)?)));
        }
        if let Some((_, sign)) = [("-", -1.0), ("+", 1.0)].into_iter().find(|(text, _)| self.reader.take(text)) {
            let factors = [Expression::Literal(Value::Number(sign)), self.binary(POWER_PRECEDENCE)?];
            return Ok(Expression::Binary(Operator::Arithmetic(|a, b| a * b), Box::new(factors)));
        }
        if self.reader.take("@") {
            let name = Bytes::from(self.reader.word()?);
            return Ok(Expression::Property((self.resolve)(&name)?, name));
        }
        if self.reader.take("$") {
            return Ok(Expression::Literal(Value::Text(self.options.parameter(&self.reader.word()?)?.clone())));
        }
        if let Some(text) = self.reader.quoted()? {
            return Ok(Expression::Literal(Value::Text(unescape(text).into())));
        }
        if let [b'0'..=b'9' | b'.', ..] = self.reader.rest() {
            return self.number().map(|number| Expression::Literal(Value::Number(number)));
        }
        match &self.reader.word()?.to_ascii_lowercase()[..] {
            b"inf" => Ok(Expression::Literal(Value::Number(f64::INFINITY))),
            b"null" => Ok(Expression::Literal(Value::Null)),
            name => self.call(name),
        }
    }

    fn number(&mut self) -> Result<f64> {
        let start = self.reader.rest();
        self.reader.take_while(|byte| byte.is_ascii_digit() || byte == b'.');
        if self.reader.take("e") || self.reader.take("E") {
            _ = self.reader.take("-") || self.reader.take("+");
            self.reader.take_while(|byte| byte.is_ascii_digit());
        }
        parse_number(&start[..start.len() - self.reader.rest().len()]).ok_or_else(|| self.reader.syntax_error())
    }

    fn call(&mut self, name: &[u8]) -> Result<Expression> {
        if !self.reader.accept("(") {
            return Err(mistake(format!("Unknown symbol '{}': a property begins with @", shown(name))));
        }
        let mut arguments = vec![self.binary(0)?];
        while self.reader.accept(",") {
            arguments.push(self.binary(0)?);
        }
        self.reader.expect(")")?;
        let wrong_count = || mistake(format!("Wrong number of arguments for the function '{}'", shown(name)));
        match name {
            b"exists" if arguments.len() == 1 => Ok(Expression::Exists(Box::new(arguments.remove(0)))),
            b"exists" => Err(wrong_count()),
            b"case" => arguments.try_into().map(Expression::Case).map_err(|_| wrong_count()),
            _ => match Function::named(name)? {
                function if function.takes(arguments.len()) => Ok(Expression::Call(function, arguments)),
                _ => Err(wrong_count()),
            },
        }
    }
}
