//! Natural numbers of any size: the coefficients of `numeric` values that exceed 64 bits.
//!
//! The base is a power of ten, so conversions from and to text take linear time.

use std::cmp::Ordering;
use std::fmt::Write;

use crate::budget;
use crate::error::Result;

const BASE: u64 = 1_000_000_000;
const BASE_DIGITS: usize = 9;

/// Limbs in base 10^9, least significant first. Invariant: the last limb is not zero.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Natural(Vec<u32>);

impl Natural {
    fn trimmed(mut limbs: Vec<u32>) -> Self {
        while limbs.last() == Some(&0) {
            limbs.pop();
        }
        Self(limbs)
    }

    pub(crate) fn from_u128(mut value: u128) -> Self {
        let mut limbs = Vec::new();
        while value > 0 {
            limbs.push((value % u128::from(BASE)) as u32);
            value /= u128::from(BASE);
        }
        Self(limbs)
    }

    /// Reads ASCII digits.
    pub(crate) fn from_digits(digits: &[u8]) -> Self {
        let limb = |chunk: &[u8]| {
            chunk
                .iter()
                .fold(0, |sum, digit| sum * 10 + u32::from(digit - b'0'))
        };
        Self::trimmed(digits.rchunks(BASE_DIGITS).map(limb).collect())
    }

    pub(crate) fn to_u128(&self) -> Option<u128> {
        let mut limbs = self.0.iter().rev();
        limbs.try_fold(0u128, |sum, &limb| {
            sum.checked_mul(BASE.into())?.checked_add(limb.into())
        })
    }

    /// Returns the decimal digits. Zero has none.
    pub(crate) fn to_digits(&self) -> String {
        let mut digits = String::with_capacity(self.0.len() * BASE_DIGITS);
        for limb in self.0.iter().rev() {
            let width = if digits.is_empty() { 0 } else { BASE_DIGITS };
            let _ = write!(digits, "{limb:0width$}");
        }
        digits
    }

    pub(crate) fn digit_count(&self) -> usize {
        self.0.last().map_or(0, |top| {
            (self.0.len() - 1) * BASE_DIGITS + top.ilog10() as usize + 1
        })
    }

    pub(crate) fn compare(&self, other: &Self) -> Ordering {
        let by_limbs = || self.0.iter().rev().cmp(other.0.iter().rev());
        self.0.len().cmp(&other.0.len()).then_with(by_limbs)
    }

    fn limb(&self, index: usize) -> u64 {
        self.0.get(index).map_or(0, |&limb| limb.into())
    }

    pub(crate) fn add(&self, other: &Self) -> Self {
        let mut carry = 0;
        let limbs = (0..=self.0.len().max(other.0.len())).map(|index| {
            let sum = self.limb(index) + other.limb(index) + carry;
            carry = sum / BASE;
            (sum % BASE) as u32
        });
        Self::trimmed(limbs.collect())
    }

    /// Subtracts a number that is not greater.
    pub(crate) fn sub(&self, other: &Self) -> Self {
        let mut borrow = 0;
        let limbs = (0..self.0.len()).map(|index| {
            let difference = BASE + self.limb(index) - other.limb(index) - borrow;
            borrow = u64::from(difference < BASE);
            (difference % BASE) as u32
        });
        Self::trimmed(limbs.collect())
    }

    pub(crate) fn mul(&self, other: &Self) -> Result<Self> {
        let mut limbs = vec![0; self.0.len() + other.0.len()];
        for (shift, &factor) in other
            .0
            .iter()
            .enumerate()
            .filter(|(_, factor)| **factor != 0)
        {
            budget::spend(self.0.len())?;
            self.add_product_to(&mut limbs[shift..], factor);
        }
        Ok(Self::trimmed(limbs))
    }

    /// Adds `factor` times this number to limbs whose number is no longer than it.
    fn add_product_to(&self, limbs: &mut [u32], factor: u32) {
        let mut carry = 0;
        for (target, &limb) in limbs.iter_mut().zip(&self.0) {
            let sum = u64::from(*target) + u64::from(limb) * u64::from(factor) + carry;
            *target = (sum % BASE) as u32;
            carry = sum / BASE;
        }
        limbs[self.0.len()] = carry as u32;
    }

    /// Multiplies by 10^`digits`.
    pub(crate) fn shift_left(&self, digits: usize) -> Self {
        let shift = digits / BASE_DIGITS;
        let mut limbs = vec![0; shift + self.0.len() + 1];
        self.add_product_to(
            &mut limbs[shift..],
            10u32.pow((digits % BASE_DIGITS) as u32),
        );
        Self::trimmed(limbs)
    }

    /// Divides by 10^`digits`, rounding half up or else down.
    pub(crate) fn shift_right(&self, digits: usize, is_rounded: bool) -> Self {
        if is_rounded && digits > 0 {
            let longer = self.shift_right(digits - 1, false);
            return longer.add(&Self(vec![5])).div_limb(10);
        }
        let kept = self.0.get(digits / BASE_DIGITS..).unwrap_or_default();
        Self(kept.to_vec()).div_limb(10u64.pow((digits % BASE_DIGITS) as u32))
    }

    fn div_limb(mut self, divisor: u64) -> Self {
        let mut rest = 0;
        for limb in self.0.iter_mut().rev() {
            let part = rest * BASE + u64::from(*limb);
            *limb = (part / divisor) as u32;
            rest = part % divisor;
        }
        Self::trimmed(self.0)
    }

    /// Divides by a number that is not zero, rounding down (Knuth, TAOCP 4.3.1, algorithm D).
    pub(crate) fn div(&self, divisor: &Self) -> Result<Self> {
        budget::spend(budget::STEP * self.0.len())?;
        let length = divisor.0.len();
        if length == 1 {
            return Ok(self.clone().div_limb(divisor.limb(0)));
        }
        if self.compare(divisor).is_lt() {
            return Ok(Self(Vec::new()));
        }
        // With a top limb of at least half the base, an estimate is at most two too high.
        let factor = Self(vec![(BASE / (divisor.limb(length - 1) + 1)) as u32]);
        let divisor = divisor.mul(&factor)?;
        let mut rest = self.mul(&factor)?.0;
        rest.resize(self.0.len() + 1, 0);
        let mut quotient = vec![0; rest.len() - length];
        for (shift, digit) in quotient.iter_mut().enumerate().rev() {
            budget::spend(length)?;
            let window = &mut rest[shift..=shift + length];
            let top = u64::from(window[length]) * BASE + u64::from(window[length - 1]);
            let mut estimate = (top / divisor.limb(length - 1)).min(BASE - 1);
            let mut excess = divisor.add_multiple_to(window, -(estimate as i64));
            while excess < 0 {
                estimate -= 1;
                excess += divisor.add_multiple_to(window, 1);
            }
            *digit = estimate as u32;
        }
        Ok(Self::trimmed(quotient))
    }

    /// Adds `factor` times this number to `window`, and returns the final carry.
    fn add_multiple_to(&self, window: &mut [u32], factor: i64) -> i64 {
        let mut carry = 0;
        for (index, target) in window.iter_mut().enumerate() {
            let sum = i64::from(*target) + factor * self.limb(index) as i64 + carry;
            *target = sum.rem_euclid(BASE as i64) as u32;
            carry = sum.div_euclid(BASE as i64);
        }
        carry
    }
}
