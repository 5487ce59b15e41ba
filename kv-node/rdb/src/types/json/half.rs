//! The floating-point numbers of 16 bits in which Redis can keep an array.

const SIGN: u16 = 1 << 15;
/// So many significant digits identify any of these numbers.
const DIGITS_COUNT_MAX: usize = 5;

/// A format with a sign, an exponent and a fraction, as in IEEE 754.
#[derive(Clone, Copy)]
pub(super) struct Half {
    fraction_bits: i32,
}

impl Half {
    pub(super) const FLOAT16: Half = Half { fraction_bits: 10 };
    pub(super) const BFLOAT16: Half = Half { fraction_bits: 7 };

    /// The exact value, or NaN if it is not finite.
    pub(super) fn value(self, bits: u16) -> f64 {
        let exponent_max = (SIGN - 1) >> self.fraction_bits;
        let exponent = (bits & !SIGN) >> self.fraction_bits;
        if exponent == exponent_max {
            return f64::NAN;
        }

        let implicit_one = u16::from(exponent > 0) << self.fraction_bits;
        let significand = implicit_one | bits & ((1 << self.fraction_bits) - 1);
        let scale = i32::from(exponent.max(1)) - i32::from(exponent_max / 2) - self.fraction_bits;
        let magnitude = f64::from(significand) * 2f64.powi(scale);
        if bits & SIGN == 0 { magnitude } else { -magnitude }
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
