//! The floating-point numbers of 16 bits in which Redis can keep an array.

use half::{bf16, f16};

const SIGN: u16 = 1 << 15;
/// So many significant digits identify any of these numbers.
const DIGITS_COUNT_MAX: usize = 5;

/// A format with a sign, an exponent and a fraction, as in IEEE 754.
#[derive(Clone, Copy)]
pub(super) struct Half(fn(u16) -> f64);

impl Half {
    pub(super) const FLOAT16: Half = Half(|bits| f16::from_bits(bits).into());
    pub(super) const BFLOAT16: Half = Half(|bits| bf16::from_bits(bits).into());

    /// The exact value, or NaN if it is not finite.
    pub(super) fn value(self, bits: u16) -> f64 {
        Some(self.0(bits)).filter(|value| value.is_finite()).unwrap_or(f64::NAN)
    }

    /// What Redis shows for a number in an array of this type, if the type holds it exactly.
    pub(super) fn short_form(self, exact: f64) -> Option<f64> {
        // Magnitudes rise with their bits, so this is a binary search.
        let mut bits = 0;
        for bit in (0..SIGN.ilog2()).rev() {
            if self.value(bits | 1 << bit) <= exact.abs() {
                bits |= 1 << bit;
            }
        }
        (self.value(bits) == exact.abs()).then(|| self.shortest(bits).copysign(exact))
    }

    /// A whole number as it is, and otherwise the one with the fewest digits that rounds to these
    /// bits.
    fn shortest(self, bits: u16) -> f64 {
        let exact = self.value(bits);
        if exact.is_nan() || exact.fract() == 0.0 {
            return exact;
        }

        let magnitude = exact.abs();
        let [low, high] = [bits - 1, bits + 1].map(|neighbor| magnitude.midpoint(self.value(neighbor).abs()));
        // Redis rounds a tie away from zero.
        let rounded = |decimals: usize| format!("{:.decimals$e}", magnitude.next_up()).parse::<f64>().ok();
        let found = (0..DIGITS_COUNT_MAX).filter_map(rounded).find(|rounded| low < *rounded && *rounded < high);
        found.unwrap_or(magnitude).copysign(exact)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_exact() {
        let bits = [0x3c00, 0xc000, 0x7bff, 0x0001, 0x3555];
        assert_eq!(bits.map(|bits| Half::FLOAT16.value(bits)), [1.0, -2.0, 65504.0, 0.5f64.powi(24), 1365.0 / 4096.0]);

        for bits in 0..=u16::MAX {
            let single = f32::from_bits(u32::from(bits) << 16);
            let value = Half::BFLOAT16.value(bits);
            assert!(if single.is_finite() { value == f64::from(single) } else { value.is_nan() }, "{bits:x}");
        }
    }

    #[test]
    fn the_shortest_numbers_keep_the_order_of_the_exact_ones() {
        for (half, infinity) in [(Half::FLOAT16, 0x7c00), (Half::BFLOAT16, 0x7f80)] {
            assert!((0..infinity).map(|bits| half.short_form(half.value(bits)).unwrap()).is_sorted_by(|a, b| a < b));
            assert_eq!([0.1, 1e39].map(|exact| half.short_form(exact)), [None; 2]);
        }
        let bits = [0x34cd, 0xb4cd, 0x0001, 0x7bff, 0x3555];
        assert_eq!(bits.map(|bits| Half::FLOAT16.shortest(bits)), [0.3, -0.3, 6e-8, 65504.0, 0.3333]);
    }
}
