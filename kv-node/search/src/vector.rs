//! Vectors and their distances.
//!
//! A sum has a fixed number of lanes, which are added up in a fixed order. The compiler can then
//! use any vector instructions, and every CPU gets the same bits.

use std::ops::{Add, Mul, Range, Sub};

use half::{bf16, f16};
use prefetch_index::prefetch_index;

const LANES_COUNT: usize = 16;
/// A sum asks for the memory so far ahead of its second vector, which mostly has the next row of a
/// table there. The processor's own prefetching stops at each page.
const PREFETCH_BYTES: usize = 2048;

/// How a number of a vector is encoded, always little-endian.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Element {
    Float32,
    Float64,
    Float16,
    BFloat16,
    Int8,
    UInt8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Metric {
    /// The square of the Euclidean distance.
    L2,
    /// One minus the inner product.
    InnerProduct,
    /// One minus the cosine of the angle.
    Cosine,
}

/// What the vectors of a field have in common.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Shape {
    pub(crate) element: Element,
    pub(crate) dimensions_count: usize,
    pub(crate) metric: Metric,
}

/// Only `FLOAT64` is computed in double precision.
#[derive(Debug)]
pub(crate) enum Vector {
    Single(Vec<f32>),
    Double(Vec<f64>),
}

/// The numbers of a vector, borrowed.
#[derive(Clone, Copy)]
pub(crate) enum Numbers<'a> {
    Single(&'a [f32]),
    Double(&'a [f64]),
}

const ONE_PRECISION: &str = "the vectors of a field have one precision";

impl Vector {
    pub(crate) fn numbers(&self) -> Numbers<'_> {
        match self {
            Vector::Single(numbers) => Numbers::Single(numbers),
            Vector::Double(numbers) => Numbers::Double(numbers),
        }
    }

    pub(crate) fn append(&mut self, more: Numbers<'_>) {
        match (self, more) {
            (Vector::Single(numbers), Numbers::Single(more)) => numbers.extend_from_slice(more),
            (Vector::Double(numbers), Numbers::Double(more)) => numbers.extend_from_slice(more),
            _ => unreachable!("{ONE_PRECISION}"),
        }
    }

    pub(crate) fn overwrite(&mut self, start: usize, new: Numbers<'_>) {
        match (self, new) {
            (Vector::Single(numbers), Numbers::Single(new)) => numbers[start..][..new.len()].copy_from_slice(new),
            (Vector::Double(numbers), Numbers::Double(new)) => numbers[start..][..new.len()].copy_from_slice(new),
            _ => unreachable!("{ONE_PRECISION}"),
        }
    }

    pub(crate) fn split_off_last(&mut self, count: usize) -> Vector {
        match self {
            Vector::Single(numbers) => Vector::Single(numbers.split_off(numbers.len() - count)),
            Vector::Double(numbers) => Vector::Double(numbers.split_off(numbers.len() - count)),
        }
    }

    pub(crate) fn capacity_bytes(&self) -> usize {
        match self {
            Vector::Single(numbers) => numbers.capacity() * size_of::<f32>(),
            Vector::Double(numbers) => numbers.capacity() * size_of::<f64>(),
        }
    }
}

impl<'a> Numbers<'a> {
    pub(crate) fn part(self, range: Range<usize>) -> Numbers<'a> {
        match self {
            Numbers::Single(numbers) => Numbers::Single(&numbers[range]),
            Numbers::Double(numbers) => Numbers::Double(&numbers[range]),
        }
    }

    /// The square of the length.
    pub(crate) fn square(self) -> f64 {
        match self {
            Numbers::Single(numbers) => product(numbers, numbers),
            Numbers::Double(numbers) => product(numbers, numbers),
        }
    }
}

impl Element {
    pub(crate) const NAMES: [(&str, Element); 6] = [
        ("FLOAT32", Element::Float32),
        ("FLOAT64", Element::Float64),
        ("FLOAT16", Element::Float16),
        ("BFLOAT16", Element::BFloat16),
        ("INT8", Element::Int8),
        ("UINT8", Element::UInt8),
    ];

    fn bytes(self) -> usize {
        match self {
            Element::Float64 => 8,
            Element::Float32 => 4,
            Element::Float16 | Element::BFloat16 => 2,
            Element::Int8 | Element::UInt8 => 1,
        }
    }
}

impl Metric {
    pub(crate) const NAMES: [(&str, Metric); 3] =
        [("L2", Metric::L2), ("IP", Metric::InnerProduct), ("COSINE", Metric::Cosine)];

    /// The vectors must have the same shape. `squares` returns the product of their
    /// [squares](Numbers::square).
    pub(crate) fn distance(self, a: Numbers<'_>, b: Numbers<'_>, squares: impl FnOnce() -> f64) -> f64 {
        match (a, b) {
            (Numbers::Single(a), Numbers::Single(b)) => f64::from(self.between(a, b, squares) as f32),
            (Numbers::Double(a), Numbers::Double(b)) => self.between(a, b, squares),
            _ => unreachable!("{ONE_PRECISION}"),
        }
    }

    fn between<T: Float>(self, a: &[T], b: &[T], squares: impl FnOnce() -> f64) -> f64 {
        match self {
            Metric::L2 => sum(a, b, |a, b| (a - b) * (a - b)),
            Metric::InnerProduct => 1.0 - product(a, b),
            Metric::Cosine => 1.0 - (product(a, b) / squares().sqrt()).clamp(-1.0, 1.0),
        }
    }
}

impl Shape {
    pub(crate) fn bytes(self) -> usize {
        self.dimensions_count * self.element.bytes()
    }

    /// The size of a [`Vector`] of this shape.
    pub(crate) fn decoded_bytes(self) -> usize {
        self.dimensions_count * self.element.bytes().max(size_of::<f32>())
    }

    /// A vector of its precision, without numbers.
    pub(crate) fn empty(self) -> Vector {
        if self.element == Element::Float64 { Vector::Double(Vec::new()) } else { Vector::Single(Vec::new()) }
    }

    /// `None` if the bytes have another length.
    pub(crate) fn decode(self, bytes: &[u8]) -> Option<Vector> {
        fn all<const N: usize, T>(bytes: &[u8], decode: impl Fn([u8; N]) -> T) -> Vec<T> {
            bytes.as_chunks().0.iter().map(|number| decode(*number)).collect()
        }
        (bytes.len() == self.bytes()).then(|| match self.element {
            Element::Float64 => Vector::Double(all(bytes, f64::from_le_bytes)),
            Element::Float32 => Vector::Single(all(bytes, f32::from_le_bytes)),
            Element::Float16 => Vector::Single(all(bytes, |number| f16::from_le_bytes(number).into())),
            Element::BFloat16 => Vector::Single(all(bytes, |number| bf16::from_le_bytes(number).into())),
            Element::Int8 => Vector::Single(all(bytes, |[byte]| byte.cast_signed().into())),
            Element::UInt8 => Vector::Single(all(bytes, |[byte]| byte.into())),
        })
    }

    /// `None` if there are too many or too few numbers.
    pub(crate) fn of_numbers(self, numbers: Vec<f64>) -> Option<Vector> {
        (numbers.len() == self.dimensions_count).then(|| match self.element {
            Element::Float64 => Vector::Double(numbers),
            _ => Vector::Single(numbers.into_iter().map(|number| number as f32).collect()),
        })
    }
}

trait Float: Copy + Default + Add<Output = Self> + Sub<Output = Self> + Mul<Output = Self> + Into<f64> {}

impl Float for f32 {}

impl Float for f64 {}

fn product<T: Float>(a: &[T], b: &[T]) -> f64 {
    sum(a, b, |a, b| a * b)
}

/// The sum of a term for each dimension.
fn sum<T: Float>(a: &[T], b: &[T], term: impl Fn(T, T) -> T) -> f64 {
    let (a_blocks, a_rest) = a.as_chunks::<LANES_COUNT>();
    let (b_blocks, b_rest) = b.as_chunks::<LANES_COUNT>();
    let mut lanes = [T::default(); LANES_COUNT];
    for (a, b) in a_blocks.iter().zip(b_blocks) {
        prefetch_index(b, PREFETCH_BYTES / size_of::<T>());
        for at in 0..LANES_COUNT {
            lanes[at] = lanes[at] + term(a[at], b[at]);
        }
    }
    let rest = a_rest.iter().zip(b_rest).map(|(a, b)| term(*a, *b));
    lanes.into_iter().chain(rest).map(Into::into).sum()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// Small integers have exact sums in any order.
        #[test]
        fn lanes_add_up_every_dimension_once(pairs in prop::collection::vec((-99i16..99, -99i16..99), 0..70)) {
            let (a, b): (Vec<f32>, Vec<f32>) = pairs.iter().map(|(a, b)| (f32::from(*a), f32::from(*b))).unzip();
            let squares: f64 = pairs.iter().map(|(a, b)| f64::from(a - b).powi(2)).sum();
            prop_assert_eq!(Metric::L2.distance(Numbers::Single(&a), Numbers::Single(&b), || 0.0), squares);
        }
    }
}
