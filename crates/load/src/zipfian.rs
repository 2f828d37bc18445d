//! YCSB's distribution of keys.

use rand::RngExt;

/// Draws numbers below `items`, 0 most often, as in YCSB. See Gray et al., "Quickly Generating
/// Billion-Record Synthetic Databases", 1994.
#[derive(Clone, Copy, Debug)]
pub(super) struct Zipfian {
    items: f64,
    pub(super) zeta: f64,
    eta: f64,
}

impl Zipfian {
    pub(super) fn new(items: u64) -> Self {
        let zeta = |n: u64| (1..=n).map(|i| (i as f64).powf(-THETA)).sum::<f64>();
        let all = zeta(items);
        let two = zeta(items.min(2));
        let items = items as f64;
        let eta = (1.0 - (2.0 / items).powf(1.0 - THETA)) / (1.0 - two / all);
        Self {
            items,
            zeta: all,
            eta,
        }
    }

    pub(super) fn draw(&self, random: &mut impl RngExt) -> u64 {
        let even: f64 = random.random();
        let scaled = even * self.zeta;
        if scaled < 1.0 || self.items < 2.0 {
            return 0;
        }
        if scaled < 1.0 + 0.5f64.powf(THETA) {
            return 1;
        }
        let exponent = 1.0 / (1.0 - THETA);
        let drawn = self.items * (self.eta * even - self.eta + 1.0).powf(exponent);
        (drawn as u64).min(self.items as u64 - 1)
    }
}

/// Spreads the popular keys over the whole range, with the mixing steps of SplitMix64.
pub(super) fn scatter(number: u64) -> u64 {
    let mut mixed = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

/// YCSB's constant.
pub(super) const THETA: f64 = 0.99;
