//! A window that shrinks gradually.
//!
//! A node may hold more than its window: the window has become smaller, or credit was withdrawn while
//! messages were in flight. Withholding all credit until the excess has drained would pause the sender for
//! minutes. So it gets one byte of credit for every two that drain, as in TCP's rate halving.

/// How much a node holds of one origin, and how much it accepts for now.
#[derive(Clone, Copy, Debug, Default, Hash)]
pub(super) struct Gauge {
    level: u64,
    /// Replaces the window while it is larger.
    peak: u64,
}

impl Gauge {
    pub(super) const fn level(&self) -> u64 {
        self.level
    }

    /// The most that it holds for now.
    pub(super) fn limit(&self, window: u64) -> u64 {
        window.max(self.peak)
    }

    /// How much more it accepts.
    pub(super) fn credit(&self, window: u64) -> u64 {
        self.limit(window).saturating_sub(self.level).min(window)
    }

    /// How much more it accepts with a window of zero.
    pub(super) const fn refill(&self) -> u64 {
        self.peak.saturating_sub(self.level)
    }

    pub(super) fn add(&mut self, weight: u64, window: u64) {
        let limit = self.limit(window);
        let was_in_flight = self.level >= limit;
        self.level += weight;
        // Any credit allows one message of any size. Its excess must drain first, or the level would grow.
        // A message that arrives without credit raises the limit by at most twice its weight.
        let accepted = if was_in_flight { limit + 2 * weight } else { limit };
        self.peak = self.peak.max(self.level.min(accepted));
    }

    /// Accepts more, although nothing has drained.
    pub(super) const fn raise(&mut self, weight: u64) {
        self.peak += weight;
    }

    pub(super) const fn remove(&mut self, weight: u64) {
        self.level -= weight;
        self.peak = self.peak.saturating_sub(weight / 2);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_excess_drains_at_half_speed_while_credit_continues() {
        let mut gauge = Gauge::default();
        gauge.add(1_000, 1_000);
        assert_eq!(gauge.credit(100), 0);
        while gauge.level() > 100 {
            gauge.remove(20);
            assert_eq!(gauge.credit(100), 10);
            gauge.add(10, 100);
        }
        gauge.remove(20);
        assert_eq!(gauge.credit(100), 20);
    }

    #[test]
    fn messages_above_the_credit_do_not_raise_the_level() {
        let mut gauge = Gauge::default();
        for _ in 0..1_000 {
            if gauge.credit(100) > 0 {
                gauge.add(70, 100);
                // An urgent message needs no credit.
                gauge.add(4, 100);
            }
            gauge.remove(10);
            assert!(gauge.level() < 100 + 70 + 4);
        }
    }
}
